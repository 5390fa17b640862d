//! Tests that fencing tokens are unique and increasing despite slow or failed nodes and clock skew.

use std::sync::Arc;

use fencelock_quorum::QuorumStore;
use fencelock_store::{
    Fault, ManualClock, MemoryStore, Operation, Store, StoreErrorKind,
    core::{FencingToken, ReleaseRequest, Released, Retain},
    rt,
};

use crate::support::{Fixture, fencing_token, granted, ms, name, poll_times, request};

/// This sequence would repeat a token if each node counted and the client took the highest count.
#[tokio::test]
async fn tokens_increase_when_a_different_node_fails_each_time() {
    let fixture = Fixture::new(3);
    let mut last: Option<FencingToken> = None;
    for slow in [2, 0, 1, 2, 1, 0, 0, 1, 2] {
        fixture.nodes[slow].inject_all(Some(Fault::Fail(StoreErrorKind::Unavailable)));
        let token = rt::fresh_token();
        let fence = fencing_token(&fixture.take(token).await);
        // The clock is frozen, so only the nodes' records can increase the token.
        assert!(last < Some(fence), "{last:?} {fence}");
        last = Some(fence);
        assert_eq!(fixture.release(token).await.expect("two nodes reply"), Released::Held);
        fixture.clear_faults();
    }
}

#[tokio::test]
async fn only_a_stale_proposal_needs_a_second_round() {
    let fixture = Fixture::new(3);
    let raises = || fixture.nodes.iter().map(|node| node.calls(Operation::RaiseFence)).sum::<u64>();
    let first = rt::fresh_token();
    fixture.hold(first).await;
    let _ = fixture.release(first).await.expect("all nodes reply");
    assert_eq!(raises(), 0);
    // Within the same microsecond, the nodes have already accepted the proposed token.
    let second = rt::fresh_token();
    fixture.hold(second).await;
    let _ = fixture.release(second).await.expect("all nodes reply");
    assert_eq!(raises(), 3);
    fixture.clock.advance(ms(1));
    fixture.hold(rt::fresh_token()).await;
    assert_eq!(raises(), 3);
}

#[tokio::test]
async fn grant_is_rolled_back_if_no_majority_accepts_the_token() {
    let fixture = Fixture::new(3);
    let first = rt::fresh_token();
    fixture.hold(first).await;
    let _ = fixture.release(first).await.expect("all nodes reply");
    for node in &fixture.nodes[..2] {
        node.inject(Operation::RaiseFence, Fault::LostRequest);
    }
    let token = rt::fresh_token();
    let (result, ()) = tokio::join!(fixture.acquire(token), async {
        fixture.clock.advance(ms(250));
    });
    crate::support::assert_no_quorum(result);
    assert_eq!(fixture.held_on(token), []);
}

#[tokio::test]
async fn tokens_increase_despite_clock_skew() {
    let clocks: Vec<_> = (0..3).map(|_| ManualClock::new()).collect();
    clocks[1].advance(ms(3_000));
    clocks[2].advance(ms(7_000));
    let nodes: Vec<_> = clocks.iter().map(|clock| MemoryStore::manual(clock.clone())).collect();
    let of = |order: [usize; 3]| {
        let nodes = order.map(|node| Arc::new(nodes[node].clone()) as Arc<dyn Store>);
        let builder = QuorumStore::builder(nodes).node_timeout(ms(60_000));
        builder.build().expect("valid settings")
    };
    // Each client uses the clock of a different node.
    let clients = [of([0, 1, 2]), of([1, 2, 0]), of([2, 0, 1])];
    let mut last: Option<FencingToken> = None;
    for round in 0..30 {
        let client = &clients[(round * 7 + round / 3) % 3];
        let by = client.clock().now().saturating_add(ms(60_000));
        let attempt = request(rt::fresh_token());
        let answer = client.acquire(&attempt, by).await.expect("all nodes reply").answer;
        let fence = fencing_token(&granted(answer));
        assert!(last < Some(fence), "{last:?} {fence}");
        last = Some(fence);
        let release = ReleaseRequest::new(attempt.names, attempt.token);
        let _ = client.release(&release, by).await.expect("all nodes reply");
    }
}

#[tokio::test]
async fn floor_is_respected_unless_too_far_ahead() {
    let fixture = Fixture::new(3);
    let now = fixture.nodes[0].inner().current().store_now().wall.as_micros();
    let floor = |ahead_us: u64| FencingToken::new(now + ahead_us).expect("in range");
    let mut attempt = request(rt::fresh_token());
    attempt.floor = Some(floor(5_000_000));
    let reply = fixture.store.acquire(&attempt, fixture.by()).await.expect("all nodes reply");
    assert!(fencing_token(&granted(reply.answer)) > floor(5_000_000));
    let _ = fixture.release(attempt.token).await.expect("all nodes reply");
    let mut attempt = request(rt::fresh_token());
    attempt.floor = Some(floor(60_000_000));
    let reply = fixture.store.acquire(&attempt, fixture.by()).await.expect("all nodes reply");
    let refused = fencelock_store::core::Refusal::FenceAhead;
    assert_eq!(reply.answer, fencelock_store::core::Acquired::Refused(refused));
    assert_eq!(fixture.held_on(attempt.token), []);
}

#[tokio::test]
async fn a_delayed_proposal_does_not_undercut_a_forgotten_token() {
    let fixture = Fixture::new(3);
    let [mut delayed, mut prompt] = [(); 2].map(|()| request(rt::fresh_token()));
    (delayed.retain, prompt.retain) = (Retain::NOTHING, Retain::NOTHING);
    fixture.nodes.iter().for_each(|node| node.inject(Operation::Acquire, Fault::HoldRequest));
    let mut waiting = fixture.store.acquire(&delayed, fixture.by());
    assert!(poll_times(&mut waiting, 3).await.is_none());

    fixture.clock.advance(ms(10));
    let reply = fixture.store.acquire(&prompt, fixture.by()).await.expect("all nodes reply");
    let earlier = fencing_token(&granted(reply.answer));
    let mut release = ReleaseRequest::new(prompt.names.clone(), prompt.token);
    release.retain = Retain::NOTHING;
    let _ = fixture.store.release(&release, fixture.by()).await.expect("all nodes reply");
    fixture.clock.advance(ms(10));
    // Retention may be rounded up, so make sure that the records are gone.
    for node in &fixture.nodes {
        node.inner().current().with_table(|table| table.delete(&name()));
        node.resume();
    }
    let later = fencing_token(&granted(waiting.await.expect("all nodes reply").answer));
    assert!(later > earlier, "{later} after {earlier}");
}
