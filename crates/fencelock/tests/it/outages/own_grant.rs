//! Tests that a grant which its client has failed to release never makes that client report "busy".

use std::time::Duration;

use fencelock::{
    Error, Guard, Mutex,
    config::RetryStrategy,
    store::StoreErrorKind,
    testing::{Fault, Operation},
};

use crate::{
    quorum::wakeups::hold,
    support::{Simulation, millis, secs, within},
};

pub(super) const DOWN: Fault = Fault::Fail(StoreErrorKind::Unavailable);

pub(super) fn one_store_and_a_quorum() -> [Simulation; 2] {
    [Simulation::new(), Simulation::quorum(3)]
}

pub(super) async fn outcome(sim: &Simulation, mutex: Mutex) -> Result<Guard, Error> {
    let call = tokio::spawn(async move { mutex.lock().await });
    sim.advance_in_steps(millis(20), secs(25), "the call returns", || call.is_finished()).await;
    call.await.unwrap()
}

pub(super) fn job(sim: &Simulation) -> Mutex {
    sim.mutex("job").ttl(secs(60))
}

/// Makes the stores grant the next acquire without a reply, and fail everything after it.
fn begin_outage(sim: &Simulation) {
    for node in &sim.nodes {
        node.inject(Operation::Acquire, Fault::LostReply);
        node.inject_all(Some(DOWN));
    }
}

/// Lets acquires through, so that they overtake the releases.
fn resume_acquires(sim: &Simulation) {
    for node in &sim.nodes {
        for _ in 0..1_000 {
            node.inject(Operation::Acquire, Fault::Pass);
        }
    }
}

pub(super) fn end_outage(sim: &Simulation) {
    for node in &sim.nodes {
        node.inject_all(None);
    }
}

/// Leaves a grant of `job` that the client keeps failing to release.
pub(super) async fn abandon_grant(sim: &Simulation) {
    begin_outage(sim);
    outcome(sim, job(sim).wait(Duration::ZERO)).await.unwrap_err();
    assert!(sim.is_held("job"));
    resume_acquires(sim);
}

#[tokio::test]
async fn later_call_fails_instead_of_finding_the_lock_busy() {
    for sim in one_store_and_a_quorum() {
        abandon_grant(&sim).await;
        let two_retries = RetryStrategy::fixed(millis(10)).limited(2);
        let calls = [
            job(&sim).wait(Duration::ZERO),
            job(&sim).wait(millis(300)),
            job(&sim).retry(two_retries),
            job(&sim).wait(millis(300)).retry(RetryStrategy::None),
            sim.client.mutexes(["job", "other"]).wait(Duration::ZERO),
        ];

        for mutex in calls {
            let error = outcome(&sim, mutex).await.unwrap_err();

            assert!(error.is_unavailable(), "{error}");
            assert!(error.to_string().contains("an earlier grant"), "{error}");
        }
    }
}

#[tokio::test]
async fn call_that_retries_errors_gets_the_lock_after_the_release() {
    let sim = Simulation::quorum(3);
    begin_outage(&sim);
    resume_acquires(&sim);
    let mutex = job(&sim).wait(secs(20)).retry(RetryStrategy::None);
    let call = tokio::spawn(async move { mutex.lock().await });
    let has_voted_again = || call.is_finished() || sim.faulty.calls(Operation::Acquire) > 2;
    sim.advance_in_steps(millis(20), secs(10), "the call votes again", has_voted_again).await;

    end_outage(&sim);
    sim.advance_in_steps(millis(20), secs(15), "the call returns", || call.is_finished()).await;

    assert!(call.await.unwrap().unwrap().is_valid());
}

#[tokio::test]
async fn holder_of_another_name_is_still_reported() {
    for sim in one_store_and_a_quorum() {
        let _holder = sim.mutex("other").ttl(secs(60)).lock().await.unwrap();
        abandon_grant(&sim).await;

        let error = outcome(&sim, sim.mutex("other").wait(Duration::ZERO)).await.unwrap_err();

        assert!(error.is_wait_expired(), "{error}");
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn holder_is_reported_again_once_the_release_has_succeeded_needs_extended() {
    for sim in one_store_and_a_quorum() {
        abandon_grant(&sim).await;
        end_outage(&sim);
        let _holder = outcome(&sim, job(&sim).wait(secs(20))).await.unwrap();

        let error = outcome(&sim, job(&sim).wait(secs(2))).await.unwrap_err();

        assert!(error.is_wait_expired(), "{error}");
    }
}

#[tokio::test]
async fn backlog_of_one_node_does_not_hide_a_real_holder() {
    for answers_again in [false, true] {
        let sim = Simulation::quorum(3);
        hold(&sim).await;
        sim.nodes[0].inject_all(Some(Fault::LostRequest));

        for _ in 0..3 {
            let error = within(job(&sim).try_lock()).await.unwrap_err();
            assert!(error.is_busy(), "{error}");

            if answers_again {
                sim.nodes[0].inject(Operation::Acquire, Fault::Pass);
            }
        }
    }
}

#[tokio::test]
async fn lease_that_a_minimum_hold_keeps_is_busy() {
    let sim = Simulation::connected().await;
    let guard = job(&sim).min_hold(secs(30)).lock().await.unwrap();
    sim.faulty.inject_all(Some(DOWN));
    resume_acquires(&sim);
    drop(guard);

    let error = within(job(&sim).try_lock()).await.unwrap_err();

    assert!(error.is_busy(), "{error}");
}

#[tokio::test]
async fn task_in_a_local_queue_fails_too() {
    for sim in one_store_and_a_quorum() {
        abandon_grant(&sim).await;

        // Fewer tasks than this may ask a store at once.
        let mut tasks = Vec::new();
        for _ in 0..20 {
            let mutex = job(&sim).wait(secs(10));
            tasks.push(tokio::spawn(async move { mutex.lock().await }));
        }
        tokio::task::yield_now().await;

        let error = outcome(&sim, job(&sim).wait(millis(300))).await.unwrap_err();

        assert!(error.is_unavailable(), "{error}");
    }
}

/// The release stays in the old connection, and the next vote overtakes it on a new one.
#[tokio::test]
async fn vote_that_overtakes_a_pending_release_fails() {
    let sim = Simulation::quorum_with_timeout(3, millis(900));
    for node in &sim.nodes {
        node.inject(Operation::Acquire, Fault::LostReply);
        node.inject_all(Some(Fault::HoldRequest));
    }
    resume_acquires(&sim);
    outcome(&sim, job(&sim).wait(Duration::ZERO)).await.unwrap_err();

    let error = outcome(&sim, job(&sim).wait(Duration::ZERO)).await.unwrap_err();

    assert!(error.to_string().contains("an earlier grant"), "{error}");
}

/// A vote that a short wait cuts off says nothing about the node.
#[tokio::test]
async fn short_wait_on_a_degraded_quorum_casts_no_doubt_on_a_real_holder() {
    let sim = Simulation::quorum_with_timeout(3, secs(20));
    hold(&sim).await;
    sim.nodes[2].inject_all(Some(DOWN));
    sim.nodes[0].inject(Operation::Acquire, Fault::HoldReply);
    sim.nodes[0].inject(Operation::Release, Fault::HoldReply);
    outcome(&sim, job(&sim).wait(millis(200))).await.unwrap_err();

    let error = outcome(&sim, job(&sim).wait(Duration::ZERO)).await.unwrap_err();

    assert!(error.is_wait_expired(), "{error}");
}

#[tokio::test]
async fn wait_that_ends_before_a_slow_release_reports_a_real_holder() {
    let sim = Simulation::connected().await;
    sim.hold_as_other("job");
    sim.faulty.inject(Operation::Release, Fault::HoldReply);
    sim.faulty.inject(Operation::Release, Fault::HoldReply);
    let mutex = job(&sim).strict_fifo().wait(millis(200));
    outcome(&sim, mutex.clone()).await.unwrap_err();

    let error = outcome(&sim, mutex).await.unwrap_err();

    assert!(error.is_wait_expired(), "{error}");
}
