//! A release during `min_hold` shortens the lease only if needed, and reports no false loss.

use fencelock::{
    Released,
    testing::{Fault, Operation},
};
use fencelock_store::Hints;
use tokio::time::sleep;

use super::distant::{Node, connected, quorum, route};
use crate::support::{millis, secs};

const NAME: &str = "job";

#[tokio::test(start_paused = true)]
async fn release_sends_no_shortening_if_no_copy_can_outlast_the_min_hold() {
    // The first equals the TTL, as it does for `--cron`, and the last exceeds the maximum TTL.
    for min_hold in [secs(30), secs(40), secs(90)] {
        let (nodes, locks, _) = quorum();
        let guard = locks.mutex(NAME).min_hold(min_hold).lock().await.unwrap();
        sleep(secs(9)).await;

        assert_eq!(guard.release().await, Released::Held);
        assert_eq!(nodes[0].calls(Operation::Shorten), 0, "{min_hold:?}");
    }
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
