//! A release during `min_hold` shortens the lease only if needed, and reports no false loss.

use fencelock::{
    Released,
    testing::{Fault, Operation},
};
use fencelock_store::Hints;
use tokio::time::{sleep, timeout};

use super::distant::{Node, connected, measure, quorum, route};
use crate::support::{millis, secs};

const NAME: &str = "job";

#[tokio::test(start_paused = true)]
async fn release_sends_no_shortening_if_no_copy_can_outlast_the_min_hold() {
    // The first hold equals the TTL, as it does for `--cron`. The other jobs outlast a renewal, and
    // the last hold exceeds the maximum TTL.
    for (min_hold, work) in [(secs(30), secs(9)), (secs(45), secs(12)), (secs(90), secs(12))] {
        let (nodes, locks, _) = quorum();
        let guard = locks.mutex(NAME).min_hold(min_hold).lock().await.unwrap();
        sleep(work).await;

        assert_eq!(guard.release().await, Released::Held);
        assert_eq!(nodes[0].calls(Operation::Shorten), 0, "{min_hold:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn release_sends_no_shortening_because_its_holder_listened_for_a_revocation() {
    let (node, locks, _) = connected().await;
    let guard = locks.mutex(NAME).min_hold(secs(45)).lock().await.unwrap();

    timeout(secs(12), guard.revoked()).await.unwrap_err();
    // One renewal registered the listener, and the other was the keeper's.
    assert_eq!(node.calls(Operation::Renew), 2);

    assert_eq!(guard.release().await, Released::Held);
    assert_eq!(node.calls(Operation::Shorten), 0);
}

#[tokio::test(start_paused = true)]
async fn release_reports_no_loss_if_a_short_lease_ends_before_its_shortening_arrives() {
    let (nodes, locks, _) = quorum();
    let guard = locks.mutex(NAME).min_hold(millis(1_100)).unattended().lock().await.unwrap();
    guard.refresh(secs(1)).await.unwrap();
    for node in &nodes {
        node.inject(Operation::Shorten, Fault::HoldRequest);
    }
    sleep(millis(900)).await;

    let arrive_late = async {
        sleep(millis(220)).await;
        nodes.iter().for_each(Node::resume);
    };
    let (released, ()) = tokio::join!(guard.release(), arrive_late);

    assert_eq!(released, Released::Held);
    assert_eq!(nodes[0].calls(Operation::Shorten), 2);
}

#[tokio::test(start_paused = true)]
async fn release_that_notifies_other_libraries_follows_a_late_shortening() {
    let (node, locks, _) = connected().await;
    route(&node).capabilities.hints = Hints::All;
    let guard = locks.mutex(NAME).min_hold(millis(100)).lock().await.unwrap();
    node.inject(Operation::Shorten, Fault::HoldRequest);

    let arrive_late = async {
        sleep(millis(200)).await;
        node.resume();
    };
    let (released, ()) = tokio::join!(guard.release(), arrive_late);
    assert_eq!(released, Released::Held);

    sleep(millis(10)).await;
    assert_eq!(node.calls(Operation::Release), 1);
}

#[tokio::test(start_paused = true)]
async fn release_that_notifies_other_libraries_gets_its_own_timeout_on_a_slow_store() {
    let (node, locks, _) = connected().await;
    route(&node).capabilities.hints = Hints::All;
    route(&node).delay = millis(600);
    measure(&locks).await;
    let releases = node.calls(Operation::Release);

    locks.mutex(NAME).min_hold(millis(100)).run(|_| async {}).await.unwrap();
    sleep(secs(1)).await;

    assert_eq!(node.calls(Operation::Release), releases + 1);
    assert_eq!(route(&node).timeouts, 0);
}
