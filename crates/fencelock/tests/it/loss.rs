//! Tests that a holder learns of a lost lock before another client can acquire it.

use std::sync::Arc;

use fencelock::{
    Client, ErrorKind, LossReason, Released,
    config::Renew,
    store::{Store, StoreErrorKind},
    sync::{LeaseState, Moment},
    testing::{Fault, FaultyStore, Operation},
};

use crate::support::{
    Simulation, SkewedStore, loss_log, millis, poll_once, secs, started, take, until,
};

#[tokio::test]
async fn expiry_is_reported_while_the_store_is_silent() {
    let sim = Simulation::new();
    let guard = Arc::new(take(sim.mutex("job").ttl(secs(3))).await);
    sim.faulty.inject_all(Some(Fault::HoldRequest));
    let listener = Arc::clone(&guard);
    let notified = tokio::spawn(async move { listener.lost().await });
    sim.clock.advance(guard.validity_left());
    assert_eq!(notified.await.unwrap(), LossReason::Expired);
    assert!(sim.is_held("job"), "the lock is still held in the store");
}

#[tokio::test]
async fn first_check_after_a_pause_reports_the_loss() {
    let sim = Simulation::new();
    let guard = take(sim.mutex("job").ttl(secs(3)).renewal(Renew::Manual)).await;
    let held = guard.validity_left();
    sim.clock.advance(secs(9));
    // This must hold even if the keeper has not run since.
    assert!(!guard.is_valid());
    assert_eq!(guard.validity_left(), std::time::Duration::ZERO);
    assert_eq!(guard.state(), LeaseState::Lost(LossReason::Expired));
    assert!(held < secs(3));
    assert_eq!(guard.release().await, Released::Expired);
}

#[tokio::test]
async fn validity_starts_at_the_request_and_a_late_grant_is_rejected() {
    let sim = Simulation::new();
    sim.faulty.inject(Operation::Acquire, Fault::HoldReply);
    let mutex = sim.mutex("job").ttl(secs(1));
    let attempt = tokio::spawn(async move { mutex.try_lock().await });
    until("the store grants the lock", || sim.is_held("job")).await;
    sim.clock.advance(millis(900));
    sim.faulty.resume();
    let error = attempt.await.unwrap().unwrap_err();
    assert_eq!(error.kind(), ErrorKind::TooLate, "{error}");
    until("the lock is released", || !sim.is_held("job")).await;

    // A reply that arrives 100 ms earlier is accepted, with the validity that remains.
    sim.faulty.inject(Operation::Acquire, Fault::HoldReply);
    let mutex = sim.mutex("job").ttl(secs(1)).renewal(Renew::Manual);
    let attempt = tokio::spawn(async move { mutex.try_lock().await });
    until("the store grants the lock", || sim.is_held("job")).await;
    sim.clock.advance(millis(800));
    sim.faulty.resume();
    let guard = attempt.await.unwrap().unwrap();
    assert!(guard.validity_left() < millis(190), "{guard:?}");
    assert!(guard.validity_left() < sim.ttl_left("job"));
}

#[tokio::test]
async fn waiter_retries_after_a_late_grant() {
    let sim = Simulation::new();
    sim.faulty.inject(Operation::Acquire, Fault::HoldReply);
    let mutex = sim.mutex("job").ttl(secs(1)).wait(secs(30));
    let waiter = tokio::spawn(async move { mutex.lock().await });
    until("the store grants the lock", || sim.is_held("job")).await;
    sim.clock.advance(millis(900));
    sim.faulty.resume();
    sim.advance_until(secs(20), "a grant arrives in time", || waiter.is_finished()).await;
    assert!(waiter.await.unwrap().unwrap().is_valid());
}

#[tokio::test]
async fn forward_clock_step_shortens_or_ends_leases() {
    let sim = Simulation::new();
    let skewed = SkewedStore::new(sim.memory.clone());
    let client = Client::with_store(Arc::new(skewed.clone()) as Arc<dyn Store>);
    let short = take(client.mutex("short").ttl(secs(10)).renewal(Renew::Manual)).await;
    let long = take(client.mutex("long").ttl(secs(100)).renewal(Renew::Manual)).await;
    let (before, left) = (long.deadline(), long.validity_left());
    sim.clock.advance(millis(10));
    skewed.step_forward(secs(31));
    // Any reply reveals the step.
    client.inspect("other").await.unwrap();
    assert_eq!(poll_once(short.lost()), Some(LossReason::ClockStep));
    assert!(long.is_valid());
    assert!(before.saturating_since(long.deadline()) > secs(30), "the step shortens the lease");
    assert!(long.validity_left() > left - secs(33));
}

#[tokio::test]
async fn grant_that_a_clock_step_has_ended_returns_no_guard() {
    let sim = Simulation::new();
    let skewed = SkewedStore::new(sim.memory.clone());
    let faulty = FaultyStore::new(skewed.clone());
    let client = Client::with_store(Arc::new(faulty.clone()));
    client.connect_now().await.unwrap();
    faulty.inject(Operation::Acquire, Fault::HoldReply);
    let mutex = client.mutex("job").ttl(secs(10));
    let attempt = started(mutex.try_lock()).await;
    sim.clock.advance(millis(10));
    skewed.step_forward(secs(31));
    client.inspect("other").await.unwrap();
    faulty.resume();
    assert_eq!(attempt.await.unwrap_err().kind(), ErrorKind::TooLate);
}

#[tokio::test]
async fn reply_from_before_a_backward_step_does_not_shorten_leases() {
    let sim = Simulation::new();
    let skewed = SkewedStore::new(sim.memory.clone());
    let faulty = FaultyStore::new(skewed.clone());
    let client = Client::with_store(Arc::new(faulty.clone()) as Arc<dyn Store>);
    skewed.step_forward(secs(60));
    let guard = take(client.mutex("job").ttl(secs(30))).await;
    let deadline = guard.deadline();
    sim.clock.advance(millis(10));
    faulty.inject(Operation::Inspect, Fault::HoldReply);
    let mut delayed = Box::pin(client.inspect("other"));
    assert!(poll_once(delayed.as_mut()).is_none());
    sim.clock.advance(millis(10));
    skewed.step_back();
    client.inspect("other").await.unwrap();
    faulty.resume();
    delayed.await.unwrap();
    assert_eq!((guard.state(), guard.deadline()), (LeaseState::Held, deadline));
}

/// The store executes a renewal before its clock steps, but the reply arrives after another reply
/// has revealed the step. The step must be deducted from that renewal too.
#[tokio::test]
async fn delayed_renewal_reply_does_not_hide_a_clock_step() {
    let sim = Simulation::new();
    let skewed = SkewedStore::new(sim.memory.clone());
    let faulty = FaultyStore::new(skewed.clone());
    let client = Client::with_store(Arc::new(faulty.clone()) as Arc<dyn Store>);
    let guard = take(client.mutex("job").ttl(secs(60))).await;
    faulty.inject(Operation::Renew, Fault::HoldReply);
    sim.clock.advance(secs(20));
    until("the store executes the renewal", || sim.ttl_left("job") == secs(60)).await;
    sim.clock.advance(millis(1));
    skewed.step_forward(secs(30));
    client.inspect("other").await.unwrap();
    // The holder had 40 s left, and the step has used 30 s of them.
    let stepped = guard.validity_left();
    assert!(stepped < secs(10), "{stepped:?}");
    // Later renewals fail, so only the delayed reply can extend the lease.
    faulty.inject_all(Some(Fault::Fail(StoreErrorKind::Unavailable)));
    let deadline = guard.deadline();
    faulty.resume();
    assert!(
        guard.deadline_changed(deadline).await > deadline,
        "the delayed renewal still extends the lease"
    );
    assert!(guard.validity_left() < secs(30), "{guard:?}");
    faulty.inject_all(None);
    sim.clock.advance(secs(10));
    until("the lease is renewed", || guard.validity_left() > secs(50)).await;
    assert_eq!(guard.release().await, Released::Held);
}

/// A renewal reaches the store after `leak` has exchanged the token, and is rejected before the
/// reply to the exchange arrives.
#[tokio::test]
async fn renewal_that_races_a_token_exchange_is_not_a_loss() {
    loss_log::install();
    let sim = Simulation::new();
    let skewed = SkewedStore::new(sim.memory.clone()).with_binding();
    let near = FaultyStore::new(skewed.clone());
    let far = FaultyStore::new(near.clone());
    let client = Client::with_store(Arc::new(far.clone()) as Arc<dyn Store>);
    let guard = take(client.mutex("loss:left").ttl(secs(60))).await;
    near.inject(Operation::Renew, Fault::HoldRequest);
    far.inject(Operation::ExchangeToken, Fault::HoldReply);
    sim.clock.advance(secs(20));
    until("the renewal is sent", || near.calls(Operation::Renew) == 1).await;
    let leak = tokio::spawn(guard.leak());
    until("the token is exchanged", || sim.ttl_left("loss:left") == secs(60)).await;
    near.resume();
    until("the renewal is rejected", || skewed.renewals().len() == 1).await;
    // Renewing another lease shows that the keeper has processed the rejection.
    let probe = take(client.mutex("probe").ttl(secs(1))).await;
    let before = probe.deadline();
    sim.clock.advance(millis(334));
    until("the probe is renewed", || probe.deadline() > before).await;
    far.resume();
    assert_eq!(leak.await.unwrap().unwrap().names().to_string(), "loss:left");
    assert!(sim.is_held("loss:left"));
    assert_eq!(loss_log::losses("loss:left"), 0);
}

#[tokio::test]
async fn takeover_is_reported_consistently_by_every_method() {
    let sim = Simulation::new();
    let guard = take(sim.mutex("job").ttl(secs(9))).await;
    let deadline = guard.deadline();
    assert!(poll_once(guard.deadline_changed(deadline)).is_none());
    sim.delete("job");
    sim.hold_as_other("job");
    sim.clock.advance(secs(3));
    assert_eq!(guard.deadline_changed(deadline).await, Moment::START);
    for _ in 0..2 {
        assert_eq!(guard.lost().await, LossReason::Taken);
    }
    assert_eq!(guard.release().await, Released::Taken);
}

/// Ends a lease in the store in each possible way. The reason must be the same for a renewal by the
/// keeper and for one by token.
#[tokio::test]
async fn loss_reason_matches_what_happened_in_the_store() {
    for (ends, reason, words) in [
        ("released", LossReason::Released, "released with its own token"),
        ("forced", LossReason::ExpiredAtStore, "released by force"),
        ("deleted", LossReason::Disappeared, "deleted, evicted"),
        ("taken", LossReason::Taken, "another holder acquired the lock"),
    ] {
        let sim = Simulation::new();
        let guard = take(sim.mutex("job").ttl(secs(9))).await;
        let other = sim.other();
        let lease = other.lease(guard.names().clone(), guard.token());
        match ends {
            "released" => assert_eq!(lease.release().await.unwrap(), Released::Held),
            "deleted" => sim.delete("job"),
            _ => assert!(other.danger().force_release("job").await.unwrap().is_some()),
        }
        if ends == "taken" {
            // The lock is free again by the time the holder notices.
            take(other.mutex("job")).await.release().await;
        }
        sim.clock.advance(secs(3));
        assert_eq!(guard.lost().await, reason, "{ends}");
        let error = lease.renew(secs(9)).await.unwrap_err();
        assert_eq!(error.loss_reason(), Some(reason), "{ends}");
        assert!(error.to_string().contains(words), "{ends}: {error}");
        let released = if ends == "taken" { Released::Taken } else { Released::Expired };
        assert_eq!(guard.release().await, released, "{ends}");
    }
}

#[tokio::test]
async fn remaining_names_of_a_lost_set_are_released() {
    let sim = Simulation::new();
    let guard = take(sim.client.mutexes(["a", "b", "c"]).ttl(secs(9))).await;
    sim.delete("b");
    sim.clock.advance(secs(3));
    assert_eq!(guard.lost().await, LossReason::Disappeared);
    until("the remaining names are free", || !sim.is_held("a") && !sim.is_held("c")).await;
}

#[tokio::test]
async fn close_ends_and_releases_all_leases() {
    let sim = Simulation::new();
    let guard = take(sim.mutex("job")).await;
    let mutex = sim.mutex("other");
    sim.client.clone().close().await;
    assert_eq!(poll_once(guard.lost()), Some(LossReason::Closed));
    assert!(!guard.is_valid());
    assert!(!sim.is_held("job"));
    let error = mutex.lock().await.unwrap_err();
    assert!(error.is_closed(), "{error}");
    assert!(sim.client.inspect("job").await.unwrap_err().is_closed());
    assert_ne!(guard.release().await, Released::Held);
}
