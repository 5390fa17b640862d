//! Tests requests that the store may or may not have executed.

use std::sync::Arc;

use fencelock::{
    Client, ErrorKind, Released,
    store::{Store, StoreErrorKind, core::Acquired},
    testing::{Fault, Operation},
};

use crate::support::{Simulation, SkewedStore, millis, secs, take, until};

#[tokio::test]
async fn lost_acquire_reply_is_retried_with_the_same_token() {
    let sim = Simulation::connected().await;
    sim.faulty.inject(Operation::Acquire, Fault::LostReply);
    let mutex = sim.mutex("job").wait(secs(30));
    let waiter = tokio::spawn(async move { mutex.lock().await });
    until("the store grants the lock", || sim.is_held("job")).await;
    let token = sim.holder_token("job");
    sim.advance_until(secs(10), "the waiter learns of its grant", || waiter.is_finished()).await;
    let guard = waiter.await.unwrap().unwrap();
    assert_eq!(sim.holder_token("job"), token, "the retry used the same token");
    assert!(guard.validity_left() < sim.ttl_left("job"));
    assert_eq!(guard.release().await, Released::Held);
    assert!(!sim.is_held("job"));
}

#[tokio::test]
async fn unanswered_acquire_is_reported_and_released() {
    let sim = Simulation::connected().await;
    sim.faulty.inject(Operation::Acquire, Fault::LostReply);
    let mutex = sim.mutex("job").ttl(secs(3_600));
    let attempt = tokio::spawn(async move { mutex.try_lock().await });
    sim.advance_until(secs(10), "the attempt ends", || attempt.is_finished()).await;
    let error = attempt.await.unwrap().unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unknown, "{error}");
    sim.advance_until(secs(10), "the lock is free", || !sim.is_held("job")).await;
    until("the keeper is idle", || sim.keeper_counts() == (0, 0)).await;
}

#[tokio::test]
async fn cleanup_continues_until_the_store_recovers() {
    let sim = Simulation::connected().await;
    sim.faulty.inject_all(Some(Fault::LostReply));
    let mutex = sim.mutex("job").ttl(secs(3_600));
    sim.faulty.inject(Operation::Release, Fault::LostRequest);
    sim.faulty.inject(Operation::Release, Fault::LostRequest);
    let attempt = tokio::spawn(async move { mutex.try_lock().await });
    sim.advance_until(secs(10), "the attempt ends", || attempt.is_finished()).await;

    // The keeper has its own thread, so wait until it has met both lost requests and many failures.
    sim.faulty.inject_all(Some(Fault::Fail(StoreErrorKind::Unavailable)));
    let has_kept_trying = || sim.faulty.calls(Operation::Release) >= 12;
    sim.advance_in_steps(millis(250), secs(600), "the keeper keeps trying", has_kept_trying).await;
    assert!(sim.is_held("job"));

    sim.faulty.inject_all(None);
    sim.advance_until(secs(2), "the lock is freed soon after the recovery", || !sim.is_held("job"))
        .await;
}

/// The request is delayed until the caller has given up, and then reaches the store either at its
/// deadline or after it.
#[tokio::test]
async fn late_acquire_leaves_no_lease() {
    for (late_by, granted) in [(millis(0), true), (secs(5), false)] {
        let sim = Simulation::new();
        let skewed = SkewedStore::new(sim.memory.clone());
        let client = Client::with_store(Arc::new(skewed.clone()) as Arc<dyn Store>);
        client.connect_now().await.unwrap();
        skewed.delay_acquires();
        let mutex = client.mutex("job").ttl(secs(3_600));
        let attempt = tokio::spawn(async move { mutex.try_lock().await });
        sim.advance_until(secs(3), "the attempt ends", || attempt.is_finished()).await;
        assert_eq!(attempt.await.unwrap().unwrap_err().kind(), ErrorKind::Unknown);
        let requests = skewed.take_delayed();
        assert_eq!(requests.len(), 1);
        let deadline = requests[0].deadline.expect("the offset is known");
        // The keeper's release has already reached the store.
        let mut now = sim.memory.store_now();
        now.lease = deadline.saturating_add(late_by);
        let answer = sim.memory.with_table(|table| table.acquire(&requests[0], now));
        assert_eq!(matches!(answer, Acquired::Granted(_)), granted, "{answer:?}");
        sim.advance_until(secs(10), "the lock is free", || !sim.is_held("job")).await;
    }
}

#[tokio::test]
async fn new_attempt_is_not_blocked_by_an_unanswered_one() {
    let sim = Simulation::connected().await;
    sim.faulty.inject(Operation::Acquire, Fault::LostReply);
    let mutex = sim.mutex("job").ttl(secs(3_600));
    let first = mutex.clone();
    let attempt = tokio::spawn(async move { first.try_lock().await });
    sim.advance_until(secs(10), "the attempt ends", || attempt.is_finished()).await;
    let second = mutex.wait(secs(60));
    let waiter = tokio::spawn(async move { second.lock().await });
    sim.advance_until(secs(20), "the lock is granted", || waiter.is_finished()).await;
    assert!(waiter.await.unwrap().unwrap().is_valid());
}

#[tokio::test]
async fn retried_release_recognises_its_first_attempt() {
    for fault in [
        Fault::LostRequest,
        Fault::LostReply,
        Fault::Fail(StoreErrorKind::Unavailable),
        Fault::HoldRequest,
        Fault::HoldReply,
    ] {
        let sim = Simulation::new();
        let guard = take(sim.mutex("job")).await;
        sim.faulty.inject(Operation::Release, fault.clone());
        let release = tokio::spawn(guard.release());
        sim.advance_until(secs(5), "the task ends", || release.is_finished()).await;
        assert_eq!(release.await.unwrap(), Released::Held, "{fault:?}");
        assert!(!sim.is_held("job"));
    }
}

#[tokio::test]
async fn retried_release_is_unknown_if_the_lock_was_taken() {
    let sim = Simulation::new();
    let guard = take(sim.mutex("job")).await;
    sim.faulty.inject(Operation::Release, Fault::LostReply);
    let release = tokio::spawn(guard.release());
    until("the lock is free", || !sim.is_held("job")).await;
    sim.hold_as_other("job");
    sim.advance_until(secs(5), "the task ends", || release.is_finished()).await;
    assert_eq!(release.await.unwrap(), Released::Unknown);
    assert!(sim.is_held("job"));
}

#[tokio::test]
async fn repeated_release_of_an_evicted_record_is_unknown() {
    let sim = Simulation::new();
    let guard = take(sim.mutex("job")).await;
    sim.faulty.inject(Operation::Release, Fault::LostReply);
    let release = tokio::spawn(guard.release());
    until("the lock is free", || !sim.is_held("job")).await;
    // The record is evicted before the second try.
    sim.delete("job");
    sim.advance_until(secs(5), "the task ends", || release.is_finished()).await;
    assert_eq!(release.await.unwrap(), Released::Unknown);
}

#[tokio::test]
async fn unanswered_release_is_unknown_and_stops_renewal() {
    for kind in [StoreErrorKind::Unavailable, StoreErrorKind::Denied, StoreErrorKind::Protocol] {
        let sim = Simulation::new();
        let guard = take(sim.mutex("job").ttl(secs(9))).await;
        sim.faulty.inject_all(Some(Fault::Fail(kind)));
        let release = tokio::spawn(guard.release());
        sim.advance_until(secs(5), "the task ends", || release.is_finished()).await;
        assert_eq!(release.await.unwrap(), Released::Unknown);
        assert_eq!(sim.keeper_counts().0, 0, "nothing is renewed");
        sim.faulty.inject_all(None);
        sim.advance_until(secs(2), "the keeper releases the lock", || !sim.is_held("job")).await;
    }
}
