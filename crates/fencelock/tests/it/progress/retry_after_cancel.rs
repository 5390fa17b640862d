//! A try that follows cancelled work does not skip its job, even if the store has missed a request
//! for the `hold_after_cancel`.

use std::{future::pending, sync::Arc};

use fencelock::{
    Client, ErrorKind, Released,
    store::StoreErrorKind,
    testing::{Fault, Operation},
};
use tokio::time::{Instant, sleep, timeout};

use super::distant::{Node, connected, quorum, route};
use crate::support::{millis, secs};

const NAME: &str = "job";
const OWNER: &str = "owner";
const DOWN: Fault = Fault::Fail(StoreErrorKind::Unavailable);

/// A hold begins with these requests, in this order.
const HOLD_REQUESTS: [Operation; 2] = [Operation::Renew, Operation::Shorten];

async fn endless<H>(_held: H) {
    pending::<()>().await;
}

/// Cancels `call` during its work, and returns the time.
async fn cancel(call: impl Future) -> Instant {
    let result = timeout(millis(100), call).await;
    assert!(result.is_err(), "the work is cancelled");
    Instant::now()
}

fn lose_lock(node: &Node) {
    let name = NAME.parse().unwrap();
    node.inner().memory.with_table(|table| table.delete(&name));
}

async fn assert_runs_after_the_hold(locks: &Client, cancelled: Instant, case: &str) {
    let attempt = locks.mutex(NAME).try_run(|_| async { cancelled.elapsed() }).await.unwrap();

    let start = attempt.granted().unwrap_or_else(|| panic!("{case}: skipped"));
    assert!(start >= secs(1) && start < millis(1_300), "{case}: {start:?}");
}

async fn assert_fails(locks: &Client) {
    let error = locks.mutex(NAME).try_lock().await.unwrap_err();

    assert_eq!(error.kind(), ErrorKind::Unavailable);
    assert!(error.to_string().contains("has yet to release an earlier grant"), "{error}");
}

async fn assert_skips_at_once(locks: &Client) {
    let start = Instant::now();
    let error = locks.mutex(NAME).try_lock().await.unwrap_err();

    assert!(error.is_busy(), "{error}");
    assert!(start.elapsed() < millis(10), "{:?}", start.elapsed());
}

/// Makes `operation` fail once on every node. A try must fail until the keeper has repeated it.
async fn check_failed_request(nodes: &[Node], locks: &Client, operation: Operation) {
    for node in nodes {
        node.inject(operation, DOWN);
    }

    let cancelled = cancel(locks.mutex(NAME).run(endless)).await;
    assert_fails(locks).await;

    sleep(millis(50)).await;
    assert_runs_after_the_hold(locks, cancelled, &format!("{operation:?}")).await;
}

#[tokio::test(start_paused = true)]
async fn try_fails_until_a_failed_request_for_the_hold_has_been_repeated() {
    for operation in HOLD_REQUESTS {
        let (node, locks, _) = connected().await;
        check_failed_request(&[node], &locks, operation).await;
    }
}

#[tokio::test(start_paused = true)]
async fn try_fails_until_a_quorum_has_begun_the_hold() {
    for operation in HOLD_REQUESTS {
        let (nodes, locks, _) = quorum();
        check_failed_request(&nodes, &locks, operation).await;
    }
}

#[tokio::test(start_paused = true)]
async fn try_fails_if_a_quorum_stalls_until_the_hold_has_ended() {
    let (nodes, locks, _) = quorum();
    for node in &nodes {
        node.inject(Operation::Renew, Fault::HoldRequest);
    }

    cancel(locks.mutex(NAME).run(endless)).await;
    // The try is still waiting when the stalled requests time out.
    sleep(millis(500)).await;

    assert_fails(&locks).await;
}

#[tokio::test(start_paused = true)]
async fn try_fails_if_the_request_for_one_of_two_nested_holds_fails() {
    let (node, locks, _) = connected().await;
    node.inject(Operation::Renew, DOWN);
    let mutex = locks.reentrant(NAME, OWNER);

    cancel(mutex.run(|_| mutex.run(endless))).await;

    assert_fails(&locks).await;
}

#[tokio::test(start_paused = true)]
async fn try_skips_at_once_during_a_min_hold_whose_request_has_failed() {
    let (node, locks, _) = connected().await;
    node.inject(Operation::Renew, DOWN);

    cancel(locks.mutex(NAME).min_hold(secs(10)).run(endless)).await;

    assert_skips_at_once(&locks).await;
}

#[tokio::test(start_paused = true)]
async fn try_runs_if_the_hold_was_healed_on_a_node() {
    for node in 0..3 {
        let (nodes, locks, _) = quorum();
        let guard = locks.mutex(NAME).lock().await.unwrap();
        lose_lock(&nodes[node]);

        let cancelled = cancel(guard.run(endless)).await;
        sleep(millis(10)).await;
        assert_eq!(nodes[node].calls(Operation::Heal), 1);

        assert_runs_after_the_hold(&locks, cancelled, &format!("node {node}")).await;
    }
}

#[tokio::test(start_paused = true)]
async fn try_runs_if_a_reentrant_hold_was_healed_without_its_fencing_token() {
    let (nodes, locks, _) = quorum();
    let work = async |held| {
        lose_lock(&nodes[0]);
        nodes[0].inject(Operation::RaiseFence, DOWN);
        endless(held).await;
    };

    let cancelled = cancel(locks.reentrant(NAME, OWNER).run(work)).await;
    sleep(millis(10)).await;
    assert_eq!(nodes[0].calls(Operation::Heal), 1);
    route(&nodes[2]).delay = millis(20);

    assert_runs_after_the_hold(&locks, cancelled, "a re-entrant hold").await;
}

#[tokio::test(start_paused = true)]
async fn try_runs_if_an_early_reply_comes_from_a_node_that_missed_the_hold() {
    for missed in [&HOLD_REQUESTS[..], &HOLD_REQUESTS[1..]] {
        let (nodes, locks, _) = quorum();
        for &operation in missed {
            nodes[0].inject(operation, DOWN);
        }

        let cancelled = cancel(locks.mutex(NAME).run(endless)).await;
        route(&nodes[2]).delay = millis(20);

        assert_runs_after_the_hold(&locks, cancelled, &format!("{missed:?}")).await;
    }
}

#[tokio::test(start_paused = true)]
async fn try_runs_if_an_early_reply_comes_from_a_stale_copy_that_barely_outlasts_the_hold() {
    let (nodes, locks, other) = quorum();
    let guard = other.mutex(NAME).lock().await.unwrap();
    nodes[0].inject_all(Some(DOWN));
    sleep(millis(28_300)).await;

    let cancelled = cancel(guard.run(endless)).await;
    sleep(millis(10)).await;
    nodes[0].inject_all(None);
    route(&nodes[2]).delay = millis(20);

    assert_runs_after_the_hold(&locks, cancelled, "a stale copy").await;
}

#[tokio::test(start_paused = true)]
async fn try_waits_for_a_longer_hold_if_an_early_reply_comes_from_a_node_that_missed_it() {
    let (nodes, locks, _) = quorum();
    nodes[0].inject(Operation::Shorten, DOWN);
    let mutex = locks.mutex(NAME).ttl(secs(5)).hold_after_cancel(secs(3));

    cancel(mutex.run(endless)).await;
    route(&nodes[2]).delay = millis(20);

    assert!(mutex.try_run(|_| async {}).await.unwrap().granted().is_some());
}

#[tokio::test(start_paused = true)]
async fn try_runs_if_the_hold_first_began_on_only_one_of_two_live_nodes() {
    let (nodes, locks, other) = quorum();
    nodes[2].inject_all(Some(DOWN));
    nodes[1].inject(Operation::Shorten, DOWN);

    let cancelled = cancel(other.mutex(NAME).run(endless)).await;
    sleep(millis(50)).await;

    assert_runs_after_the_hold(&locks, cancelled, "a partial shortening").await;
}

#[tokio::test(start_paused = true)]
async fn try_runs_if_the_holder_first_hears_a_node_whose_copy_is_shorter_than_the_hold() {
    let (nodes, locks, other) = quorum();
    let guard = other.mutex(NAME).lock().await.unwrap();
    nodes[0].inject_all(Some(DOWN));
    sleep(millis(29_400)).await;
    nodes[0].inject_all(None);
    route(&nodes[2]).delay = millis(20);

    let cancelled = cancel(guard.run(endless)).await;
    sleep(millis(100)).await;

    assert_runs_after_the_hold(&locks, cancelled, "a short copy").await;
}

#[tokio::test(start_paused = true)]
async fn try_runs_after_a_min_hold_that_first_began_on_only_one_of_two_live_nodes() {
    let (nodes, locks, other) = quorum();
    nodes[2].inject_all(Some(DOWN));
    nodes[1].inject(Operation::Shorten, DOWN);
    other.mutex(NAME).min_hold(secs(10)).run(|_| async {}).await.unwrap();

    sleep(secs(8)).await;
    assert_skips_at_once(&locks).await;

    sleep(millis(2_100)).await;
    assert!(locks.mutex(NAME).try_lock().await.is_ok());
}

#[tokio::test(start_paused = true)]
async fn try_runs_after_a_partly_begun_min_hold_if_a_renewal_had_no_reply_at_the_release() {
    let (nodes, locks, other) = quorum();
    nodes[2].inject_all(Some(DOWN));
    nodes[1].inject(Operation::Renew, Fault::HoldReply);
    nodes[1].inject(Operation::Shorten, DOWN);

    let guard = other.mutex(NAME).min_hold(secs(30)).lock().await.unwrap();
    sleep(millis(10_050)).await;
    assert_eq!(nodes[1].calls(Operation::Renew), 1);

    let reply_late = async {
        sleep(millis(10)).await;
        nodes[1].resume();
    };
    let (released, ()) = tokio::join!(guard.release(), reply_late);
    assert_eq!(released, Released::Held);

    sleep(secs(18)).await;
    assert_skips_at_once(&locks).await;

    sleep(millis(2_100)).await;
    assert!(locks.mutex(NAME).try_lock().await.is_ok());
}

#[tokio::test(start_paused = true)]
async fn try_skips_at_once_if_a_minority_has_the_hold_of_another_holder() {
    let (nodes, locks, other) = quorum();
    let minority = Client::with_store(Arc::new(nodes[0].clone()));
    cancel(minority.mutex(NAME).run(endless)).await;
    sleep(millis(10)).await;

    let _working = other.mutex(NAME).lock().await.unwrap();
    assert_skips_at_once(&locks).await;

    // Each holder now has one reply.
    nodes[2].inject_all(Some(DOWN));
    assert_skips_at_once(&locks).await;
}

#[tokio::test(start_paused = true)]
async fn try_skips_at_once_after_the_hold_although_a_dead_node_misses_the_release() {
    let (nodes, locks, other) = quorum();
    let guard = locks.mutex(NAME).lock().await.unwrap();
    lose_lock(&nodes[1]);
    nodes[2].inject_all(Some(DOWN));

    cancel(guard.run(endless)).await;
    sleep(secs(2)).await;
    let _working = other.mutex(NAME).lock().await.unwrap();

    assert_skips_at_once(&locks).await;
}

#[tokio::test(start_paused = true)]
async fn try_skips_at_once_if_a_minority_lacks_the_owners_working_hold() {
    let (nodes, locks, other) = quorum();
    let mutex = other.reentrant(NAME, OWNER);
    nodes[0].inject(Operation::Acquire, DOWN);
    let _working = mutex.lock().await.unwrap();

    cancel(mutex.run(endless)).await;
    sleep(millis(10)).await;

    assert_skips_at_once(&locks).await;
}

#[tokio::test(start_paused = true)]
async fn try_skips_at_once_if_a_minority_missed_the_renewal_of_an_unattended_lease() {
    let (nodes, locks, other) = quorum();
    let guard = other.mutex(NAME).ttl(secs(2)).unattended().lock().await.unwrap();
    nodes[0].inject(Operation::Renew, DOWN);
    guard.renew(secs(30)).await.unwrap();

    sleep(millis(1_200)).await;

    assert_skips_at_once(&locks).await;
}

#[tokio::test(start_paused = true)]
async fn try_does_not_wait_for_a_silent_node_if_the_others_agree_on_a_min_hold() {
    let (nodes, locks, other) = quorum();
    let guard = other.mutex(NAME).min_hold(secs(10)).lock().await.unwrap();

    // This node is far from the holder, so its copy ends 150 ms later.
    nodes[0].inject(Operation::Shorten, Fault::HoldRequest);
    let arrive_late = async {
        sleep(millis(150)).await;
        nodes[0].resume();
    };
    let _released = tokio::join!(guard.release(), arrive_late);

    nodes[2].inject_all(Some(Fault::LostRequest));

    assert_skips_at_once(&locks).await;
}
