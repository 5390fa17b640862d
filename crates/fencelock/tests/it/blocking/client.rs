//! Tests behaviour specific to the blocking API, both without a runtime and inside one.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU32, Ordering},
    },
    time::Duration,
};

use fencelock::{
    Client, Error, ErrorKind, LossReason, Released,
    admin::{Inspection, Revoked},
    blocking,
    config::Renew,
    store::Store,
    testing::{ManualClock, MemoryStore},
};

use crate::{
    scoped::apis::{TIMEOUT, TTL},
    support::{BlockingPair, runtime, until_blocking},
};

fn blocking_client(client: Client) -> blocking::Client {
    blocking::Client::new(client).expect("the driver thread starts")
}

/// Creates a client on a manual clock.
fn manual() -> (blocking::Client, ManualClock) {
    let clock = ManualClock::new();
    let store: Arc<dyn Store> = Arc::new(MemoryStore::manual(clock.clone()));
    (blocking_client(Client::with_store(store)), clock)
}

#[test]
fn every_operation_works_without_a_runtime() {
    for pair in &BlockingPair::all() {
        let (own, other) = (&pair.own, &pair.other);
        let guard = own.mutex("job").ttl(TTL).label("nightly").lock().unwrap();
        assert!(guard.is_valid() && guard.name().to_string() == "job");
        guard.renew(TTL * 2).unwrap();
        assert!(guard.validity_left() > TTL);
        let error = other.mutex("job").try_lock().unwrap_err();
        let busy = error.busy().expect("the lock is held");
        assert_eq!(busy.holder.label.as_deref(), Some("nightly"));
        let listed = other.list("j").unwrap();
        assert!(matches!(listed[..], [(_, Inspection::Held(_))]));
        assert!(matches!(other.revoke("job"), Ok(Revoked::Requested(_))));
        assert!(guard.revoked_within(TIMEOUT) && guard.is_revoked());
        assert_eq!(guard.lost_within(Duration::ZERO), None);

        let ticket = guard.detach().unwrap();
        let adopted = other.adopt(ticket.clone()).unwrap();
        let lease = own.lease(ticket.names().clone(), ticket.token());
        assert!(lease.renew(TTL).unwrap_err().is_lost());
        assert_eq!(lease.release().unwrap(), Released::Taken);
        assert!(own.danger().force_release("job").unwrap().is_some());
        assert!(adopted.renew(TTL).unwrap_err().is_lost());
        assert!(adopted.lost_within(TIMEOUT).is_some());
        drop(adopted);

        let mut queued = other.mutex("job").enqueue().unwrap();
        assert_eq!(queued.granted().unwrap().release_now(), Released::Held);
        let set = own.mutexes(["a", "b"]).across_slots();
        assert!(set.run(|held| held.is_valid()).unwrap());
        let guard = set.lock().unwrap();
        assert!(set.try_lock().unwrap_err().is_busy());
        assert_eq!(guard.release(), Released::Held);

        drop(own.mutex("job").ttl(TTL).lock().unwrap());
        until_blocking("the keeper releases the lock", || pair.is_free("job"));
        own.clone().close();
        assert!(own.inspect("job").unwrap_err().is_closed());
    }
}

/// A blocking call must work inside a task, even one that has used up its Tokio budget.
#[tokio::test]
async fn calls_work_inside_an_async_task() {
    for pair in &BlockingPair::all() {
        for _ in 0..200 {
            // Use up the budget that a task has for one poll.
            tokio::task::coop::consume_budget().await;
        }
        let (send, mut receive) = tokio::sync::mpsc::unbounded_channel();
        for number in 0..1_000 {
            send.send(number).unwrap();
        }
        while !receive.is_empty() {
            let _taken = receive.recv().await;
            if receive.len().is_multiple_of(100) {
                let done = pair.own.mutex("job").ttl(TTL).run(|held| held.is_valid());
                assert!(done.unwrap(), "{}", pair.own.store_display());
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn spawn_blocking_tasks_exclude_each_other() {
    for pair in &BlockingPair::all() {
        let inside = Arc::new(AtomicU32::new(0));
        let tasks: Vec<_> = (0..8)
            .map(|number| {
                let client = if number % 2 == 0 { pair.own.clone() } else { pair.other.clone() };
                let inside = Arc::clone(&inside);
                // Blocking the runtime's two workers would limit the test to two contenders.
                tokio::task::spawn_blocking(move || {
                    client.mutex("job").ttl(TTL).run(|_held| {
                        assert_eq!(inside.fetch_add(1, Ordering::SeqCst), 0);
                        std::thread::yield_now();
                        inside.fetch_sub(1, Ordering::SeqCst);
                    })
                })
            })
            .collect();
        for task in tasks {
            task.await.expect("no holds overlap").expect("the lock is granted");
        }
    }
}

#[test]
fn run_reports_a_loss_during_the_work() {
    let (client, clock) = manual();
    let other = client.clone();
    let seen = AtomicBool::new(false);
    let result = client.mutex("job").ttl(TTL).run(|held| {
        assert!(held.is_valid());
        std::thread::scope(|scope| {
            // Another thread is notified, although the work does not check.
            scope.spawn(|| {
                assert!(held.lost_within(TIMEOUT).is_some());
                seen.store(true, Ordering::SeqCst);
            });
            other.danger().force_release("job").unwrap();
            until_blocking("the loss is noticed", || {
                clock.advance(Duration::from_secs(1));
                !held.is_valid()
            });
        });
        7
    });
    let error: Error = result.unwrap_err();
    assert!(error.is_lost() && error.loss_reason() != Some(LossReason::Closed), "{error}");
    assert!(seen.load(Ordering::SeqCst));
}

#[test]
fn iterator_holds_the_lock_until_it_ends_or_is_dropped() {
    let (client, _clock) = manual();
    let is_free = || matches!(client.inspect("job"), Ok(Inspection::Free { .. }));
    let mutex = client.mutex("job").ttl(TTL);
    let gone = Arc::new(AtomicBool::new(false));
    let numbers = || {
        let gone = DropFlag(Arc::clone(&gone));
        mutex.run_iter(move |held| {
            (1..=2).inspect(move |_| assert!(held.is_valid() && !gone.0.load(Ordering::SeqCst)))
        })
    };
    let mut items = numbers();
    assert!(is_free(), "the lock is not acquired before the first item");
    for number in 1..=2 {
        assert_eq!(items.next().unwrap().unwrap(), number);
        assert!(!is_free());
    }
    assert!(items.next().is_none() && is_free() && gone.swap(false, Ordering::SeqCst));
    assert!(items.next().is_none(), "the end is final");

    // A loss that no renewal has noticed is reported by the release.
    let mut items = numbers();
    assert_eq!(items.next().unwrap().unwrap(), 1);
    client.danger().force_release("job").unwrap();
    assert_eq!(items.next().unwrap().unwrap(), 2, "the loss has not been noticed yet");
    assert!(items.next().unwrap().unwrap_err().is_lost(), "the release reports the loss");
    assert!(items.next().is_none() && gone.swap(false, Ordering::SeqCst));

    // Dropping the iterator early releases the lock.
    let mut items = numbers();
    assert_eq!(items.next().unwrap().unwrap(), 1);
    drop(items);
    assert!(gone.load(Ordering::SeqCst));
    until_blocking("the lock is free", is_free);
}

/// Sets a flag when dropped.
struct DropFlag(Arc<AtomicBool>);

impl Drop for DropFlag {
    fn drop(&mut self) {
        self.0.store(true, Ordering::SeqCst);
    }
}

#[test]
fn iterator_stops_at_a_loss() {
    let (client, clock) = manual();
    let produced = AtomicU32::new(0);
    let mutex = client.mutex("job").ttl(TTL).renewal(Renew::Manual);
    let count = |number: &u32| {
        produced.fetch_add(1, Ordering::SeqCst);
        if *number == 2 {
            clock.advance(TTL);
        }
    };
    // The lease expires while the second item is produced, so that item is discarded.
    let mut items = mutex.run_iter(|_held| (1..).inspect(count));
    assert_eq!(items.next().unwrap().unwrap(), 1);
    assert!(items.next().unwrap().unwrap_err().is_lost());
    assert!(items.next().is_none());
    // The lease expires between two items.
    let mut items = mutex.run_iter(|_held| (1..).inspect(count));
    assert_eq!(items.next().unwrap().unwrap(), 1);
    clock.advance(TTL);
    assert!(items.next().unwrap().unwrap_err().is_lost());
    assert_eq!(produced.load(Ordering::SeqCst), 3);
}

#[test]
fn guard_outlives_its_client_and_releases_on_drop() {
    let (client, clock) = manual();
    let observer = client.as_async().clone();
    let guard = client.mutex("job").ttl(TTL).lock().unwrap();
    drop(client);
    let before = guard.deadline();
    clock.advance(TTL / 2);
    assert!(guard.deadline_changed(before) > before, "the lease is renewed");
    drop(guard);
    let observer = blocking_client(observer);
    until_blocking("the lock is free", || {
        matches!(observer.inspect("job"), Ok(Inspection::Free { .. }))
    });
}

#[test]
fn async_code_and_threads_share_a_client() {
    let (client, _clock) = manual();
    let runtime = runtime();
    let held = runtime.block_on(client.as_async().mutex("job").ttl(TTL).lock()).unwrap();
    std::thread::scope(|scope| {
        let waiting = scope.spawn(|| client.mutex("job").ttl(TTL).lock().unwrap());
        until_blocking("the waiter is queued", || format!("{client:?}").contains("queues: 1"));
        assert_eq!(runtime.block_on(held.release()), Released::Held);
        let guard = fencelock::Guard::from(waiting.join().unwrap());
        assert_eq!(runtime.block_on(guard.release()), Released::Held);
    });
}

#[test]
fn invalid_input_is_a_config_error() {
    assert_eq!(blocking::connect("ftp://x/").unwrap_err().kind(), ErrorKind::Config);
    let locks = blocking::connect("memory:").unwrap();
    assert_eq!(locks.mutex("").lock().unwrap_err().kind(), ErrorKind::Config);
    let wrong =
        locks.mutex("job").ttl(Duration::from_nanos(1)).run(|_| panic!("the work must not run"));
    assert_eq!(wrong.map(|()| {}).unwrap_err().kind(), ErrorKind::Config);
    let locks = Client::builder("memory:").label("x").build_blocking().unwrap();
    assert_eq!(locks.mutexes(["a", "a"]).run(|held| held.names().len()).unwrap(), 1);
    #[cfg(feature = "quorum")]
    {
        let locks = blocking::connect_quorum(["memory:", "memory:", "memory:"]).unwrap();
        assert!(locks.mutex("job").run(|held| held.fencing_token()).unwrap().is_some());
    }
}

#[test]
fn types_are_send_and_sync() {
    fn send_sync<T: Send + Sync>() {}
    send_sync::<blocking::Client>();
    send_sync::<blocking::Mutex>();
    send_sync::<blocking::Guard>();
    send_sync::<blocking::Held>();
    send_sync::<blocking::Attempt<()>>();
    send_sync::<blocking::TokenLease>();
    send_sync::<blocking::AcrossSlots>();
    send_sync::<blocking::AcrossGuard>();
}
