//! Tests winning and giving up leadership.

use fencelock::{
    Election, ErrorKind, Released,
    admin::Inspection,
    election::{Leadership, Leading, Observation},
    store::StoreErrorKind,
    testing::Fault,
};

use crate::support::{Simulation, poll_once, secs, until};

#[test]
fn types_and_futures_are_send() {
    fn send_sync<T: Send + Sync>() {}
    fn send<T: Send>(_: T) {}
    send_sync::<Election>();
    send_sync::<Leadership>();
    send_sync::<Leading>();
    fn futures(election: &Election, mut observation: Observation, leadership: Leadership) {
        send(election.campaign("info"));
        send(election.lead("info", |leading| async move {
            leading.lost().await;
            std::ops::ControlFlow::Break(())
        }));
        send(observation.next());
        send(leadership.resign());
        send(observation);
    }
    let _compiled = futures;
}

#[tokio::test]
async fn candidates_lead_in_arrival_order() {
    let sim = Simulation::connected().await;
    let election = sim.client.election("job");
    let first = election.campaign("a").await.unwrap();
    let mut waiting = Vec::new();
    for (position, info) in ["b", "c", "d"].into_iter().enumerate() {
        // Each candidate has its own entry in the store's queue, even within one client.
        let election = election.clone();
        waiting.push(tokio::spawn(async move { election.campaign(info).await.unwrap() }));
        until("the waiter is queued", || sim.waiting("job") as usize == position + 1).await;
    }
    let mut term = first.term().expect("the store issues fencing tokens");
    assert_eq!((first.info(), first.is_leader()), ("a", true));
    let mut leadership = first;
    for (task, info) in waiting.into_iter().zip(["b", "c", "d"]) {
        assert_eq!(leadership.resign().await, Released::Held);
        leadership = task.await.unwrap();
        assert_eq!(leadership.info(), info);
        assert!(leadership.term().unwrap() > term, "terms increase");
        term = leadership.term().unwrap();
        let Inspection::Held(holder) = sim.client.inspect("job").await.unwrap() else {
            panic!("expected a leader");
        };
        assert_eq!(holder.metadata[Election::INFO_KEY], info);
        assert_eq!(holder.fencing_token, Some(term));
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn leader_that_cannot_renew_stops_before_the_next_is_elected_needs_extended() {
    let sim = Simulation::connected().await;
    let leader = sim.client.election("job").ttl(secs(9)).campaign("a").await.unwrap();
    let other = sim.other().election("job");
    let next = tokio::spawn(async move { other.campaign("b").await.unwrap() });
    until("the waiter is queued", || sim.waiting("job") == 1).await;
    sim.faulty.inject_all(Some(Fault::Fail(StoreErrorKind::Unavailable)));
    sim.advance_until(secs(12), "the next leader is elected", || {
        assert!(!(next.is_finished() && leader.is_leader()), "two candidates are leading");
        next.is_finished()
    })
    .await;
    let next = next.await.unwrap();
    assert!(!leader.is_leader() && next.is_leader());
    assert_eq!(leader.validity_left(), secs(0));
    assert!(poll_once(leader.lost()).is_some());
    assert!(next.term() > leader.term());
}

#[tokio::test]
async fn dropped_campaign_leaves_no_entry_or_term() {
    let sim = Simulation::connected().await;
    let leader = sim.client.election("job").campaign("a").await.unwrap();
    let election = sim.client.election("job");
    let waiting = tokio::spawn(async move { drop(election.campaign("b").await) });
    until("the waiter is queued", || sim.waiting("job") == 1).await;
    waiting.abort();
    until("the queue entry is removed", || sim.waiting("job") == 0).await;
    drop(leader);
    until("there is no leader", || !sim.is_held("job")).await;
}

#[tokio::test]
async fn expired_campaign_names_the_leader() {
    let sim = Simulation::connected().await;
    let _leader = sim.client.election("job").ttl(secs(60)).label("the first").campaign("a").await;
    let election = sim.client.election("job").wait(secs(3));
    let waiting = tokio::spawn(async move { election.campaign("b").await });
    until("the waiter is queued", || sim.waiting("job") == 1).await;
    sim.advance_until(secs(4), "the wait ends", || waiting.is_finished()).await;
    let error = waiting.await.unwrap().unwrap_err();
    assert!(error.is_wait_expired(), "{error}");
    assert_eq!(error.holder().and_then(|holder| holder.label.as_deref()), Some("the first"));
}

#[tokio::test]
async fn oversized_info_and_invalid_name_are_rejected() {
    let sim = Simulation::connected().await;
    let election = sim.client.election("job");
    assert!(election.campaign("x".repeat(1_024)).await.unwrap_err().is_config());
    assert!(sim.client.election("").campaign("a").await.unwrap_err().is_config());
    // Empty info publishes no metadata.
    let leader = election.campaign("").await.unwrap();
    let Inspection::Held(holder) = sim.client.inspect("job").await.unwrap() else {
        panic!("expected a leader");
    };
    assert!(holder.metadata.is_empty(), "{holder:?}");
    assert_eq!(leader.resign().await, Released::Held);
}

#[tokio::test]
async fn election_and_mutex_of_one_name_exclude_each_other() {
    let sim = Simulation::connected().await;
    let leader = sim.client.election("job").campaign("a").await.unwrap();
    let error = sim.client.mutex("job").try_lock().await.unwrap_err();
    assert!(error.is_busy(), "{error}");
    assert_eq!(leader.resign().await, Released::Held);
    let _guard = sim.client.mutex("job").try_lock().await.expect("the lock is free");
    let error = sim.client.election("job").wait(secs(0)).campaign("a").await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::WaitExpired);
}

#[tokio::test]
async fn revoked_leader_is_notified_and_keeps_leading() {
    let sim = Simulation::connected().await;
    let leader = sim.client.election("job").campaign("a").await.unwrap();
    assert!(poll_once(leader.revoked()).is_none());
    sim.other().revoke("job").await.unwrap();
    leader.revoked().await;
    assert!(leader.is_leader(), "revocation does not end the term");
}
