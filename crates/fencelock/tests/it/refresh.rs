//! `refresh` and re-takes when requests fail or are delayed or reordered.

use fencelock::{
    config::Renew,
    store::StoreErrorKind,
    testing::{Fault, Operation},
};

use crate::support::{Simulation, millis, poll_once, secs, take, until};

#[tokio::test]
async fn late_renewal_reply_does_not_undo_a_shorter_ttl() {
    let sim = Simulation::connected().await;
    let guard = take(sim.mutex("k").ttl(secs(600)).renewal(Renew::Manual)).await;
    sim.faulty.inject(Operation::Renew, Fault::HoldReply);
    let mut renewal = Box::pin(guard.renew(secs(900)));
    while sim.ttl_left("k") < secs(900) {
        assert!(poll_once(&mut renewal).is_none());
    }
    sim.clock.advance(millis(1));
    guard.refresh(secs(10)).await.unwrap();
    sim.faulty.resume();
    renewal.await.unwrap();
    assert_eq!(sim.ttl_left("k"), secs(10));
    assert!(guard.validity_left() < secs(10), "{guard:?}");
}

#[tokio::test]
async fn unconfirmed_refresh_caps_later_renewals() {
    let sim = Simulation::connected().await;
    let guard = take(sim.mutex("k").ttl(secs(600)).renewal(Renew::Manual)).await;
    sim.faulty.inject(Operation::Shorten, Fault::LostRequest);
    let mut refresh = Box::pin(guard.refresh(secs(10)));
    while sim.faulty.calls(Operation::Shorten) == 0 {
        assert!(poll_once(&mut refresh).is_none());
    }
    drop(refresh);
    guard.renew(secs(600)).await.unwrap();
    assert!(guard.validity_left() < secs(10), "{guard:?}");
}

#[tokio::test]
async fn keeper_renews_with_the_refreshed_ttl() {
    let sim = Simulation::connected().await;
    let guard = take(sim.mutex("k").ttl(secs(600))).await;
    guard.refresh(secs(9)).await.unwrap();
    sim.clock.advance(secs(4));
    until("the keeper renews", || guard.validity_left() > secs(8)).await;
    assert_eq!(sim.ttl_left("k"), secs(9));
}

#[tokio::test]
async fn delayed_retake_does_not_displace_a_later_one() {
    let sim = Simulation::connected().await;
    let worker = sim.mutex("k").chosen_token("w".parse().unwrap());
    let _predecessor = take(worker.clone()).await;
    sim.faulty.inject(Operation::Acquire, Fault::HoldRequest);
    let mut delayed = Box::pin(worker.try_lock());
    while sim.faulty.calls(Operation::Acquire) < 2 {
        assert!(poll_once(&mut delayed).is_none());
    }
    let later = take(worker.clone()).await;
    sim.faulty.resume();
    assert!(delayed.await.unwrap_err().is_busy());
    assert!(later.is_owned().await.unwrap());
}

/// Fails the next request of `verb` with an unknown outcome, and returns the message of `call`.
async fn unanswered<T: std::fmt::Debug>(
    sim: &Simulation,
    verb: Operation,
    call: impl Future<Output = Result<T, fencelock::Error>>,
) -> String {
    let before = sim.faulty.calls(verb);
    sim.faulty.inject(verb, Fault::HoldRequest);
    let mut call = Box::pin(call);
    while sim.faulty.calls(verb) == before {
        assert!(poll_once(&mut call).is_none());
    }
    // The timeout varies, and a caller that oversleeps it gets another attempt, so take small steps.
    let error = loop {
        sim.clock.advance(millis(100));
        if let Some(result) = poll_once(&mut call) {
            break result.unwrap_err();
        }
    };
    assert!(error.is_unknown() && !error.to_string().contains("being released"), "{error}");
    error.to_string()
}

#[tokio::test]
async fn guard_errors_describe_the_remaining_validity() {
    let sim = Simulation::connected().await;
    let guard = take(sim.mutex("k").ttl(secs(600)).renewal(Renew::Manual)).await;
    let deadline = guard.deadline();
    sim.faulty.inject(Operation::Renew, Fault::Fail(StoreErrorKind::Unavailable));
    for message in [
        guard.renew(secs(900)).await.unwrap_err().to_string(),
        unanswered(&sim, Operation::Renew, guard.renew(secs(900))).await,
        unanswered(&sim, Operation::Renew, guard.refresh(secs(10))).await,
        unanswered(&sim, Operation::Inspect, guard.ttl()).await,
    ] {
        assert!(message.ends_with("stays valid until its current deadline"), "{message}");
    }
    assert_eq!(guard.deadline(), deadline);
    let message = unanswered(&sim, Operation::Shorten, guard.refresh(secs(10))).await;
    assert!(message.contains("valid for at most the new ttl"), "{message}");
    assert!(guard.is_valid() && guard.validity_left() < secs(10) && sim.ttl_left("k") > secs(10));
}

#[tokio::test]
async fn errors_without_a_guard_do_not_announce_a_release() {
    let sim = Simulation::connected().await;
    let ticket = take(sim.mutex("k").ttl(secs(600))).await.leak().await.unwrap();
    let lease = sim.client.ticket_lease(&ticket);
    sim.faulty.inject(Operation::Renew, Fault::Fail(StoreErrorKind::Denied));
    let message = lease.renew(secs(900)).await.unwrap_err().to_string();
    assert!(message.contains("previous expiry"), "{message}");
    let message = unanswered(&sim, Operation::Shorten, lease.refresh(secs(60))).await;
    assert!(message.contains("may not have been shortened"), "{message}");
    unanswered(&sim, Operation::Inspect, lease.ttl()).await;
    unanswered(&sim, Operation::Inspect, sim.client.inspect("k")).await;
    unanswered(&sim, Operation::Revoke, sim.client.revoke("k")).await;
    assert!(sim.is_held("k"));
}
