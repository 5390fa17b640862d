//! Tests querying and observing the current leader.

use std::{future::poll_fn, pin::Pin};

use fencelock::{
    ErrorKind,
    admin::Inspection,
    election::{Observation, Observed},
    store::{
        StoreErrorKind,
        core::{ForeignKind, Moment},
    },
    testing::{Fault, Operation},
};
use tokio::task::JoinHandle;

use crate::support::{Simulation, millis, name, secs};

/// Advances the clock until the next item arrives, and returns it with the observation.
async fn next(sim: &Simulation, observation: Observation) -> (Observation, Item) {
    let task: JoinHandle<(Observation, Item)> = tokio::spawn(async move {
        let mut observation = observation;
        let item = observation.next().await;
        (observation, item)
    });
    sim.advance_until(secs(15), "an item arrives", || task.is_finished()).await;
    task.await.unwrap()
}

type Item = Option<Result<Observed, fencelock::Error>>;

fn info(item: &Item) -> &str {
    match item {
        Some(Ok(Observed::Leader(leader))) => &leader.info,
        Some(Ok(Observed::Vacant)) => "vacant",
        other => panic!("expected a leader or a vacancy: {other:?}"),
    }
}

fn failure(item: &Item) -> ErrorKind {
    match item {
        Some(Err(error)) => error.kind(),
        other => panic!("expected an error: {other:?}"),
    }
}

#[tokio::test]
async fn observer_sees_each_leader_and_vacancy() {
    let sim = Simulation::connected().await;
    let election = sim.client.election("job").label("machine 7").metadata("zone", "b");
    let observation = sim.other().election("job").observe();
    let (observation, item) = next(&sim, observation).await;
    assert_eq!(info(&item), "vacant");
    let mut observation = observation;
    for candidate in ["a", "b", "c"] {
        let leadership = election.campaign(candidate).await.unwrap();
        let (back, item) = next(&sim, observation).await;
        let Some(Ok(Observed::Leader(leader))) = item else {
            panic!("expected a leader: {item:?}")
        };
        assert_eq!(leader.info, candidate);
        assert_eq!(leader.term, leadership.term());
        assert_eq!(leader.since, leader.holder.since);
        assert_eq!(leader.holder.label.as_deref(), Some("machine 7"));
        assert_eq!(leader.holder.metadata["zone"], "b");
        leadership.resign().await;
        let (back, item) = next(&sim, back).await;
        assert_eq!(info(&item), "vacant");
        observation = back;
    }
}

#[tokio::test]
async fn shared_holders_are_not_leaders() {
    let sim = Simulation::connected().await;
    let other = sim.other();
    let reader = other.rwlock("job").read().await.unwrap();
    let (_, item) = next(&sim, sim.client.election("job").observe()).await;
    assert_eq!(info(&item), "vacant");
    let Inspection::Held(holder) = sim.client.inspect("job").await.unwrap() else {
        panic!("expected a reader")
    };
    assert_eq!(holder.fencing_token, None);
    assert_eq!(holder.number, reader.shared_token().map(|token| token.as_u64()));
    drop(reader);
    let owned = other.reentrant("mine", "me").lock().await.unwrap();
    let Inspection::Held(holder) = sim.client.inspect("mine").await.unwrap() else {
        panic!("expected a re-entrant holder")
    };
    assert_eq!(holder.fencing_token, owned.fencing_token());
    assert_eq!(holder.number, owned.fencing_token().map(|token| token.as_u64()));
}

#[tokio::test]
#[ignore = "slow"]
async fn unchanged_leader_is_reported_once_and_polled_each_second_needs_extended() {
    let sim = Simulation::connected().await;
    let election = sim.client.election("job").ttl(secs(3_600));
    let leadership = election.campaign("a").await.unwrap();
    let (mut observation, item) = next(&sim, election.observe()).await;
    assert_eq!(info(&item), "a");
    // A renewal is not a change.
    leadership.guard().renew(secs(7_200)).await.unwrap();
    let before = sim.faulty.calls(Operation::Inspect);
    let task = tokio::spawn(async move { observation.next().await });
    let end = sim.clock.now().saturating_add(secs(60));
    let renewed = || {
        assert!(!task.is_finished(), "an unchanged leader is not reported again");
        sim.clock.now() >= end
    };
    sim.advance_in_steps(millis(250), secs(61), "a minute passes", renewed).await;
    let polls = sim.faulty.calls(Operation::Inspect) - before;
    // The interval is one second less up to an eighth, rounded to the clock's steps.
    assert!((50..=70).contains(&polls), "{polls} polls in a minute");
    task.abort();
}

#[tokio::test]
async fn unpolled_observer_sends_nothing_and_skips_to_the_current_leader() {
    let sim = Simulation::connected().await;
    let election = sim.client.election("job");
    let (observation, item) = next(&sim, election.observe()).await;
    assert_eq!(info(&item), "vacant");
    let polls = sim.faulty.calls(Operation::Inspect);
    for candidate in ["a", "b"] {
        let leadership = election.campaign(candidate).await.unwrap();
        sim.clock.advance(secs(5));
        leadership.resign().await;
    }
    let _leadership = election.campaign("c").await.unwrap();
    assert_eq!(sim.faulty.calls(Operation::Inspect), polls);
    let (_, item) = next(&sim, observation).await;
    assert_eq!(info(&item), "c");
}

#[tokio::test]
async fn expiry_of_the_leader_is_seen_before_the_next_poll() {
    let sim = Simulation::connected().await;
    let leadership = sim.client.election("job").ttl(secs(5)).campaign("a").await.unwrap();
    let observer = sim.other();
    let (observation, item) =
        next(&sim, observer.election("job").observe().poll_interval(secs(3_600))).await;
    assert_eq!(info(&item), "a");
    sim.faulty.inject_all(Some(Fault::Fail(StoreErrorKind::Unavailable)));
    // The next regular poll is an hour away.
    let (_, item) = next(&sim, observation).await;
    assert_eq!(info(&item), "vacant");
    assert!(!leadership.is_leader());
}

#[tokio::test]
#[ignore = "slow"]
async fn outage_and_recovery_are_each_reported_once_needs_extended() {
    let sim = Simulation::connected().await;
    let leadership = sim.other().election("job").ttl(secs(600)).campaign("a").await.unwrap();
    let (observation, item) = next(&sim, sim.client.election("job").observe()).await;
    assert_eq!(info(&item), "a");
    sim.faulty.inject_all(Some(Fault::Fail(StoreErrorKind::Unavailable)));
    let (mut observation, item) = next(&sim, observation).await;
    assert_eq!(failure(&item), ErrorKind::Unavailable);
    let before = sim.faulty.calls(Operation::Inspect);
    let task = tokio::spawn(async move {
        let item = observation.next().await;
        (observation, item)
    });
    let end = sim.clock.now().saturating_add(secs(60));
    let quiet = || {
        assert!(!task.is_finished(), "an outage is reported only once");
        sim.clock.now() >= end
    };
    sim.advance_in_steps(millis(250), secs(61), "a minute passes", quiet).await;
    let polls = sim.faulty.calls(Operation::Inspect) - before;
    assert!((4..=12).contains(&polls), "{polls} polls in a minute of outage");
    sim.faulty.inject_all(None);
    sim.advance_until(secs(15), "the recovery is reported", || task.is_finished()).await;
    let (observation, item) = task.await.unwrap();
    assert_eq!(info(&item), "a", "the state is reported again although it is unchanged");
    leadership.resign().await;
    let (_, item) = next(&sim, observation).await;
    assert_eq!(info(&item), "vacant");
}

#[tokio::test]
async fn foreign_value_is_reported_without_ending_the_stream() {
    let sim = Simulation::connected().await;
    sim.memory.with_table(|table| table.insert_foreign(name("job"), ForeignKind::String));
    let (observation, item) = next(&sim, sim.client.election("job").observe()).await;
    assert_eq!(failure(&item), ErrorKind::ForeignValue);
    sim.delete("job");
    let (_, item) = next(&sim, observation).await;
    assert_eq!(info(&item), "vacant");
}

#[tokio::test]
async fn permanent_error_ends_the_stream() {
    let sim = Simulation::connected().await;
    let mut wrong = sim.client.election("").observe();
    assert_eq!(failure(&wrong.next().await), ErrorKind::Config);
    assert!(wrong.next().await.is_none() && wrong.next().await.is_none());
    let (observation, item) = next(&sim, sim.client.election("job").observe()).await;
    assert_eq!(info(&item), "vacant");
    sim.client.clone().close().await;
    let (mut observation, item) = next(&sim, observation).await;
    assert_eq!(failure(&item), ErrorKind::Closed);
    assert!(observation.next().await.is_none());
}

#[tokio::test]
async fn dropped_next_call_keeps_its_request() {
    use futures_core::Stream;

    let sim = Simulation::connected().await;
    let mut observation = sim.client.election("job").observe().poll_interval(millis(1));
    sim.faulty.inject(Operation::Inspect, Fault::HoldReply);
    {
        let mut first = std::pin::pin!(observation.next());
        tokio::select! {
            biased;
            _ = &mut first => panic!("the reply is held back"),
            () = tokio::task::yield_now() => {}
        }
    }
    let polls = sim.faulty.calls(Operation::Inspect);
    assert_eq!(polls, 1);
    sim.faulty.resume();
    let item = poll_fn(|cx| Pin::new(&mut observation).poll_next(cx)).await;
    assert_eq!(info(&item), "vacant");
    assert_eq!(sim.faulty.calls(Operation::Inspect), polls, "the pending request was reused");
    assert!(sim.clock.now() > Moment::START);
}
