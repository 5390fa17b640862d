//! Tests that a holder learns of a lost lock before another client can acquire it.

use std::sync::Arc;

use fencelock::{
    Client, LeaseState, LossReason, Moment, Released, Renew, Store,
    store::{Fault, FaultyStore, StoreErrorKind, Verb},
};

use crate::support::{Simulation, SkewedStore, loss_log, millis, poll_once, secs, take, until};

#[tokio::test]
async fn loss_is_told_by_a_timer_while_the_store_is_silent() {
    let sim = Simulation::new();
    let guard = Arc::new(take(sim.mutex("job").ttl(secs(3))).await);
    sim.faulty.plan_for_all(Some(Fault::HoldRequest));
    let listener = Arc::clone(&guard);
    let told = tokio::spawn(async move { listener.lost().await });
    sim.clock.advance(guard.validity_left());
    assert_eq!(told.await.unwrap(), LossReason::Expired);
    assert!(sim.is_held("job"), "nobody else can have it yet");
}

#[tokio::test]
async fn after_a_pause_of_the_process_the_first_look_says_lost() {
    let sim = Simulation::new();
    let guard = take(sim.mutex("job").ttl(secs(3)).renewal(Renew::Manual)).await;
    let held = guard.validity_left();
    sim.clock.advance(secs(9));
    // No thread but this one needs to have run since.
    assert!(!guard.is_valid());
    assert_eq!(guard.validity_left(), std::time::Duration::ZERO);
    assert_eq!(guard.state(), LeaseState::Lost(LossReason::Expired));
    assert!(held < secs(3));
    assert_eq!(guard.release().await, Released::Expired);
}

#[tokio::test]
async fn validity_counts_from_the_sending_and_a_late_answer_is_not_taken() {
    let sim = Simulation::new();
    sim.faulty.plan(Verb::Acquire, Fault::HoldReply);
    let mutex = sim.mutex("job").ttl(secs(1));
    let attempt = tokio::spawn(async move { mutex.try_lock().await });
    until("it is granted at the store", || sim.is_held("job")).await;
    sim.clock.advance(millis(900));
    sim.faulty.let_go();
    let error = attempt.await.unwrap().unwrap_err();
    assert_eq!(error.kind(), fencelock::ErrorKind::TooLate, "{error}");
    until("it is given back", || !sim.is_held("job")).await;

    // With 100 ms more it is taken, for what is left.
    sim.faulty.plan(Verb::Acquire, Fault::HoldReply);
    let mutex = sim.mutex("job").ttl(secs(1)).renewal(Renew::Manual);
    let attempt = tokio::spawn(async move { mutex.try_lock().await });
    until("it is granted at the store", || sim.is_held("job")).await;
    sim.clock.advance(millis(800));
    sim.faulty.let_go();
    let guard = attempt.await.unwrap().unwrap().granted().unwrap();
    assert!(guard.validity_left() < millis(190), "{guard:?}");
    assert!(guard.validity_left() < sim.left("job"));
}

#[tokio::test]
async fn a_waiting_caller_tries_again_when_an_answer_came_too_late() {
    let sim = Simulation::new();
    sim.faulty.plan(Verb::Acquire, Fault::HoldReply);
    let mutex = sim.mutex("job").ttl(secs(1)).wait(secs(30));
    let waiter = tokio::spawn(async move { mutex.lock().await });
    until("it is granted at the store", || sim.is_held("job")).await;
    sim.clock.advance(millis(900));
    sim.faulty.let_go();
    sim.pass_until(secs(20), "it is granted in time", || waiter.is_finished()).await;
    assert!(waiter.await.unwrap().unwrap().is_valid());
}

#[tokio::test]
async fn a_step_of_the_stores_clock_past_the_rest_of_a_lease_is_a_loss() {
    let sim = Simulation::new();
    let skewed = SkewedStore::new(sim.memory.clone());
    let client = Client::with_store(Arc::new(skewed.clone()) as Arc<dyn Store>);
    let short = take(client.mutex("short").ttl(secs(10)).renewal(Renew::Manual)).await;
    let long = take(client.mutex("long").ttl(secs(100)).renewal(Renew::Manual)).await;
    let (before, left) = (long.deadline(), long.validity_left());
    sim.clock.advance(millis(10));
    skewed.step_forward(secs(31));
    // Any answer tells it.
    client.inspect("other").await.unwrap();
    assert_eq!(poll_once(short.lost()), Some(LossReason::ClockStep));
    assert!(long.is_valid());
    assert!(before.saturating_since(long.deadline()) > secs(30), "it ends that much earlier");
    assert!(long.validity_left() > left - secs(33));
}

#[tokio::test]
async fn a_reply_from_before_a_backward_step_does_not_shorten_leases() {
    let sim = Simulation::new();
    let skewed = SkewedStore::new(sim.memory.clone());
    let faulty = FaultyStore::new(skewed.clone());
    let client = Client::with_store(Arc::new(faulty.clone()) as Arc<dyn Store>);
    skewed.step_forward(secs(60));
    let guard = take(client.mutex("job").ttl(secs(30))).await;
    let deadline = guard.deadline();
    sim.clock.advance(millis(10));
    faulty.plan(Verb::Inspect, Fault::HoldReply);
    let mut delayed = Box::pin(client.inspect("other"));
    assert!(poll_once(delayed.as_mut()).is_none());
    sim.clock.advance(millis(10));
    skewed.step_back();
    client.inspect("other").await.unwrap();
    faulty.let_go();
    delayed.await.unwrap();
    assert_eq!((guard.state(), guard.deadline()), (LeaseState::Held, deadline));
}

/// Goal: a renewal that was carried out before a step of the store's clock, and is answered after
/// the step was noticed, does not count as if it had been carried out after it. Method: its answer
/// is held while another one tells the step.
#[tokio::test]
async fn a_renewal_from_before_a_step_of_the_clock_does_not_hide_it() {
    let sim = Simulation::new();
    let skewed = SkewedStore::new(sim.memory.clone());
    let faulty = FaultyStore::new(skewed.clone());
    let client = Client::with_store(Arc::new(faulty.clone()) as Arc<dyn Store>);
    let guard = take(client.mutex("job").ttl(secs(60))).await;
    faulty.plan(Verb::Renew, Fault::HoldReply);
    sim.clock.advance(secs(20));
    until("it is renewed at the store", || sim.left("job") == secs(60)).await;
    sim.clock.advance(millis(1));
    skewed.step_forward(secs(30));
    client.inspect("other").await.unwrap();
    // 40 s were left on the holder's clock, and 30 s of the store's are gone.
    let stepped = guard.validity_left();
    assert!(stepped < secs(10), "{stepped:?}");
    // All that comes later fails, so that only the held answer can lengthen it.
    faulty.plan_for_all(Some(Fault::Fail(StoreErrorKind::Unavailable)));
    let deadline = guard.deadline();
    faulty.let_go();
    assert!(guard.deadline_changed(deadline).await > deadline, "it counts for the rest");
    assert!(guard.validity_left() < secs(30), "{guard:?}");
    faulty.plan_for_all(None);
    sim.clock.advance(secs(10));
    until("it is renewed", || guard.validity_left() > secs(50)).await;
    assert_eq!(guard.release().await, Released::Held);
}

/// Goal: leaving a lock while its renewal is on its way is no loss. Method: the renewal reaches the
/// store when that knows another token already, and the answer to the exchange comes after that.
#[tokio::test]
async fn a_renewal_that_finds_the_token_exchanged_is_no_loss() {
    loss_log::install();
    let sim = Simulation::new();
    let skewed = SkewedStore::new(sim.memory.clone()).with_binding();
    let near = FaultyStore::new(skewed.clone());
    let far = FaultyStore::new(near.clone());
    let client = Client::with_store(Arc::new(far.clone()) as Arc<dyn Store>);
    let guard = take(client.mutex("loss:left").ttl(secs(60))).await;
    near.plan(Verb::Renew, Fault::HoldRequest);
    far.plan(Verb::ExchangeToken, Fault::HoldReply);
    sim.clock.advance(secs(20));
    until("the renewal is sent", || near.calls(Verb::Renew) == 1).await;
    let leak = tokio::spawn(guard.leak());
    until("the token is exchanged", || sim.left("loss:left") == secs(60)).await;
    near.let_go();
    until("the renewal was refused", || skewed.renewals().len() == 1).await;
    // So that its answer has been looked at.
    let probe = take(client.mutex("probe").ttl(secs(1))).await;
    let before = probe.deadline();
    sim.clock.advance(millis(334));
    until("another is renewed", || probe.deadline() > before).await;
    far.let_go();
    assert_eq!(leak.await.unwrap().unwrap().names().to_string(), "loss:left");
    assert!(sim.is_held("loss:left"));
    assert_eq!(loss_log::losses("loss:left"), 0);
}

#[tokio::test]
async fn the_end_of_a_lease_says_taken_to_its_waiters_and_listeners_once() {
    let sim = Simulation::new();
    let guard = take(sim.mutex("job").ttl(secs(9))).await;
    let deadline = guard.deadline();
    assert!(poll_once(guard.deadline_changed(deadline)).is_none());
    sim.delete("job");
    sim.taken_by_another("job");
    sim.clock.advance(secs(3));
    assert_eq!(guard.deadline_changed(deadline).await, Moment::START);
    for _ in 0..2 {
        assert_eq!(guard.lost().await, LossReason::Taken);
    }
    assert_eq!(guard.release().await, Released::Taken);
}

/// Goal: the holder is told what happened, as far as the store knows. Method: each way in which a lease
/// ends at the store before its time, seen by a renewal and by a call with the token.
#[tokio::test]
async fn the_reason_of_a_loss_is_what_the_store_knows() {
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
            // It is free again when the holder hears of it.
            take(other.mutex("job")).await.release().await;
        }
        sim.clock.advance(secs(3));
        assert_eq!(guard.lost().await, reason, "{ends}");
        let error = lease.renew(secs(9)).await.unwrap_err();
        assert_eq!(error.loss(), Some(reason), "{ends}");
        assert!(error.to_string().contains(words), "{ends}: {error}");
        let released = if ends == "taken" { Released::Taken } else { Released::Expired };
        assert_eq!(guard.release().await, released, "{ends}");
    }
}

#[tokio::test]
async fn what_is_left_of_a_lost_set_is_given_back() {
    let sim = Simulation::new();
    let guard = take(sim.client.mutexes(["a", "b", "c"]).ttl(secs(9))).await;
    sim.delete("b");
    sim.clock.advance(secs(3));
    assert_eq!(guard.lost().await, LossReason::Disappeared);
    until("the rest is free", || !sim.is_held("a") && !sim.is_held("c")).await;
}

#[tokio::test]
async fn closing_the_client_ends_all_leases_and_gives_them_back() {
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
