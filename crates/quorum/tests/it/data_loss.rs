//! Tests nodes that lose data. They are healed while a majority holds the lease, and quarantined
//! until older leases must have expired.

use fencelock_store::{
    Fault, Operation, Store as _, StoreErrorKind,
    core::{
        Acquired, FencingToken, InspectRequest, Inspection, LockName, Names, RaiseFenceRequest,
        Raised, RenewRequest, Renewed,
    },
    rt,
};

use crate::support::{Fixture, builder, fencing_token, ms, name, request};

#[tokio::test]
async fn renewal_heals_a_node_that_lost_the_lease() {
    let fixture = Fixture::new(3);
    let token = rt::fresh_token();
    let mut attempt = request(token);
    attempt.metadata = fencelock_store::core::Metadata::new(*b"who=me").expect("valid metadata");
    let grant = fixture.store.acquire(&attempt, fixture.by()).await.expect("all nodes reply");
    let fence = fencing_token(&crate::support::granted(grant.answer));
    // The nodes lose their data in turn. Without healing, the second loss would end the lease.
    for node in [0, 1, 2, 0] {
        fixture.clock.advance(ms(10_000));
        fixture.nodes[node].inner().forget();
        assert_eq!(fixture.held_on(token).len(), 2);
        let renewed = fixture.renew(token).await.expect("all nodes reply");
        assert!(matches!(renewed, Renewed::Extended { .. }), "{renewed:?}");
        fixture.until("the node is healed", || fixture.held_on(token).len() == 3).await;
        let inspect = InspectRequest::new(name());
        let seen =
            fixture.nodes[node].inner().inspect(&inspect, fixture.by()).await.expect("a reply");
        let Inspection::Held(holder) = seen.answer else { panic!("expected a holder: {seen:?}") };
        assert_eq!(holder.metadata, attempt.metadata);
        assert_eq!(holder.fencing_token, Some(fence), "the fencing token is restored");
    }
}

/// After a partial raise, the two nodes that keep the lease report different fencing tokens.
#[tokio::test]
async fn heal_writes_the_highest_fencing_token() {
    let fixture = Fixture::new(3);
    let token = rt::fresh_token();
    let fence = fencing_token(&fixture.take(token).await);
    let above = FencingToken::new(fence.as_u64() + 5).expect("in range");
    let raise = RaiseFenceRequest::new(request(token).names, token, above);
    let raised = fixture.nodes[1].inner().raise_fence(&raise, fixture.by()).await.expect("a reply");
    assert_eq!(raised.answer, Raised::Raised);
    fixture.nodes[2].inner().forget();
    let _ = fixture.renew(token).await.expect("all nodes reply");
    fixture.until("the node is healed", || fixture.held_on(token).len() == 3).await;
    let inspect = InspectRequest::new(name());
    let seen = fixture.nodes[2].inner().inspect(&inspect, fixture.by()).await.expect("a reply");
    let Inspection::Held(holder) = seen.answer else { panic!("expected a holder: {seen:?}") };
    assert_eq!(holder.fencing_token, Some(above));
}

#[tokio::test]
async fn lease_lost_on_a_majority_is_not_healed() {
    let fixture = Fixture::new(3);
    let token = rt::fresh_token();
    fixture.hold(token).await;
    fixture.nodes[0].inner().forget();
    fixture.nodes[1].inner().forget();
    // Both nodes are free now, but another client may have held them in the meantime.
    let renewed = fixture.renew(token).await.expect("all nodes reply");
    assert!(matches!(renewed, Renewed::NotHeld(_)), "{renewed:?}");
    assert_eq!(
        fixture.nodes[0].calls(Operation::Heal) + fixture.nodes[1].calls(Operation::Heal),
        0
    );
}

#[tokio::test]
async fn heal_does_not_overwrite_another_holder() {
    let fixture = Fixture::new(3);
    let (token, other) = (rt::fresh_token(), rt::fresh_token());
    fixture.hold(token).await;
    fixture.nodes[2].inner().forget();
    fixture.occupy(2, other).await;
    let renewed = fixture.renew(token).await.expect("all nodes reply");
    assert!(matches!(renewed, Renewed::Extended { .. }), "{renewed:?}");
    fixture.until("the heal is attempted", || fixture.nodes[2].calls(Operation::Heal) == 1).await;
    assert_eq!((fixture.held_on(token), fixture.held_on(other)), (vec![0, 1], vec![2]));
}

#[tokio::test]
async fn heal_that_arrives_after_the_release_is_undone() {
    let fixture = Fixture::new(3);
    let token = rt::fresh_token();
    fixture.hold(token).await;
    fixture.nodes[2].inner().forget();
    fixture.nodes[2].inject(Operation::Heal, Fault::HoldRequest);
    let _ = fixture.renew(token).await.expect("all nodes reply");
    fixture.until("the heal is in flight", || fixture.nodes[2].calls(Operation::Heal) == 1).await;
    let _ = fixture.release(token).await.expect("all nodes reply");
    let before = fixture.nodes[2].calls(Operation::Release);
    fixture.nodes[2].resume();
    let again =
        || fixture.nodes[2].calls(Operation::Release) > before && fixture.held_on(token).is_empty();
    fixture.until("the healed lease is released", again).await;
}

#[tokio::test]
async fn no_heal_begins_once_the_release_has_begun() {
    let fixture = Fixture::new(3);
    let token = rt::fresh_token();
    fixture.hold(token).await;
    fixture.nodes[2].inner().forget();
    // Two nodes reply to the renewal at once. The empty node replies after the release.
    fixture.nodes[2].inject(Operation::Renew, Fault::HoldReply);
    let _ = fixture.renew(token).await.expect("a majority replies");
    let _ = fixture.release(token).await.expect("all nodes reply");
    fixture.nodes[2].resume();
    for _ in 0..100 {
        rt::yield_now().await;
    }
    assert_eq!(fixture.nodes[2].calls(Operation::Heal), 0);
    assert_eq!(fixture.held_on(token), []);
}

#[tokio::test]
async fn renewal_overtaken_by_a_release_sends_no_extra_release() {
    let fixture = Fixture::new(3);
    let token = rt::fresh_token();
    fixture.hold(token).await;
    let late = &fixture.nodes[..2];
    late.iter().for_each(|node| node.inject(Operation::Renew, Fault::HoldRequest));
    let (renewed, ()) = tokio::join!(biased; fixture.renew(token), async {
        let _ = fixture.release(token).await.expect("all nodes reply");
        late.iter().for_each(|node| node.resume());
    });
    assert!(matches!(renewed, Ok(Renewed::NotHeld(_))), "{renewed:?}");
    assert_eq!(fixture.nodes[2].calls(Operation::Release), 1);
    assert_eq!(fixture.held_on(token), []);
}

/// `a` holds two of three nodes, and one of them restarts empty. If that node could vote at once,
/// another client would get a majority while `a` still relies on its lease.
#[tokio::test]
async fn restarted_node_cannot_vote_until_old_leases_expire() {
    let fixture = Fixture::new(3);
    let other = fixture.another();
    // The other client has seen all nodes before.
    let _ = other.connect(fixture.by()).await.expect("all nodes reply");
    fixture.break_nodes([2], &Fault::Fail(StoreErrorKind::Unavailable));
    let a = rt::fresh_token();
    fixture.hold(a).await;
    fixture.clear_faults();
    fixture.nodes[1].inner().restart();
    let by = || fixture.by();
    let first = request(rt::fresh_token());
    let answer = other.acquire(&first, by()).await.expect("a majority replies").answer;
    assert!(matches!(answer, Acquired::Busy(_)), "{answer:?}");
    fixture.until("cleanup is complete", || fixture.held_on(first.token).is_empty()).await;
    // The restart is now known, so the node receives no request.
    let sent = fixture.nodes[1].calls(Operation::Acquire);
    fixture.break_nodes([2], &Fault::Fail(StoreErrorKind::Unavailable));
    let error = other.acquire(&request(rt::fresh_token()), by()).await.expect_err("no quorum");
    assert!(error.to_string().contains("restarted 0 s ago and can grant locks in 6"), "{error}");
    assert_eq!(fixture.nodes[1].calls(Operation::Acquire), sent);
    fixture.clear_faults();
    // The restarted node cannot help the old holder to renew.
    let renewed = fixture.renew(a).await.expect("all nodes reply");
    assert!(matches!(renewed, Renewed::NotHeld(_)), "only one node has the lease: {renewed:?}");
    fixture.clock.advance(ms(61_100));
    let answer =
        other.acquire(&request(rt::fresh_token()), by()).await.expect("all nodes reply").answer;
    let _ = crate::support::granted(answer);
}

/// Shows that only the quarantine prevents two holders in the previous test.
#[tokio::test]
async fn without_quarantine_a_restarted_node_makes_two_majorities() {
    let fixture = Fixture::new(3);
    let other = builder(&fixture.nodes).quarantine(ms(0)).build().expect("valid settings");
    let _ = other.connect(fixture.by()).await.expect("all nodes reply");
    fixture.break_nodes([2], &Fault::Fail(StoreErrorKind::Unavailable));
    fixture.hold(rt::fresh_token()).await;
    fixture.clear_faults();
    fixture.nodes[1].inner().restart();
    let attempt = request(rt::fresh_token());
    let answer = other.acquire(&attempt, fixture.by()).await.expect("all nodes reply").answer;
    let _ = crate::support::granted(answer);
}

/// The next token is derived from the clock, so a node that lost its highest one cannot lower it.
#[tokio::test]
async fn fencing_tokens_increase_after_nodes_lose_data() {
    let fixture = Fixture::new(3);
    let mut last: Option<FencingToken> = None;
    for round in 0..6 {
        let token = rt::fresh_token();
        let fence = fencing_token(&fixture.take(token).await);
        assert!(last < Some(fence), "{last:?} {fence}");
        last = Some(fence);
        let _ = fixture.release(token).await.expect("all nodes reply");
        fixture.nodes[round % 3].inner().forget();
        fixture.clock.advance(ms(1));
    }
}

#[tokio::test]
async fn lost_lease_stays_on_half_of_the_nodes() {
    let (fixture, token) = (Fixture::new(4), rt::fresh_token());
    fixture.occupy(2, token).await;
    fixture.occupy(3, token).await;
    assert!(matches!(fixture.renew(token).await, Ok(Renewed::NotHeld(_))));
    assert!(fixture.nodes.iter().all(|node| node.calls(Operation::Release) == 0));
    assert_eq!(fixture.held_on(token), [2, 3]);
}

#[tokio::test]
async fn partly_lost_set_keeps_its_other_names() {
    let (fixture, token) = (Fixture::new(3), rt::fresh_token());
    fixture.hold(token).await;
    let names = Names::new([name(), LockName::new("lost").expect("a name")]).expect("two names");
    let batch = [RenewRequest::new(names, token, request(token).ttl)];
    let reply = fixture.store.renew(&batch, fixture.by()).await.expect("all nodes reply");
    assert!(matches!(reply.answer[..], [Renewed::NotHeld(_)]));
    assert!(fixture.nodes.iter().all(|node| node.calls(Operation::Release) == 0));
}

/// The silent node may have the same holder, or its successor.
#[tokio::test]
async fn holder_is_confirmed_only_by_a_majority() {
    let fixture = Fixture::new(3);
    fixture.hold(rt::fresh_token()).await;
    let is_identified = async |confirm| {
        let mut inspect = InspectRequest::new(name());
        inspect.confirm = confirm;
        let seen = fixture.store.inspect(&inspect, fixture.by()).await.expect("two nodes reply");
        let Inspection::Held(holder) = seen.answer else { panic!("expected a holder: {seen:?}") };
        holder.proof.is_some()
    };
    fixture.break_nodes([2], &Fault::Fail(StoreErrorKind::Unavailable));
    assert!(is_identified(true).await);
    fixture.nodes[1].inner().forget();
    assert!(is_identified(false).await);
    assert!(!is_identified(true).await);
}
