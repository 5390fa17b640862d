//! Tests when a lease is passed to a local waiter, and how the queue advances otherwise.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Instant,
};

use fencelock::{
    Client, Guard, Mutex,
    config::Renew,
    store::StoreErrorKind,
    sync::LeaseState,
    testing::{Fault, FaultyStore, Operation},
};

use crate::support::{
    Simulation, TIMEOUT, client_at, memory_clients, millis, poll_once, queue_length, secs, take,
    until, within,
};

#[tokio::test]
async fn retained_lost_guard_does_not_block_the_next_task() {
    let sim = Simulation::connected().await;
    let kept = sim.mutex("job").ttl(secs(9)).renewal(Renew::Manual).lock().await.unwrap();
    let mutex = sim.mutex("job").ttl(secs(9));
    let waiter = tokio::spawn(async move { mutex.lock().await });
    tokio::task::yield_now().await;
    sim.advance_in_steps(secs(1), secs(30), "the next waiter acquires the lock", || {
        waiter.is_finished()
    })
    .await;
    let next = waiter.await.unwrap().unwrap();
    assert!(next.fencing_token() > kept.fencing_token());
    assert!(!kept.is_valid() && next.is_valid());
    drop(kept);
    assert!(next.is_valid());
    next.release().await;
    until("nothing is left", || sim.keeper_counts() == (0, 0) && !sim.is_held("job")).await;
}

/// The store executes the leak's final renewal, but the reply is lost while another task waits.
#[tokio::test]
async fn lease_is_not_passed_after_a_failed_leak() {
    let sim = Simulation::connected().await;
    let guard = sim.mutex("job").ttl(secs(9)).lock().await.unwrap();
    let token = guard.token_hash();
    let mutex = sim.mutex("job").ttl(secs(9));
    let waiter = tokio::spawn(async move { mutex.lock().await });
    until("a range is reserved", || sim.faulty.calls(Operation::Renew) == 1).await;
    tokio::task::yield_now().await;
    sim.faulty.inject(Operation::Renew, Fault::LostReply);
    let leak = tokio::spawn(guard.leak());
    sim.advance_in_steps(millis(100), secs(5), "the leak fails", || leak.is_finished()).await;
    leak.await.unwrap().unwrap_err();
    sim.advance_in_steps(millis(10), secs(5), "the next waiter acquires the lock", || {
        waiter.is_finished()
    })
    .await;
    let next = waiter.await.unwrap().unwrap();
    assert_ne!(next.token_hash(), token, "the waiter has a new lease");
    let before = next.deadline();
    // Use small steps, because a hand-off starts with a short claim.
    sim.advance_in_steps(millis(20), secs(9), "the lease is renewed", || next.deadline() > before)
        .await;
    next.release().await;
}

#[tokio::test]
async fn joining_does_not_renew_a_manual_lease() {
    let sim = Simulation::connected().await;
    let guard = sim.mutex("job").ttl(secs(9)).renewal(Renew::Manual).lock().await.unwrap();
    let before = guard.deadline();
    sim.clock.advance(secs(2));
    let mutex = sim.mutex("job").ttl(secs(9)).renewal(Renew::Manual);
    let waiter = tokio::spawn(async move { mutex.lock().await });
    for _ in 0..20 {
        tokio::task::yield_now().await;
    }
    assert_eq!(guard.deadline(), before);
    assert_eq!(sim.faulty.calls(Operation::Renew), 0);
    waiter.abort();
    guard.release().await;
}

#[tokio::test]
async fn joining_does_not_renew_a_lease_without_progress() {
    let sim = Simulation::connected().await;
    let guard = sim.mutex("job").ttl(secs(9)).progress_within(secs(1)).lock().await.unwrap();
    let before = guard.deadline();
    sim.clock.advance(secs(2));
    let mutex = sim.mutex("job").ttl(secs(9)).progress_within(secs(1));
    let waiter = tokio::spawn(async move { mutex.lock().await });
    for _ in 0..20 {
        tokio::task::yield_now().await;
    }
    assert_eq!(guard.deadline(), before);
    waiter.abort();
    guard.release().await;
}

#[tokio::test]
async fn next_task_gets_the_full_ttl_of_a_manual_lease() {
    let sim = Simulation::connected().await;
    let guard = sim.mutex("job").ttl(secs(9)).renewal(Renew::Manual).lock().await.unwrap();
    let mutex = sim.mutex("job").ttl(secs(9)).renewal(Renew::Manual);
    let waiter = tokio::spawn(async move { mutex.lock().await });
    for _ in 0..20 {
        tokio::task::yield_now().await;
    }
    sim.clock.advance(secs(4));
    guard.release().await;
    let next = waiter.await.unwrap().unwrap();
    assert!(next.validity_left() > secs(8), "{next:?}");
    next.release().await;
}

#[tokio::test]
async fn local_passes_stop_once_a_reply_shows_that_the_record_is_gone() {
    let sim = Simulation::connected().await;
    let mut guard = sim.mutex("job").lock().await.unwrap();
    let lease = guard.token_hash();
    let wait = || {
        let mutex = sim.mutex("job");
        tokio::spawn(async move { mutex.lock().await })
    };
    let mut waiter = wait();
    until("a range is reserved", || sim.faulty.calls(Operation::Renew) == 1).await;
    tokio::task::yield_now().await;
    sim.delete("job");
    let mut passes = 0;
    while guard.token_hash() == lease {
        guard.release().await;
        guard = waiter.await.unwrap().unwrap();
        waiter = wait();
        tokio::task::yield_now().await;
        passes += 1;
    }
    // The client reserves more fencing tokens after using half of the first 64.
    assert!((2..48).contains(&passes), "{passes}");
}

#[tokio::test]
async fn dropped_guards_pass_one_lease_through_the_local_queue() {
    let sim = Simulation::connected().await;
    let mut guard = sim.mutex("job").lock().await.unwrap();
    let (lease, acquires) = (guard.token_hash(), sim.faulty.calls(Operation::Acquire));
    let waiters = [(); 4].map(|()| {
        let mutex = sim.mutex("job");
        tokio::spawn(async move { mutex.lock().await })
    });
    until("a range is reserved", || sim.faulty.calls(Operation::Renew) == 1).await;
    tokio::task::yield_now().await;
    for waiter in waiters {
        drop(guard);
        guard = waiter.await.unwrap().unwrap();
        assert_eq!(guard.token_hash(), lease);
    }
    assert_eq!(sim.faulty.calls(Operation::Acquire), acquires);
}

/// Returns whether a release passes the lease to a local waiter. `configure` sets the waiter's
/// options, and `prepare` runs just before the release.
async fn is_passed(
    configure: fn(Mutex) -> Mutex,
    prepare: impl AsyncFnOnce(&Simulation, &Guard),
) -> bool {
    let sim = Simulation::connected().await;
    let mutex = sim.mutex("job").ttl(secs(30));
    let guard = mutex.lock().await.unwrap();
    let lease = guard.token_hash();
    // A first waiter with the same options reserves the fencing tokens that a pass needs.
    let mut reserving = Box::pin(mutex.lock());
    assert!(poll_once(reserving.as_mut()).is_none());
    until("a range is reserved", || sim.faulty.calls(Operation::Renew) == 1).await;
    tokio::task::yield_now().await;
    drop(reserving);
    let next = configure(mutex.clone());
    let mut waiter = Box::pin(next.lock());
    assert!(poll_once(waiter.as_mut()).is_none());
    prepare(&sim, &guard).await;
    guard.release().await;
    waiter.await.unwrap().token_hash() == lease
}

#[tokio::test]
async fn lease_is_passed_only_to_a_waiter_with_the_same_options() {
    assert!(is_passed(|it| it, async |_, _| {}).await);
    assert!(!is_passed(|it| it.ttl(secs(31)), async |_, _| {}).await);
    assert!(!is_passed(|it| it.max_hold(secs(60)), async |_, _| {}).await);
    assert!(!is_passed(|it| it.renewal(Renew::Manual), async |_, _| {}).await);
}

#[tokio::test]
async fn lease_is_not_passed_if_its_token_was_exposed() {
    assert!(!is_passed(|it| it, async |_, guard| _ = guard.token()).await);
    assert!(!is_passed(|it| it, async |_, guard| _ = guard.ticket()).await);
}

#[tokio::test]
async fn lease_is_not_passed_after_a_refresh() {
    assert!(!is_passed(|it| it, async |_, guard| guard.refresh(secs(30)).await.unwrap()).await);
}

#[tokio::test]
async fn suspect_lease_is_not_passed() {
    let fail_renewal = async |sim: &Simulation, guard: &Guard| {
        sim.faulty.inject(Operation::Renew, Fault::Fail(StoreErrorKind::Unavailable));
        sim.clock.advance(secs(12));
        until("the renewal fails", || guard.state() == LeaseState::Suspect).await;
    };
    assert!(!is_passed(|it| it, fail_renewal).await);
}

#[tokio::test]
async fn revoked_lease_is_not_passed() {
    let revoke = async |sim: &Simulation, guard: &Guard| {
        sim.other().revoke("job").await.unwrap();
        guard.renew(secs(30)).await.unwrap();
        assert!(guard.is_revoked());
    };
    assert!(!is_passed(|it| it, revoke).await);
}

#[tokio::test]
async fn lease_is_passed_only_during_the_first_half_of_its_ttl() {
    for (held, expected) in [(14, true), (15, false)] {
        let hold = async |sim: &Simulation, guard: &Guard| {
            sim.clock.advance(secs(held));
            guard.renew(secs(30)).await.unwrap();
        };
        assert_eq!(is_passed(|it| it, hold).await, expected, "after {held} s");
    }
}

/// A SQLite lease is bound to its process, so `leak` exchanges its token. The reply to that
/// exchange is lost while another task waits.
#[tokio::test]
#[ignore = "slow"]
async fn lost_leak_reply_leaves_one_holder_needs_extended() {
    let folder = tempfile::tempdir().unwrap();
    let file = fencelock_sqlite::SqliteStore::open(folder.path().join("locks.db")).unwrap();
    let faulty = FaultyStore::new(file.clone());
    let one = Client::with_store(Arc::new(faulty.clone()));
    let other = Client::with_store(Arc::new(file));
    let guard = one.mutex("job").lock().await.unwrap();
    let waiter = tokio::spawn({
        let mutex = one.mutex("job");
        async move { mutex.lock().await.unwrap() }
    });
    let token = guard.token_hash();
    let end = Instant::now() + TIMEOUT;
    while faulty.calls(Operation::Renew) == 0 {
        assert!(Instant::now() < end, "no fencing tokens were reserved for the waiter");
        tokio::time::sleep(millis(1)).await;
    }
    faulty.inject(Operation::ExchangeToken, Fault::LostReply);
    within(guard.leak()).await.unwrap_err();
    // The exchanged lease was released, and the waiter has a new one.
    let next = within(waiter).await.unwrap();
    assert_ne!(next.token_hash(), token);
    let error = other.mutex("job").try_lock().await.expect_err("two holders");
    assert!(error.is_busy(), "{error}");
}

/// If the lease were passed, the other process's exit would free the lock under its new holder.
#[tokio::test]
async fn lease_bound_to_another_process_is_not_passed() {
    use fencelock::store::core::{Binding, ProcessId};
    let folder = tempfile::tempdir().unwrap();
    let client = client_at(format!("sqlite:{}", folder.path().join("locks.db").display()));
    let stat = std::fs::read_to_string("/proc/1/stat").unwrap();
    let mut fields = stat.rsplit_once(')').unwrap().1.split_ascii_whitespace();
    let started = fields.nth(19).unwrap().parse().unwrap();
    let first = Binding::Processes(vec![ProcessId { pid: 1, started }]);
    let mutex = |name| client.mutex(name).ttl(secs(600));
    let guards =
        [mutex("bound").bind(first).lock().await.unwrap(), mutex("control").lock().await.unwrap()];
    let before = guards[1].deadline();
    let waiters = ["bound", "control"].map(|name| {
        let mutex = mutex(name);
        tokio::spawn(async move { mutex.lock().await.unwrap() })
    });
    // A pass needs reserved fencing tokens, and the request that reserves them also renews the lease.
    // The first waiter would have sent its request earlier.
    until("the control has reserved tokens", || guards[1].deadline() > before).await;
    let mut passed = Vec::new();
    for (guard, waiter) in guards.into_iter().zip(waiters) {
        let token = guard.token_hash();
        guard.release().await;
        passed.push(within(waiter).await.unwrap().token_hash() == token);
    }
    assert_eq!(passed, [false, true]);
}

#[tokio::test]
async fn tasks_are_served_in_order_through_one_store_entry() {
    let (store, client, other) = memory_clients();
    let guard = take(other.mutex("job")).await;
    let order = Arc::new(std::sync::Mutex::new(Vec::new()));
    let mut tasks = Vec::new();
    for n in 0..50 {
        let (mutex, order) = (client.mutex("job"), Arc::clone(&order));
        tasks.push(tokio::spawn(async move {
            let guard = mutex.lock().await.unwrap();
            order.lock().unwrap().push((n, guard.fencing_token().unwrap()));
            guard.release().await
        }));
        tokio::task::yield_now().await;
    }
    until("the waiter is queued", || queue_length(&store, "job") == 1).await;
    guard.release().await;
    for task in tasks {
        assert_eq!(task.await.unwrap(), fencelock::Released::Held);
    }
    assert_eq!(queue_length(&store, "job"), 0);
    let order = order.lock().unwrap();
    assert!(order.iter().map(|(n, _)| *n).eq(0..50), "{order:?}");
    assert!(order.windows(2).all(|pair| pair[0].1 < pair[1].1), "{order:?}");
}

#[tokio::test]
#[ignore = "slow"]
async fn passes_need_no_requests_and_yield_to_other_clients_needs_extended() {
    let sim = Simulation::connected().await;
    let rounds = Arc::new(AtomicU64::new(0));
    let stop = Arc::new(std::sync::atomic::AtomicBool::new(false));
    let mut tasks = Vec::new();
    for _ in 0..4 {
        let (mutex, rounds, stop) = (sim.mutex("job"), Arc::clone(&rounds), Arc::clone(&stop));
        tasks.push(tokio::spawn(async move {
            let mut last = None;
            while !stop.load(Ordering::Relaxed) {
                let guard = mutex.lock().await.unwrap();
                assert!(guard.fencing_token() > last);
                last = guard.fencing_token();
                rounds.fetch_add(1, Ordering::Relaxed);
                tokio::task::yield_now().await;
                guard.release().await;
            }
        }));
    }
    until("the tasks take turns", || rounds.load(Ordering::Relaxed) > 20_000).await;
    let requests = sim.faulty.calls(Operation::Acquire) + sim.faulty.calls(Operation::Release);
    assert!(requests < 2_000, "{requests} requests for 20,000 grants");
    let other = sim.other();
    let waits = tokio::spawn(async move { other.mutex("job").lock().await });
    // The clock does not move, so only the limit on passes can end this client's turn.
    let guard = waits.await.unwrap().unwrap();
    guard.release().await;
    stop.store(true, Ordering::Relaxed);
    for task in tasks {
        task.await.unwrap();
    }
    until("nothing is left", || sim.keeper_counts() == (0, 0) && !sim.is_held("job")).await;
}

#[tokio::test]
async fn expired_head_leaves_its_entry_to_the_next_task() {
    let sim = Simulation::connected().await;
    let other = sim.other();
    let guard = take(other.mutex("job")).await;
    let first = tokio::spawn({
        let mutex = sim.mutex("job").wait(secs(5));
        async move { mutex.lock().await.map(drop) }
    });
    until("the waiter is queued", || sim.waiting("job") == 1).await;
    let second = tokio::spawn({
        let mutex = sim.mutex("job");
        async move { mutex.lock().await }
    });
    // Another client enqueues behind the first waiter.
    let mut third = other.mutex("job").enqueue().await.unwrap();
    assert_eq!(sim.waiting("job"), 2);
    sim.advance_in_steps(millis(100), secs(6), "the first waiter gives up", || first.is_finished())
        .await;
    assert!(first.await.unwrap().unwrap_err().is_wait_expired());
    assert_eq!(sim.waiting("job"), 2, "the entry was kept");
    guard.release().await;
    let next = second.await.unwrap().unwrap();
    assert!(poll_once(Box::pin(third.granted()).as_mut()).is_none());
    next.release().await;
    third.granted().await.unwrap().release().await;
}

/// Any code could use an exposed token, so its lease must not be passed.
#[tokio::test]
async fn next_task_gets_a_new_token_after_one_was_exposed() {
    let sim = Simulation::connected().await;
    let guard = lock_with_wait(&sim).await;
    let token = guard.token();
    let next = tokio::spawn({
        let mutex = sim.mutex("job");
        async move { mutex.lock().await }
    });
    tokio::task::yield_now().await;
    guard.release().await;
    let next = next.await.unwrap().unwrap();
    assert_ne!(next.token(), token);
    next.release().await;
}

async fn lock_with_wait(sim: &Simulation) -> Guard {
    sim.mutex("job").lock().await.unwrap()
}

/// After a pass, the previous holder's handle must be invalid even though the lease continues.
#[tokio::test]
async fn handle_that_outlives_its_work_is_not_valid() {
    let (_store, client, _) = memory_clients();
    let mutex = client.mutex("job");
    let mut handles = Vec::new();
    for _ in 0..3 {
        let work = tokio::spawn({
            let mutex = mutex.clone();
            async move { mutex.run(|held| async move { held }).await.unwrap() }
        });
        handles.push(work);
    }
    let mut held = Vec::new();
    for handle in handles {
        held.push(handle.await.unwrap());
    }
    for held in held {
        assert!(!held.is_valid());
        assert_eq!(held.state(), LeaseState::Released);
        assert!(poll_once(Box::pin(held.lost()).as_mut()).is_none());
    }
}
