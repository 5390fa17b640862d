//! The memory store follows Tokio's paused clock.

use std::{future::pending, sync::Arc};

use fencelock::{
    Client, LossReason,
    config::{Renew, RetryStrategy},
    election::Observed,
    registry::{Registry, RegistrySettings},
    store::StoreErrorKind,
    testing::{Fault, FaultyStore, ManualClock, MemoryStore, Operation, TestStore},
};
use tokio::{
    task::{JoinSet, yield_now},
    time::{Instant, advance, pause, resume, sleep},
};

use crate::primitives::{NAME, Primitive, is_free, millis, secs, timed};

fn replicas() -> (Client, Client) {
    let store = TestStore::new();
    (store.client(), store.client())
}

#[tokio::test(start_paused = true)]
async fn wait_on_the_memory_url_takes_its_limit() {
    let locks = fencelock::connect("memory:").await.unwrap();
    let _holder = locks.mutex(NAME).lock().await.unwrap();
    let polling = locks.mutex(NAME).retry(RetryStrategy::default());
    for mutex in [locks.mutex(NAME), polling] {
        let (result, took) = timed(mutex.wait(secs(2)).lock()).await;
        assert!(result.unwrap_err().is_wait_expired());
        assert_eq!(took, secs(2));
    }
}

#[tokio::test(start_paused = true)]
async fn every_primitive_is_renewed_throughout_a_long_wait() {
    for primitive in Primitive::ALL {
        let (first, second) = replicas();
        let hold = primitive.hold(&first).await;
        for client in [&first, &second] {
            let (result, took) = timed(primitive.compete(client, secs(300))).await;
            assert!(result.is_err_and(|error| error.is_wait_expired()), "{primitive:?}");
            assert_eq!(took, secs(300), "{primitive:?}");
        }
        assert!(hold.release().await, "{primitive:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn dropped_guard_reaches_its_waiter_without_delay() {
    for primitive in Primitive::ALL {
        let (first, second) = replicas();
        let hold = primitive.hold(&first).await;
        let holder = async {
            sleep(secs(45)).await;
            drop(hold);
        };
        let ((result, took), ()) =
            tokio::join!(timed(primitive.compete(&second, secs(90))), holder);
        assert!(result.unwrap().is_valid(), "{primitive:?}");
        // A registry polls every 100 ms.
        let polling = if primitive == Primitive::Registry { millis(100) } else { millis(0) };
        assert!((secs(45)..=secs(45) + polling).contains(&took), "{primitive:?}: {took:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn dropped_guard_is_released_at_the_next_yield() {
    let (first, second) = replicas();
    for _ in 0..200 {
        drop(first.mutex(NAME).lock().await.unwrap());
        assert!(!is_free(&second).await);
        yield_now().await;
        assert!(is_free(&second).await);
    }
}

#[tokio::test(start_paused = true)]
async fn dropped_client_sends_its_releases_before_it_returns() {
    let (first, second) = replicas();
    drop(first.mutex(NAME).lock().await.unwrap());
    drop(first);
    assert!(is_free(&second).await);
}

#[tokio::test(start_paused = true)]
async fn guard_that_outlives_its_client_is_renewed_and_released() {
    let (first, second) = replicas();
    let guard = first.mutex(NAME).lock().await.unwrap();
    drop(first);
    sleep(secs(100)).await;
    assert!(guard.is_valid());
    drop(guard);
    yield_now().await;
    assert!(is_free(&second).await);
}

#[tokio::test(start_paused = true)]
async fn max_hold_cancels_the_work_on_time() {
    let locks = fencelock::connect("memory:").await.unwrap();
    for limit in [secs(5), secs(3_600)] {
        let (result, took) =
            timed(locks.mutex(NAME).max_hold(limit).run(|_| pending::<()>())).await;
        assert_eq!((result.unwrap_err().loss_reason(), took), (Some(LossReason::MaxHold), limit));
    }
}

#[tokio::test(start_paused = true)]
async fn min_hold_keeps_a_released_lock_until_its_end() {
    let (first, second) = replicas();
    first.mutex(NAME).min_hold(secs(50)).run(|_| sleep(secs(1))).await.unwrap();
    sleep(millis(48_999)).await;
    assert!(!is_free(&second).await);
    sleep(millis(2)).await;
    assert!(is_free(&second).await);
}

#[tokio::test(start_paused = true)]
async fn unrenewed_lease_is_lost_before_it_expires() {
    let (first, second) = replicas();
    let guard = first.mutex(NAME).ttl(secs(10)).renewal(Renew::Manual).lock().await.unwrap();
    // The default drift deducts about 1% and 2 ms.
    assert_eq!(timed(guard.lost()).await, (LossReason::Expired, millis(9_899)));

    let _ticket = first.mutex(NAME).ttl(secs(10)).lock().await.unwrap().leak().await.unwrap();
    drop((guard, first));
    sleep(millis(9_999)).await;
    assert!(!is_free(&second).await);
    sleep(millis(2)).await;
    assert!(is_free(&second).await);
}

#[tokio::test(start_paused = true)]
async fn work_without_progress_loses_the_lock() {
    let locks = fencelock::connect("memory:").await.unwrap();
    let guard = locks.mutex(NAME).progress_within(secs(15)).lock().await.unwrap();
    for _ in 0..20 {
        sleep(secs(5)).await;
        guard.report_progress();
    }
    let (reason, took) = timed(guard.lost()).await;
    assert_eq!(reason, LossReason::NoProgress);
    assert!((secs(15)..=secs(45)).contains(&took), "{took:?}");
}

#[tokio::test(start_paused = true)]
async fn close_releases_without_advancing_the_clock() {
    let (first, second) = replicas();
    let guard = first.mutex(NAME).lock().await.unwrap();
    let (closed, took) = timed(first.try_close()).await;
    assert!(closed.is_ok());
    assert_eq!((guard.lost().await, took), (LossReason::Closed, secs(0)));
    assert!(is_free(&second).await);
}

#[tokio::test(start_paused = true)]
async fn latch_and_barrier_open_at_the_last_arrival() {
    let (first, second) = replicas();
    let late = async {
        sleep(secs(100)).await;
        second.latch("ready", 1).count_down().await.unwrap();
        sleep(secs(100)).await;
        second.barrier("start", 2).wait().await.unwrap();
    };
    let early = async {
        assert_eq!(timed(first.latch("ready", 1).wait()).await.1, secs(100));
        assert_eq!(timed(first.barrier("start", 2).wait()).await.1, secs(100));
    };
    tokio::join!(late, early);
    let (result, took) = timed(first.latch("never", 1).wait_limit(secs(7)).wait()).await;
    assert_eq!((result.unwrap_err().is_wait_expired(), took), (true, secs(7)));
}

#[tokio::test(start_paused = true)]
async fn observer_sees_a_new_leader_within_its_interval() {
    let (first, second) = replicas();
    let mut changes = second.election(NAME).observe().poll_interval(secs(60));
    assert_eq!(changes.next().await.unwrap().unwrap(), Observed::Vacant);
    let _leadership = first.election(NAME).campaign("first").await.unwrap();
    let (change, took) = timed(changes.next()).await;
    assert!(matches!(change, Some(Ok(Observed::Leader(leader))) if leader.info == "first"));
    assert!((secs(52)..=secs(60)).contains(&took), "{took:?}");
}

#[tokio::test(start_paused = true)]
async fn registry_evicts_idle_locks_on_time() {
    let locks = fencelock::connect("memory:").await.unwrap();
    let registry = Registry::new(locks, "", RegistrySettings::default());
    drop(registry.obtain(NAME));
    sleep(secs(1_799)).await;
    assert_eq!(registry.len(), 1);
    sleep(secs(2)).await;
    assert_eq!(registry.len(), 0);
}

#[tokio::test(start_paused = true)]
async fn fencing_tokens_increase_after_the_record_is_forgotten() {
    let locks = fencelock::connect("memory:").await.unwrap();
    let mut last = None;
    for pause in [0, 0, 86_400, 0, 86_400] {
        sleep(secs(pause)).await;
        let token = locks.mutex(NAME).run(async |held| held.fencing_token()).await.unwrap();
        assert!(token > last);
        last = token;
    }
}

#[tokio::test(start_paused = true)]
async fn many_tasks_of_many_clients_take_turns_without_gaps() {
    let store = TestStore::new();
    let mut tasks = JoinSet::new();
    for client in (0..10).map(|_| store.client()) {
        for mutex in (0..100).map(|_| client.mutex(NAME)) {
            tasks.spawn(async move { mutex.run(|_| sleep(secs(1))).await.unwrap() });
        }
    }
    assert_eq!(timed(tasks.join_all()).await.1, secs(1_000));
}

#[tokio::test(start_paused = true)]
async fn many_leases_are_renewed_and_released() {
    let (first, second) = replicas();
    let mut guards = Vec::new();
    for number in 0..5_000 {
        guards.push(first.mutex(format!("job:{number}")).lock().await.unwrap());
    }
    sleep(secs(70)).await;
    assert!(guards.iter().all(fencelock::Guard::is_valid));
    drop(guards);
    yield_now().await;
    assert!(second.list("").await.unwrap().is_empty());
}

#[tokio::test(start_paused = true)]
async fn idle_client_does_not_advance_the_clock() {
    let locks = fencelock::connect("memory:").await.unwrap();
    locks.mutex(NAME).run(|_| async {}).await.unwrap();
    sleep(secs(60)).await;
    let (sender, receiver) = tokio::sync::oneshot::channel();
    std::thread::spawn(|| {
        std::thread::sleep(millis(30));
        sender.send(())
    });
    assert_eq!(timed(receiver).await, (Ok(()), secs(0)));
}

#[tokio::test(start_paused = true)]
async fn injected_timeout_takes_the_request_timeout() {
    let store = FaultyStore::new(MemoryStore::new());
    let locks = Client::with_store(Arc::new(store.clone()));
    store.inject(Operation::Inspect, Fault::LostRequest);
    let (result, took) = timed(locks.is_locked(NAME)).await;
    assert_eq!((result.unwrap_err().is_unknown(), took), (true, secs(1)));

    let guard = locks.mutex(NAME).lock().await.unwrap();
    store.inject(Operation::Renew, Fault::LostRequest);
    store.inject(Operation::Renew, Fault::Fail(StoreErrorKind::Unavailable));
    sleep(secs(100)).await;
    assert!(guard.is_valid());
}

#[tokio::test]
async fn lease_from_before_the_pause_is_renewed() {
    let (first, second) = replicas();
    let guard = first.mutex(NAME).ttl(secs(600)).lock().await.unwrap();
    yield_now().await;
    pause();
    sleep(secs(6_000)).await;
    assert!(guard.is_valid());
    assert!(!is_free(&second).await);
}

#[tokio::test]
async fn advance_within_the_ttl_renews_and_beyond_it_expires() {
    let (first, second) = replicas();
    let guard = first.mutex(NAME).ttl(secs(600)).lock().await.unwrap();
    pause();
    for _ in 0..10 {
        advance(secs(300)).await;
        assert!(guard.is_valid());
    }
    advance(secs(601)).await;
    assert!(!guard.is_valid());
    assert!(is_free(&second).await);
    assert_eq!(guard.lost().await, LossReason::Expired);
}

#[tokio::test(start_paused = true)]
async fn keeper_thread_takes_over_after_resume() {
    let locks = fencelock::connect("memory:").await.unwrap();
    let guard = locks.mutex(NAME).ttl(secs(6)).lock().await.unwrap();
    sleep(secs(60)).await;
    resume();
    let deadline = guard.deadline();
    // This blocks the runtime.
    fencelock_testkit::eventually(secs(30), "a renewal", || guard.deadline() > deadline);
    assert!(guard.is_valid());
}

#[tokio::test(start_paused = true)]
async fn manual_clock_ignores_tokio_time() {
    let clock = ManualClock::new();
    let locks = Client::with_store(Arc::new(MemoryStore::manual(clock.clone())));
    let guard = locks.mutex(NAME).renewal(Renew::Manual).lock().await.unwrap();
    sleep(secs(100)).await;
    assert!(guard.is_valid());
    let start = Instant::now();
    clock.advance(secs(30));
    assert_eq!((guard.lost().await, start.elapsed()), (LossReason::Expired, secs(0)));
}
