//! Tests when validity starts, and the cleanup after late grants and losses.

use std::time::Duration;

use fencelock::{
    ErrorKind, LossReason,
    store::core::LockName,
    testing::{Fault, Operation},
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
async fn validity_starts_before_the_first_request() {
    let sim = Simulation::quorum_with_timeout(3, millis(250));
    sim.nodes[1].inject(Operation::Acquire, Fault::HoldReply);
    sim.nodes[2].inject(Operation::Acquire, Fault::HoldReply);
    let mutex = sim.client.mutex("job").ttl(TTL);
    let (attempt, ()) = tokio::join!(mutex.try_lock(), async {
        sim.clock.advance(millis(40));
        sim.nodes[1].resume();
    });
    let guard = attempt.expect("two of three nodes grant the lock");
    let left = guard.validity_left();
    // Validity is the TTL less 1% and 2 ms for drift, less the delay of 40 ms.
    let expected = TTL.mul_f64(1.0 / 1.01) - millis(2) - millis(40);
    assert!(left <= expected && left + millis(1) > expected, "{left:?} of {expected:?}");
}

#[tokio::test]
async fn late_grant_is_released_on_all_nodes() {
    let sim = Simulation::quorum_with_timeout(3, millis(900));
    sim.nodes[1].inject(Operation::Acquire, Fault::HoldReply);
    sim.nodes[2].inject(Operation::Acquire, Fault::HoldReply);
    let mutex = sim.client.mutex("job").ttl(millis(500));
    // The grant arrives with 20 ms left, which is below the minimum validity.
    let (attempt, ()) = tokio::join!(mutex.try_lock(), async {
        sim.clock.advance(millis(480));
        sim.nodes[1].resume();
        sim.nodes[2].resume();
    });
    assert_eq!(attempt.unwrap_err().kind(), ErrorKind::TooLate);
    let now = sim.clock.now();
    until_free_on_all_nodes(&sim).await;
    assert!(
        sim.clock.now().saturating_since(now) < millis(20),
        "the lease expired instead of being released"
    );
}

/// The loss is reported although a minority still has the lease.
#[tokio::test]
async fn lease_missing_on_a_majority_is_lost_at_the_next_renewal() {
    let sim = Simulation::quorum_with_timeout(3, millis(250));
    let mutex = sim.client.mutex("job").ttl(TTL);
    let guard = mutex.try_lock().await.expect("the lock is free");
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
        assert!(std::time::Instant::now() < end, "the loss was not reported in time");
    };
    assert_eq!(reason, LossReason::Disappeared);
    assert!(!guard.is_valid());
    until_free_on_all_nodes(&sim).await;
}
