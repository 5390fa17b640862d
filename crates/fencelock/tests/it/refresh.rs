//! `refresh` and re-takes when requests fail or are delayed or reordered.

use fencelock::{
    Renew,
    store::{Fault, StoreErrorKind, Verb},
};

use crate::support::world::{World, millis, now, secs, take, until};

#[tokio::test]
async fn a_late_renewal_reply_does_not_undo_a_shorter_ttl() {
    let world = World::reached().await;
    let guard = take(world.mutex("k").ttl(secs(600)).renewal(Renew::Manual)).await;
    world.faulty.plan(Verb::Renew, Fault::HoldReply);
    let mut renewal = Box::pin(guard.renew(secs(900)));
    while world.left("k") < secs(900) {
        assert!(now(&mut renewal).is_none());
    }
    world.clock.advance(millis(1));
    guard.refresh(secs(10)).await.unwrap();
    world.faulty.let_go();
    renewal.await.unwrap();
    assert_eq!(world.left("k"), secs(10));
    assert!(guard.validity_left() < secs(10), "{guard:?}");
}

#[tokio::test]
async fn an_unconfirmed_refresh_caps_later_renewals() {
    let world = World::reached().await;
    let guard = take(world.mutex("k").ttl(secs(600)).renewal(Renew::Manual)).await;
    world.faulty.plan(Verb::Shorten, Fault::LostRequest);
    let mut refresh = Box::pin(guard.refresh(secs(10)));
    while world.faulty.calls(Verb::Shorten) == 0 {
        assert!(now(&mut refresh).is_none());
    }
    drop(refresh);
    guard.renew(secs(600)).await.unwrap();
    assert!(guard.validity_left() < secs(10), "{guard:?}");
}

#[tokio::test]
async fn the_keeper_renews_with_the_refreshed_ttl() {
    let world = World::reached().await;
    let guard = take(world.mutex("k").ttl(secs(600))).await;
    guard.refresh(secs(9)).await.unwrap();
    world.clock.advance(secs(4));
    until("the keeper renews", || guard.validity_left() > secs(8)).await;
    assert_eq!(world.left("k"), secs(9));
}

#[tokio::test]
async fn a_delayed_retake_does_not_displace_a_later_one() {
    let world = World::reached().await;
    let worker = world.mutex("k").chosen_token("w".parse().unwrap());
    let _predecessor = take(worker.clone()).await;
    world.faulty.plan(Verb::Acquire, Fault::HoldRequest);
    let mut delayed = Box::pin(worker.try_lock());
    while world.faulty.calls(Verb::Acquire) < 2 {
        assert!(now(&mut delayed).is_none());
    }
    let later = take(worker.clone()).await;
    world.faulty.let_go();
    assert!(delayed.await.unwrap().granted().is_none());
    assert!(later.is_owned().await.unwrap());
}

/// Fails the next request of `verb` with an unknown outcome, and returns the message of `call`.
async fn unanswered<T: std::fmt::Debug>(
    world: &World,
    verb: Verb,
    call: impl Future<Output = Result<T, fencelock::Error>>,
) -> String {
    let before = world.faulty.calls(verb);
    world.faulty.plan(verb, Fault::HoldRequest);
    let mut call = Box::pin(call);
    while world.faulty.calls(verb) == before {
        assert!(now(&mut call).is_none());
    }
    world.clock.advance(secs(1));
    let error = call.await.unwrap_err();
    assert!(error.is_unknown() && !error.to_string().contains("being released"), "{error}");
    error.to_string()
}

#[tokio::test]
async fn guard_errors_describe_the_remaining_validity() {
    let world = World::reached().await;
    let guard = take(world.mutex("k").ttl(secs(600)).renewal(Renew::Manual)).await;
    let deadline = guard.deadline();
    world.faulty.plan(Verb::Renew, Fault::Fail(StoreErrorKind::Unavailable));
    for message in [
        guard.renew(secs(900)).await.unwrap_err().to_string(),
        unanswered(&world, Verb::Renew, guard.renew(secs(900))).await,
        unanswered(&world, Verb::Renew, guard.refresh(secs(10))).await,
        unanswered(&world, Verb::Inspect, guard.ttl()).await,
    ] {
        assert!(message.ends_with("stays valid until its current deadline"), "{message}");
    }
    assert_eq!(guard.deadline(), deadline);
    let message = unanswered(&world, Verb::Shorten, guard.refresh(secs(10))).await;
    assert!(message.contains("valid for at most the new ttl"), "{message}");
    assert!(guard.is_valid() && guard.validity_left() < secs(10) && world.left("k") > secs(10));
}

#[tokio::test]
async fn errors_without_a_guard_do_not_announce_a_release() {
    let world = World::reached().await;
    let ticket = take(world.mutex("k").ttl(secs(600))).await.leak().await.unwrap();
    let lease = world.client.ticket_lease(&ticket);
    world.faulty.plan(Verb::Renew, Fault::Fail(StoreErrorKind::Denied));
    let message = lease.renew(secs(900)).await.unwrap_err().to_string();
    assert!(message.contains("previous expiry"), "{message}");
    let message = unanswered(&world, Verb::Shorten, lease.refresh(secs(60))).await;
    assert!(message.contains("may not have been shortened"), "{message}");
    unanswered(&world, Verb::Inspect, lease.ttl()).await;
    unanswered(&world, Verb::Inspect, world.client.inspect("k")).await;
    unanswered(&world, Verb::Revoke, world.client.revoke("k")).await;
    assert!(world.is_held("k"));
}
