//! Re-entrant holds when nodes fail or disagree on the fencing token.

use fencelock_store::{
    Fault, Store, StoreError, StoreErrorKind, Verb,
    core::{
        FencingToken, InspectRequest, Inspection, Mode, Owner, ReleaseRequest, Released, Token,
    },
    rt,
};

use crate::support::{World, assert_no_quorum, fenced, granted, ms, name, poll_times, request};

const DOWN: Fault = Fault::Fail(StoreErrorKind::Unavailable);

/// Returns three nodes that will each mint a different fencing token.
async fn uneven() -> World {
    let world = World::new(3);
    for (uses, node) in world.nodes.iter().enumerate() {
        for _ in 0..uses * 5 {
            let token = rt::fresh_token();
            world.occupy(uses, token).await;
            let _ = node
                .release(&ReleaseRequest::new(name(), token), world.by())
                .await
                .expect("a reply");
        }
    }
    world
}

async fn enter(world: &World, owner: &str) -> Result<(Token, FencingToken), StoreError> {
    let mut request = request(rt::fresh_token());
    request.mode = Mode::Owned(Owner::new(owner).expect("an owner"));
    let reply = world.another().acquire(&request, world.by()).await?;
    Ok((request.token, fenced(&granted(reply.answer))))
}

async fn holds(world: &World, store: &impl Store) -> u32 {
    match store.inspect(&InspectRequest::new(name()), world.by()).await.expect("a reply").answer {
        Inspection::Held(holder) => holder.sharing.expect("a re-entrant lock").holders,
        _ => 0,
    }
}

#[tokio::test]
async fn holds_share_a_fencing_token_and_the_next_owner_gets_a_larger_one() {
    for down in 0..3 {
        let world = uneven().await;
        let (outer, fence) = enter(&world, "a").await.expect("a grant");
        world.break_nodes([down], &DOWN);
        let (inner, same) = enter(&world, "a").await.expect("a grant");
        assert_eq!(same, fence);
        world.clear_faults();
        assert_eq!(holds(&world, &world.store).await, 2);
        for token in [outer, inner] {
            assert_eq!(world.release(token).await.expect("a reply"), Released::Held);
        }
        world.break_nodes([2], &DOWN);
        assert!(enter(&world, "b").await.expect("a grant").1 > fence);
    }
}

#[tokio::test]
async fn a_node_that_missed_the_first_hold_does_not_change_the_fencing_token() {
    let world = uneven().await;
    world.break_nodes([2], &DOWN);
    let (_, fence) = enter(&world, "a").await.expect("a grant");
    world.clear_faults();
    world.clock.advance(ms(1_000));
    world.nodes[1].plan(Verb::Acquire, Fault::HoldReply);
    let mut inner = Box::pin(enter(&world, "a"));
    assert!(poll_times(&mut inner, 20).await.is_none());
    world.nodes[1].let_go();
    assert_eq!(inner.await.expect("a grant").1, fence);
}

#[tokio::test]
async fn concurrent_first_holds_choose_the_same_fencing_token() {
    let world = uneven().await;
    world.nodes.iter().for_each(|node| node.plan(Verb::RaiseFence, Fault::HoldRequest));
    let mut first = Box::pin(enter(&world, "a"));
    assert!(poll_times(&mut first, 20).await.is_none());
    let (_, fence) = enter(&world, "a").await.expect("a grant");
    world.nodes.iter().for_each(|node| node.let_go());
    assert_eq!(first.await.expect("a grant").1, fence);
}

#[tokio::test]
async fn renewals_restore_every_hold_on_a_node_that_lost_them() {
    let world = uneven().await;
    let (outer, fence) = enter(&world, "a").await.expect("a grant");
    let (inner, _) = enter(&world, "a").await.expect("a grant");
    for node in &world.nodes {
        world.clock.advance(ms(1_000));
        node.inner().forget();
        for token in [outer, inner] {
            assert!(world.renew(token).await.expect("a reply").remaining().is_some());
        }
        world.until("both holds are restored", || node.calls(Verb::Heal) == 2).await;
        assert_eq!(holds(&world, node).await, 2);
    }
    assert_eq!(enter(&world, "a").await.expect("a grant").1, fence);
}

#[tokio::test]
async fn a_re_entry_without_a_majority_is_undone_and_leaves_the_outer_hold() {
    let world = uneven().await;
    let (outer, _) = enter(&world, "a").await.expect("a grant");
    world.break_nodes([0, 1], &DOWN);
    assert_no_quorum(enter(&world, "a").await);
    world.clear_faults();
    for node in &world.nodes {
        assert_eq!(holds(&world, node).await, 1);
    }
    assert_eq!(world.held_on(outer), [0, 1, 2]);
}
