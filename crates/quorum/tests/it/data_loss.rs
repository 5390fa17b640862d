//! Tests nodes that lose data. They are healed while a majority holds the lease, and quarantined
//! until older leases must have expired.

use fencelock_store::{
    Fault, Store as _, StoreErrorKind, Verb,
    core::{
        Acquired, FencingToken, InspectRequest, Inspection, LockName, Names, RaiseFenceRequest,
        Raised, RenewRequest, Renewed,
    },
    rt,
};

use crate::support::{World, builder, fenced, ms, name, request};

#[tokio::test]
async fn a_node_that_forgot_the_lease_is_healed_at_the_next_renewal() {
    let world = World::new(3);
    let token = rt::fresh_token();
    let mut asked = request(token);
    asked.metadata = fencelock_store::core::Metadata::new(*b"who=me").expect("short");
    let grant = world.store.acquire(&asked, world.by()).await.expect("all answer");
    let fence = fenced(&crate::support::granted(grant.answer));
    // One after the other forgets; without healing, the second one would end the lease.
    for node in [0, 1, 2, 0] {
        world.clock.advance(ms(10_000));
        world.nodes[node].inner().forget();
        assert_eq!(world.held_on(token).len(), 2);
        let renewed = world.renew(token).await.expect("all answer");
        assert!(matches!(renewed, Renewed::Extended { .. }), "{renewed:?}");
        world.until("it was healed", || world.held_on(token).len() == 3).await;
        let look = InspectRequest::new(name());
        let seen = world.nodes[node].inner().inspect(&look, world.by()).await.expect("it answers");
        let Inspection::Held(holder) = seen.answer else { panic!("it is held: {seen:?}") };
        assert_eq!(holder.metadata, asked.metadata);
        assert_eq!(holder.fencing_token, Some(fence), "later grants are above it there, too");
    }
}

/// A raise reached two of three; one of these forgets, and the two that are left tell two numbers.
#[tokio::test]
async fn a_node_is_healed_with_the_highest_fencing_token_of_the_lease() {
    let world = World::new(3);
    let token = rt::fresh_token();
    let fence = fenced(&world.take(token).await);
    let above = FencingToken::new(fence.as_u64() + 5).expect("in range");
    let raise = RaiseFenceRequest::new(request(token).names, token, above);
    let raised = world.nodes[1].inner().raise_fence(&raise, world.by()).await.expect("it answers");
    assert_eq!(raised.answer, Raised::Raised);
    world.nodes[2].inner().forget();
    let _ = world.renew(token).await.expect("all answer");
    world.until("it was healed", || world.held_on(token).len() == 3).await;
    let look = InspectRequest::new(name());
    let seen = world.nodes[2].inner().inspect(&look, world.by()).await.expect("it answers");
    let Inspection::Held(holder) = seen.answer else { panic!("it is held: {seen:?}") };
    assert_eq!(holder.fencing_token, Some(above));
}

#[tokio::test]
async fn a_heal_is_not_counted_in_the_verdict_that_it_follows() {
    let world = World::new(3);
    let token = rt::fresh_token();
    world.hold(token).await;
    world.nodes[0].inner().forget();
    world.nodes[1].inner().forget();
    // Both could be healed, and nobody else has them: but somebody may have had them meanwhile.
    let renewed = world.renew(token).await.expect("all answer");
    assert!(matches!(renewed, Renewed::NotHeld(_)), "{renewed:?}");
    assert_eq!(world.nodes[0].calls(Verb::Heal) + world.nodes[1].calls(Verb::Heal), 0);
}

#[tokio::test]
async fn a_node_that_somebody_else_has_is_not_healed_and_hinders_nothing() {
    let world = World::new(3);
    let (token, other) = (rt::fresh_token(), rt::fresh_token());
    world.hold(token).await;
    world.nodes[2].inner().forget();
    world.occupy(2, other).await;
    let renewed = world.renew(token).await.expect("all answer");
    assert!(matches!(renewed, Renewed::Extended { .. }), "{renewed:?}");
    world.until("it was tried", || world.nodes[2].calls(Verb::Heal) == 1).await;
    assert_eq!((world.held_on(token), world.held_on(other)), (vec![0, 1], vec![2]));
}

#[tokio::test]
async fn a_heal_that_comes_after_the_release_is_released() {
    let world = World::new(3);
    let token = rt::fresh_token();
    world.hold(token).await;
    world.nodes[2].inner().forget();
    world.nodes[2].plan(Verb::Heal, Fault::HoldRequest);
    let _ = world.renew(token).await.expect("all answer");
    world.until("the heal is on its way", || world.nodes[2].calls(Verb::Heal) == 1).await;
    let _ = world.release(token).await.expect("all answer");
    let before = world.nodes[2].calls(Verb::Release);
    world.nodes[2].let_go();
    let again = || world.nodes[2].calls(Verb::Release) > before && world.held_on(token).is_empty();
    world.until("what was healed is released", again).await;
}

#[tokio::test]
async fn no_heal_begins_once_the_release_has_begun() {
    let world = World::new(3);
    let token = rt::fresh_token();
    world.hold(token).await;
    world.nodes[2].inner().forget();
    // The renewal is answered by two at once, and by the one that forgot after the release.
    world.nodes[2].plan(Verb::Renew, Fault::HoldReply);
    let _ = world.renew(token).await.expect("a majority answers");
    let _ = world.release(token).await.expect("all answer");
    world.nodes[2].let_go();
    for _ in 0..100 {
        rt::yield_now().await;
    }
    assert_eq!(world.nodes[2].calls(Verb::Heal), 0);
    assert_eq!(world.held_on(token), []);
}

#[tokio::test]
async fn a_renewal_that_a_release_overtakes_sends_no_release_of_its_own() {
    let world = World::new(3);
    let token = rt::fresh_token();
    world.hold(token).await;
    let late = &world.nodes[..2];
    late.iter().for_each(|node| node.plan(Verb::Renew, Fault::HoldRequest));
    let (renewed, ()) = tokio::join!(biased; world.renew(token), async {
        let _ = world.release(token).await.expect("all answer");
        late.iter().for_each(|node| node.let_go());
    });
    assert!(matches!(renewed, Ok(Renewed::NotHeld(_))), "{renewed:?}");
    assert_eq!(world.nodes[2].calls(Verb::Release), 1);
    assert_eq!(world.held_on(token), []);
}

/// `a` holds two of three. One of these restarts empty: were it counted for `b` at once, `b` would
/// have two of three while `a` still counts on its lease.
#[tokio::test]
async fn a_node_that_was_restarted_is_granted_nothing_until_no_old_lease_can_run() {
    let world = World::new(3);
    let other = world.another();
    // The other client has seen all nodes before.
    let _ = other.connect(world.by()).await.expect("all answer");
    world.break_nodes([2], &Fault::Fail(StoreErrorKind::Unavailable));
    let a = rt::fresh_token();
    world.hold(a).await;
    world.clear_faults();
    world.nodes[1].inner().restart();
    let by = || world.by();
    let first = request(rt::fresh_token());
    let answer = other.acquire(&first, by()).await.expect("a majority answers").answer;
    assert!(matches!(answer, Acquired::Busy(_)), "{answer:?}");
    world.until("nothing is left", || world.held_on(first.token).is_empty()).await;
    // Known by now: it is not even asked.
    let asked = world.nodes[1].calls(Verb::Acquire);
    world.break_nodes([2], &Fault::Fail(StoreErrorKind::Unavailable));
    let error = other.acquire(&request(rt::fresh_token()), by()).await.expect_err("too few");
    assert!(error.to_string().contains("restarted 0 s ago and can grant locks in 6"), "{error}");
    assert_eq!(world.nodes[1].calls(Verb::Acquire), asked);
    world.clear_faults();
    // What it is renewed and healed for is not new.
    let renewed = world.renew(a).await.expect("all answer");
    assert!(matches!(renewed, Renewed::NotHeld(_)), "one of three was left: {renewed:?}");
    world.clock.advance(ms(61_100));
    let answer = other.acquire(&request(rt::fresh_token()), by()).await.expect("all answer").answer;
    let _ = crate::support::granted(answer);
}

/// The counterexample to the case above: it is the quarantine that keeps the two apart.
#[tokio::test]
async fn without_quarantine_a_restarted_node_makes_two_majorities() {
    let world = World::new(3);
    let other = builder(&world.nodes).quarantine(ms(0)).build().expect("it can work");
    let _ = other.connect(world.by()).await.expect("all answer");
    world.break_nodes([2], &Fault::Fail(StoreErrorKind::Unavailable));
    world.hold(rt::fresh_token()).await;
    world.clear_faults();
    world.nodes[1].inner().restart();
    let asked = request(rt::fresh_token());
    let answer = other.acquire(&asked, world.by()).await.expect("all answer").answer;
    let _ = crate::support::granted(answer);
}

/// A node that lost its highest fencing token does not bring smaller ones back: the next follows
/// the clock.
#[tokio::test]
async fn fencing_tokens_grow_though_nodes_forgot_theirs() {
    let world = World::new(3);
    let mut last: Option<FencingToken> = None;
    for round in 0..6 {
        let token = rt::fresh_token();
        let fence = fenced(&world.take(token).await);
        assert!(last < Some(fence), "{last:?} {fence}");
        last = Some(fence);
        let _ = world.release(token).await.expect("all answer");
        world.nodes[round % 3].inner().forget();
        world.clock.advance(ms(1));
    }
}

#[tokio::test]
async fn lost_lease_stays_on_half_of_the_nodes() {
    let (world, token) = (World::new(4), rt::fresh_token());
    world.occupy(2, token).await;
    world.occupy(3, token).await;
    assert!(matches!(world.renew(token).await, Ok(Renewed::NotHeld(_))));
    assert!(world.nodes.iter().all(|node| node.calls(Verb::Release) == 0));
    assert_eq!(world.held_on(token), [2, 3]);
}

#[tokio::test]
async fn partly_lost_set_keeps_its_other_names() {
    let (world, token) = (World::new(3), rt::fresh_token());
    world.hold(token).await;
    let names = Names::new([name(), LockName::new("lost").expect("a name")]).expect("two names");
    let batch = [RenewRequest::new(names, token, request(token).ttl)];
    let reply = world.store.renew(&batch, world.by()).await.expect("all nodes reply");
    assert!(matches!(reply.answer[..], [Renewed::NotHeld(_)]));
    assert!(world.nodes.iter().all(|node| node.calls(Verb::Release) == 0));
}
