//! Tests the graceful shutdown of `lead_until`, in the async and blocking APIs.

use std::{
    future::{pending, poll_fn, ready},
    ops::ControlFlow::{self, Break, Continue},
    sync::atomic::{AtomicBool, Ordering::SeqCst},
    task::Poll,
};

use fencelock::{blocking, election::Leading, testing::Operation};
use tokio::sync::oneshot;

use crate::support::{Simulation, poll_once, secs, take, until};

async fn forbidden(_: Leading) -> ControlFlow<()> {
    panic!("the work started after the shutdown")
}

#[tokio::test]
async fn earlier_shutdown_sends_no_request() {
    let sim = Simulation::new();
    let election = sim.client.election("job");
    assert_eq!(election.lead_until(ready(()), "", forbidden).await.unwrap(), None);
    let election = blocking::Client::new(sim.client.clone()).unwrap().election("job");
    assert_eq!(election.lead_until(|| true, "", |_| Break(())).unwrap(), None);
    assert_eq!(sim.faulty.calls(Operation::Acquire), 0);
}

#[tokio::test]
async fn standby_returns_and_leaves_the_queue() {
    let sim = Simulation::connected().await;
    let leader = take(sim.other().mutex("job")).await;
    let (stop, shutdown) = oneshot::channel();
    let election = sim.client.election("job");
    let standby = tokio::spawn(async move { election.lead_until(shutdown, "", forbidden).await });
    until("the standby is queued", || sim.waiting("job") == 1).await;
    stop.send(()).unwrap();
    assert_eq!(standby.await.unwrap().unwrap(), None);
    until("the queue is empty", || sim.waiting("job") == 0).await;
    assert!(leader.is_valid());
}

#[tokio::test]
async fn grant_that_arrives_with_the_shutdown_is_released_unused() {
    let sim = Simulation::connected().await;
    let shutdown = poll_fn(|_| if sim.is_held("job") { Poll::Ready(()) } else { Poll::Pending });
    let election = sim.client.election("job");
    assert_eq!(election.lead_until(shutdown, "", forbidden).await.unwrap(), None);
    until("the lock is released", || !sim.is_held("job")).await;
}

#[tokio::test]
async fn leader_is_notified_and_renewed_until_it_has_finished() {
    let sim = Simulation::connected().await;
    let (stop, shutdown) = oneshot::channel();
    let mut stop = Some(stop);
    let work = async |leading: Leading| {
        assert!(!leading.is_revoked());
        stop.take().expect("there is only one term").send(()).unwrap();
        leading.revoked().await;
        for _ in 0..4 {
            sim.clock.advance(secs(4));
            until("the lease is renewed", || leading.validity_left() > secs(8)).await;
        }
        Continue::<()>(())
    };
    let election = sim.client.election("job").ttl(secs(9));
    assert_eq!(election.lead_until(shutdown, "", work).await.unwrap(), None);
    assert!(!sim.is_held("job"));
}

#[tokio::test]
async fn work_borrows_state_across_terms() {
    let sim = Simulation::connected().await;
    let election = sim.client.election("job");
    let mut terms = Vec::new();
    let lead = election.lead_until(pending::<()>(), "", async |leading| {
        tokio::task::yield_now().await;
        terms.push(leading.term());
        if terms.len() < 3 { Continue(()) } else { Break("done") }
    });
    assert_eq!((lead.await.unwrap(), terms.len()), (Some("done"), 3));
    assert!(terms.is_sorted_by(|earlier, later| earlier < later));
}

#[tokio::test]
async fn work_that_owns_its_state_can_be_spawned() {
    let sim = Simulation::connected().await;
    let election = sim.client.election("job");
    let mut terms = Vec::new();
    let work = async move |leading: Leading| {
        tokio::task::yield_now().await;
        terms.push(leading.term());
        if terms.len() < 3 { Continue(()) } else { Break(terms.len()) }
    };
    let candidate = async move { election.lead_until(pending::<()>(), "", work).await };
    assert_eq!(tokio::spawn(candidate).await.unwrap().unwrap(), Some(3));
}

#[tokio::test]
async fn loss_after_the_shutdown_cancels_the_work_and_is_reported() {
    let sim = Simulation::connected().await;
    let (stop, shutdown) = oneshot::channel();
    let election = sim.client.election("job").ttl(secs(9));
    let mut lead = Box::pin(election.lead_until(shutdown, "", |_| pending::<ControlFlow<()>>()));
    while !sim.is_held("job") {
        assert!(poll_once(&mut lead).is_none());
    }
    stop.send(()).unwrap();
    sim.delete("job");
    sim.clock.advance(secs(4));
    assert!(lead.await.unwrap_err().is_lost());
    assert_eq!(sim.faulty.calls(Operation::Acquire), 1);
}

#[tokio::test]
async fn blocking_standby_returns_and_leaves_the_queue() {
    let sim = Simulation::connected().await;
    let _leader = take(sim.other().mutex("job")).await;
    let election = blocking::Client::new(sim.client.clone()).unwrap().election("job");
    let result = election.lead_until(|| sim.waiting("job") == 1, "", |_| Break(()));
    assert_eq!(result.unwrap(), None);
    until("the queue is empty", || sim.waiting("job") == 0).await;
}

#[test]
fn blocking_leader_is_notified_and_resigns_when_it_has_finished() {
    for flow in [Continue(()), Break(7)] {
        let sim = Simulation::new();
        let election = blocking::Client::new(sim.client.clone()).unwrap().election("job");
        let stop = AtomicBool::new(false);
        let work = |leading: blocking::Leading| {
            assert!(!leading.is_revoked());
            stop.store(true, SeqCst);
            assert!(leading.revoked_within(secs(60)) && leading.is_leader());
            flow
        };
        // The condition holds only once, like a message on a channel.
        let result = election.lead_until(|| stop.swap(false, SeqCst), "", work);
        assert_eq!(result.unwrap(), flow.break_value());
        assert!(!sim.is_held("job"));
    }
}
