//! Tests dropped futures, dropped guards and client shutdown.

use std::{panic::AssertUnwindSafe, sync::Arc, time::Instant};

use fencelock::{
    Client,
    store::Store,
    testing::{Fault, MemoryStore, Operation},
};

use crate::support::{Simulation, millis, name, secs, take, until};

fn runtime(threads: usize) -> tokio::runtime::Runtime {
    let mut builder = match threads {
        0 => tokio::runtime::Builder::new_current_thread(),
        _ => tokio::runtime::Builder::new_multi_thread(),
    };
    if threads > 0 {
        builder.worker_threads(threads);
    }
    builder.enable_all().build().unwrap()
}

#[test]
fn dropped_guard_is_released_from_any_context() {
    for place in ["multi", "current", "outside", "after shutdown", "unwinding", "other thread"] {
        let sim = Simulation::new();
        let client = sim.client.clone();
        let home = runtime(usize::from(place == "multi"));
        let guard = home.block_on(take(client.mutex("job")));
        let started = Instant::now();
        match place {
            "multi" => home.block_on(async move {
                tokio::spawn(async move { drop(guard) }).await.unwrap();
            }),
            "current" => home.block_on(async move { drop(guard) }),
            "outside" => drop(guard),
            "after shutdown" => {
                home.shutdown_timeout(millis(10));
                drop(guard);
            }
            "unwinding" => {
                let unwound = std::panic::catch_unwind(AssertUnwindSafe(move || {
                    let _guard = guard;
                    // This skips the panic hook, whose backtrace can take seconds to print.
                    std::panic::resume_unwind(Box::new("deliberate panic"));
                }));
                assert!(unwound.is_err());
            }
            _ => std::thread::spawn(move || drop(guard)).join().unwrap(),
        }
        assert!(started.elapsed() < secs(5), "{place}");
        runtime(0).block_on(until(place, || !sim.is_held("job") && sim.keeper_counts() == (0, 0)));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn cancelled_work_releases_its_lock_needs_extended() {
    for how in ["timeout", "select", "abort", "panic"] {
        let sim = Simulation::new();
        let mutex = sim.mutex("job").hold_after_cancel(millis(0));
        let work = async move { mutex.run(|_held| std::future::pending::<()>()).await };
        match how {
            "timeout" => assert!(tokio::time::timeout(millis(20), work).await.is_err()),
            "select" => tokio::select! {
                _ = work => unreachable!("the work never ends"),
                () = until("the lock is held", || sim.is_held("job")) => {}
            },
            "abort" => {
                let task = tokio::spawn(work);
                until("the lock is held", || sim.is_held("job")).await;
                task.abort();
                assert!(task.await.unwrap_err().is_cancelled());
            }
            _ => {
                let mutex = sim.mutex("job");
                let work =
                    async move { mutex.run(|_held| async { panic!("deliberate panic") }).await };
                let ended: Result<Result<(), _>, _> = tokio::spawn(work).await;
                assert!(ended.unwrap_err().is_panic());
            }
        }
        until(how, || !sim.is_held("job") && sim.keeper_counts() == (0, 0)).await;
    }
}

#[tokio::test]
async fn aborted_waiter_leaves_the_queue() {
    let sim = Simulation::new();
    let token = sim.hold_as_other("job");
    for _ in 0..200 {
        let mutex = sim.mutex("job");
        let waiter = tokio::spawn(async move { mutex.lock().await.map(drop) });
        tokio::task::yield_now().await;
        waiter.abort();
        assert!(waiter.await.unwrap_err().is_cancelled());
    }
    until("all queue entries are removed", || sim.keeper_counts() == (0, 0)).await;
    assert_eq!(sim.waiting("job"), 0);
    assert_eq!(sim.holder_token("job"), Some(token.to_hex().to_vec()));
    sim.delete("job");
    drop(take(sim.mutex("job")).await);
}

#[tokio::test]
async fn cancelled_set_holds_none_of_its_names() {
    let sim = Simulation::new();
    sim.hold_as_other("k7");
    let names: Vec<String> = (1..=10).map(|n| format!("k{n}")).collect();
    let mutex = sim.client.mutexes(names);
    let waiter = tokio::spawn(async move { mutex.lock().await.map(drop) });
    until("the waiter has made an attempt", || sim.faulty.calls(Operation::Acquire) > 0).await;
    waiter.abort();
    assert!(waiter.await.unwrap_err().is_cancelled());
    for n in (1..=10).filter(|&n| n != 7) {
        assert!(!sim.is_held(&format!("k{n}")));
    }
    until("the queue entry is removed", || sim.keeper_counts() == (0, 0)).await;
    assert_eq!(sim.waiting("k7"), 0);
}

#[tokio::test]
async fn last_client_flushes_releases_for_a_bounded_time() {
    let sim = Simulation::new();
    let guard = take(sim.mutex("job")).await;
    let Simulation { faulty, client, memory, clock, .. } = sim;
    drop(guard);
    drop(client);
    let now = memory.store_now();
    let request = fencelock::store::core::InspectRequest::new(name("job"));
    let seen = memory.with_table(|table| table.inspect(&request, now));
    assert!(matches!(seen, fencelock::store::core::Inspection::Free { .. }), "{seen:?}");

    let client = Client::with_store(Arc::new(faulty.clone()) as Arc<dyn Store>);
    let guard = take(client.mutex("job")).await;
    faulty.inject_all(Some(Fault::HoldRequest));
    drop(guard);
    let started = Instant::now();
    drop(client);
    let took = started.elapsed();
    assert!(took >= millis(240) && took < secs(5), "{took:?}");
    // The keeper continues after the last client is gone.
    faulty.inject_all(None);
    faulty.resume();
    let free = || {
        clock.advance(millis(10));
        let seen = memory.with_table(|table| table.inspect(&request, memory.store_now()));
        matches!(seen, fencelock::store::core::Inspection::Free { .. })
    };
    until("the lock is released", free).await;
}

#[tokio::test]
async fn guard_outlives_its_client_and_is_renewed() {
    let sim = Simulation::new();
    let Simulation { faulty, client, memory, clock, .. } = sim;
    let guard = take(client.mutex("job").ttl(secs(9))).await;
    drop(client);
    for _ in 0..3 {
        let before = guard.deadline();
        clock.advance(secs(3));
        until("the lease is renewed", || guard.deadline() > before).await;
    }
    let _still_there = (faulty, memory);
    assert_eq!(guard.release().await, fencelock::Released::Held);
}

#[test]
fn memory_store_outlives_a_runtime() {
    let client = Client::with_store(Arc::new(MemoryStore::new()) as Arc<dyn Store>);
    let first = runtime(0);
    let guard = first.block_on(take(client.mutex("job")));
    drop(first);
    assert_eq!(runtime(0).block_on(guard.release()), fencelock::Released::Held);
    runtime(1).block_on(client.clone().close());
}
