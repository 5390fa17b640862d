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
    let (node, alone, _) = connected().await;
    alone.mutex(NAME).min_hold(secs(40)).run(|_| async {}).await.unwrap();
    assert_eq!(node.calls(Operation::Shorten), 0);

    let (nodes, locks, _) = quorum();
    let max_ttl = secs(60);
    locks.mutex(NAME).min_hold(max_ttl).run(|_| async {}).await.unwrap();
    assert_eq!(nodes[0].calls(Operation::Shorten), 0);
}

#[tokio::test(start_paused = true)]
async fn release_reports_no_loss_if_the_min_hold_ends_before_its_shortening_arrives() {
    let (nodes, locks, _) = quorum();
    let mutex = locks.mutex(NAME).ttl(secs(1)).min_hold(millis(1_100)).unattended();
    let guard = mutex.lock().await.unwrap();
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
