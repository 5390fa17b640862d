//! Tests when validity starts, and the cleanup after late grants and losses.

use std::time::Duration;

use fencelock::{
    Attempt, ErrorKind, LossReason,
    store::{Fault, Verb, core::LockName},
};

use crate::support::{Simulation, TIMEOUT, millis};

const TTL: Duration = Duration::from_secs(10);

/// Advances the clock in short steps until the lock is free on all nodes.
pub(crate) async fn until_free_on_all_nodes(sim: &Simulation) {
    let end = std::time::Instant::now() + TIMEOUT;
    while !(0..sim.nodes.len()).all(|node| sim.is_free_on(node, "job")) {
        assert!(std::time::Instant::now() < end, "a node still holds the lock");
        sim.clock.advance(millis(1));
        tokio::time::sleep(millis(1)).await;
    }
}

#[tokio::test]
async fn validity_counts_from_before_the_first_request_however_late_the_majority_is() {
    let sim = Simulation::quorum_with_timeout(3, millis(250));
    sim.nodes[1].plan(Verb::Acquire, Fault::HoldReply);
    sim.nodes[2].plan(Verb::Acquire, Fault::HoldReply);
    let mutex = sim.client.mutex("job").ttl(TTL);
    let (attempt, ()) = tokio::join!(mutex.try_lock(), async {
        sim.clock.advance(millis(40));
        sim.nodes[1].let_go();
    });
    let guard = attempt.unwrap().granted().expect("two of three");
    let left = guard.validity_left();
    // 0.99 ttl - 2 ms, less the 40 ms.
    let expected = TTL.mul_f64(1.0 / 1.01) - millis(2) - millis(40);
    assert!(left <= expected && left + millis(1) > expected, "{left:?} of {expected:?}");
}

#[tokio::test]
async fn a_grant_that_comes_too_late_is_released_everywhere() {
    let sim = Simulation::quorum_with_timeout(3, millis(900));
    sim.nodes[1].plan(Verb::Acquire, Fault::HoldReply);
    sim.nodes[2].plan(Verb::Acquire, Fault::HoldReply);
    let mutex = sim.client.mutex("job").ttl(millis(500));
    // Granted 20 ms before the lease ends, which is less than is worth having.
    let (attempt, ()) = tokio::join!(mutex.try_lock(), async {
        sim.clock.advance(millis(480));
        sim.nodes[1].let_go();
        sim.nodes[2].let_go();
    });
    assert_eq!(attempt.unwrap_err().kind(), ErrorKind::TooLate);
    let now = sim.clock.now();
    until_free_on_all_nodes(&sim).await;
    assert!(sim.clock.now().saturating_since(now) < millis(20), "not by the end of the lease");
}

/// The holder knows at once, though some nodes still have its lease.
#[tokio::test]
async fn a_lease_that_a_majority_forgot_is_lost_at_the_next_renewal() {
    let sim = Simulation::quorum_with_timeout(3, millis(250));
    let mutex = sim.client.mutex("job").ttl(TTL);
    let Attempt::Granted(guard) = mutex.try_lock().await.unwrap() else { panic!("it is free") };
    let name = LockName::new("job").unwrap();
    for node in &sim.nodes[..2] {
        node.inner().with_table(|table| table.delete(&name));
    }
    let lost = guard.lost();
    tokio::pin!(lost);
    let end = std::time::Instant::now() + TIMEOUT;
    let reason = loop {
        tokio::select! {
            reason = &mut lost => break reason,
            () = tokio::time::sleep(millis(1)) => sim.clock.advance(millis(20)),
        }
        assert!(std::time::Instant::now() < end, "the loss is told in time");
    };
    assert_eq!(reason, LossReason::Disappeared);
    assert!(!guard.is_valid());
    until_free_on_all_nodes(&sim).await;
}
