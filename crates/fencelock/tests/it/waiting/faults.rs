//! Tests the store's wait queue when a request, subscription or grant is delayed or lost.

use fencelock::{
    ErrorKind, Released,
    store::StoreErrorKind,
    testing::{Fault, Operation},
};

use crate::support::{Simulation, millis, secs, take, until};

/// The subscription is held back, both for the waiter that started it and for one that shares it.
/// The wait limit is shorter than the request timeout.
#[tokio::test]
async fn wait_ends_in_time_while_the_subscription_hangs() {
    const WAIT: u64 = 400;
    for (what, first_waits) in [("alone", None), ("behind another", Some(secs(3_600)))] {
        let sim = Simulation::connected().await;
        let token = sim.hold_as_other("job");
        sim.faulty.inject(Operation::Listen, Fault::HoldRequest);
        let mutex = sim.mutex("job").strict_fifo();
        let first = first_waits.map(|wait| {
            let mutex = mutex.clone().wait(wait);
            tokio::spawn(async move { mutex.lock().await.map(drop) })
        });
        let before = u32::from(first.is_some());
        if first.is_some() {
            until("the waiter subscribes", || sim.faulty.calls(Operation::Listen) == 1).await;
        }
        let waiter = tokio::spawn(async move { mutex.wait(millis(WAIT)).lock().await.map(drop) });
        until("the waiter is queued", || sim.waiting("job") == before + 1).await;
        until("the waiter subscribes", || sim.faulty.calls(Operation::Listen) == 1).await;
        sim.clock.advance(millis(WAIT - 1));
        for _ in 0..50 {
            tokio::task::yield_now().await;
        }
        assert!(!waiter.is_finished(), "{what}: one millisecond is left");
        sim.clock.advance(millis(2));
        until(&format!("the wait ends: {what}"), || waiter.is_finished()).await;
        let error = waiter.await.unwrap().unwrap_err();
        assert!(error.is_wait_expired(), "{what}: {error}");
        until("the queue entry is removed", || sim.waiting("job") == before).await;
        assert_eq!(sim.holder_token("job"), Some(token.to_hex().to_vec()), "{what}");
        if let Some(first) = first {
            first.abort();
            assert!(first.await.unwrap_err().is_cancelled());
        }
        sim.faulty.resume();
        until("nothing is left", || sim.waiting("job") == 0 && sim.keeper_counts() == (0, 0)).await;
        assert_eq!(sim.routes(), 0, "{what}");
    }
}

/// An entry without a subscription expires after a second, which would let the other waiter ahead.
#[tokio::test]
async fn waiter_keeps_its_position_while_the_subscription_hangs() {
    let sim = Simulation::connected().await;
    let guard = take(sim.other().mutex("job")).await;
    sim.faulty.inject(Operation::Listen, Fault::HoldRequest);
    let mutex = sim.mutex("job");
    let first = tokio::spawn(async move { mutex.lock().await });
    until("the waiter subscribes", || sim.faulty.calls(Operation::Listen) == 1).await;
    let other = sim.other().mutex("job");
    let _second = other.enqueue().await.unwrap();
    for _ in 0..3 {
        let requests = sim.faulty.calls(Operation::Acquire);
        sim.clock.advance(millis(250));
        until("the waiter polls", || sim.faulty.calls(Operation::Acquire) > requests).await;
    }
    sim.clock.advance(millis(300));
    guard.release().await;
    sim.advance_in_steps(millis(20), secs(2), "the first waiter is served", || first.is_finished())
        .await;
    first.await.unwrap().unwrap().release().await;
}

#[tokio::test]
async fn enqueue_returns_a_live_entry_after_the_subscription_times_out() {
    let sim = Simulation::connected().await;
    let _guard = take(sim.other().mutex("job")).await;
    sim.faulty.inject(Operation::Listen, Fault::HoldRequest);
    let mutex = sim.mutex("job");
    let enqueue = tokio::spawn(async move { mutex.enqueue().await });
    until("the waiter subscribes", || sim.faulty.calls(Operation::Listen) == 1).await;
    sim.clock.advance(secs(5));
    let _queued = enqueue.await.unwrap().unwrap();
    assert_eq!(sim.faulty.calls(Operation::Acquire), 2, "the expired entry was sent again");
    assert_eq!(sim.waiting("job"), 1);
}

/// The first or second acquire request is lost, before or after it reaches the store. The waiter
/// gives up without knowing that it has an entry.
#[tokio::test]
async fn entry_whose_reply_was_lost_is_removed_with_its_waiter() {
    let lost = [
        Fault::LostReply,
        Fault::LostRequest,
        Fault::HoldReply,
        Fault::Fail(StoreErrorKind::Unavailable),
    ];
    for fault in lost {
        for request in 1..=2 {
            let what = format!("{fault:?} on request {request}");
            let sim = Simulation::connected().await;
            let other = sim.other();
            let guard = take(other.mutex("job").ttl(secs(3_600))).await;
            if request == 2 {
                sim.faulty.inject(Operation::Acquire, Fault::Pass);
            }
            // No further request gets a reply before the waiter gives up.
            for _ in 0..100 {
                sim.faulty.inject(Operation::Acquire, fault.clone());
            }
            let mutex = sim.mutex("job").wait(millis(700)).ttl(secs(3_600));
            let waiter = tokio::spawn(async move { mutex.lock().await.map(drop) });
            let at_the_store =
                request == 2 || !matches!(fault, Fault::LostRequest | Fault::Fail(_));
            if at_the_store {
                until(&what, || sim.waiting("job") == 1).await;
            }
            sim.advance_in_steps(millis(50), secs(5), &what, || waiter.is_finished()).await;
            let error = waiter.await.unwrap().unwrap_err();
            let kinds = [ErrorKind::WaitExpired, ErrorKind::Unknown, ErrorKind::Unavailable];
            assert!(kinds.contains(&error.kind()), "{what}: {error}");
            sim.faulty.resume();
            until(&what, || sim.waiting("job") == 0).await;
            // The keeper continues until no copy of the request can still arrive.
            sim.advance_in_steps(millis(50), secs(10), &what, || sim.keeper_counts() == (0, 0))
                .await;
            assert_eq!(guard.release().await, Released::Held, "{what}");
            assert!(!sim.is_held("job"), "{what}: the lock was handed to the abandoned entry");
            take(other.mutex("job")).await.release().await;
        }
    }
}

/// For five TTLs, another client keeps trying to acquire the lock while a third caller waits.
#[tokio::test]
async fn handed_off_lease_stays_exclusive() {
    const TTL: u64 = 9;
    let sim = Simulation::connected().await;
    let other = sim.other();
    let guard = take(other.mutex("job").ttl(secs(TTL))).await;
    let mutex = sim.mutex("job").ttl(secs(TTL));
    let waiter = tokio::spawn(async move { mutex.lock().await });
    until("the waiter subscribes", || sim.is_subscribed("job")).await;
    let requests = sim.faulty.calls(Operation::Acquire);
    guard.release().await;
    let held = waiter.await.unwrap().unwrap();
    assert_eq!(sim.faulty.calls(Operation::Acquire), requests, "the hand-off needed no request");
    let behind = tokio::spawn({
        let mutex = other.mutex("job").ttl(secs(TTL));
        async move { mutex.lock().await }
    });
    until("another waiter is queued", || sim.waiting("job") == 1).await;
    sim.clock.advance(millis(60));
    until("the claim is extended", || held.validity_left() > secs(TTL - 1)).await;
    let end = sim.clock.now().saturating_add(secs(5 * TTL));
    while sim.clock.now() < end {
        sim.clock.advance(millis(20));
        assert!(held.is_valid(), "{held:?}");
        let error = other.mutex("job").try_lock().await.expect_err("two holders");
        let holder = error.holder().expect("the lock is busy");
        assert_eq!(holder.fencing_token, held.fencing_token());
        // Pause the clock until the renewal is sent, so that the lease cannot run out first.
        until("the lease is renewed", || held.validity_left() > secs(2)).await;
    }
    assert!(!behind.is_finished());
    let renewals = sim.faulty.calls(Operation::Renew);
    assert!((5..=40).contains(&renewals), "{renewals} renewals");
    assert_eq!(held.release().await, Released::Held);
    behind.await.unwrap().unwrap().release().await;
}
