//! Re-entrant holds when nodes fail or disagree on the fencing token.

use fencelock_store::{
    Fault, Operation, Store, StoreError, StoreErrorKind,
    core::{
        FencingToken, InspectRequest, Inspection, Mode, Owner, ReleaseRequest, Released, Token,
    },
    rt,
};

use crate::support::{
    Fixture, assert_no_quorum, fencing_token, granted, ms, name, poll_times, request,
};

const DOWN: Fault = Fault::Fail(StoreErrorKind::Unavailable);

/// Returns three nodes that will each mint a different fencing token.
async fn diverged_nodes() -> Fixture {
    let fixture = Fixture::new(3);
    for (uses, node) in fixture.nodes.iter().enumerate() {
        for _ in 0..uses * 5 {
            let token = rt::fresh_token();
            fixture.occupy(uses, token).await;
            let _ = node
                .release(&ReleaseRequest::new(name(), token), fixture.by())
                .await
                .expect("a reply");
        }
    }
    fixture
}

async fn enter(fixture: &Fixture, owner: &str) -> Result<(Token, FencingToken), StoreError> {
    let mut request = request(rt::fresh_token());
    request.mode = Mode::Owned(Owner::new(owner).expect("an owner"));
    let reply = fixture.another().acquire(&request, fixture.by()).await?;
    Ok((request.token, fencing_token(&granted(reply.answer))))
}

async fn holds(fixture: &Fixture, store: &impl Store) -> u32 {
    match store.inspect(&InspectRequest::new(name()), fixture.by()).await.expect("a reply").answer {
        Inspection::Held(holder) => holder.sharing.expect("a re-entrant lock").holders,
        _ => 0,
    }
}

#[tokio::test]
async fn holds_share_a_fencing_token_and_the_next_owner_gets_a_larger_one() {
    for down in 0..3 {
        let fixture = diverged_nodes().await;
        let (outer, fence) = enter(&fixture, "a").await.expect("a grant");
        fixture.break_nodes([down], &DOWN);
        let (inner, same) = enter(&fixture, "a").await.expect("a grant");
        assert_eq!(same, fence);
        fixture.clear_faults();
        assert_eq!(holds(&fixture, &fixture.store).await, 2);
        for token in [outer, inner] {
            assert_eq!(fixture.release(token).await.expect("a reply"), Released::Held);
        }
        fixture.break_nodes([2], &DOWN);
        assert!(enter(&fixture, "b").await.expect("a grant").1 > fence);
    }
}

#[tokio::test]
async fn a_node_that_missed_the_first_hold_does_not_change_the_fencing_token() {
    let fixture = diverged_nodes().await;
    fixture.break_nodes([2], &DOWN);
    let (_, fence) = enter(&fixture, "a").await.expect("a grant");
    fixture.clear_faults();
    fixture.clock.advance(ms(1_000));
    fixture.nodes[1].inject(Operation::Acquire, Fault::HoldReply);
    let mut inner = Box::pin(enter(&fixture, "a"));
    assert!(poll_times(&mut inner, 20).await.is_none());
    fixture.nodes[1].resume();
    assert_eq!(inner.await.expect("a grant").1, fence);
}

#[tokio::test]
async fn concurrent_first_holds_choose_the_same_fencing_token() {
    let fixture = diverged_nodes().await;
    fixture.nodes.iter().for_each(|node| node.inject(Operation::RaiseFence, Fault::HoldRequest));
    let mut first = Box::pin(enter(&fixture, "a"));
    assert!(poll_times(&mut first, 20).await.is_none());
    let (_, fence) = enter(&fixture, "a").await.expect("a grant");
    fixture.nodes.iter().for_each(|node| node.resume());
    assert_eq!(first.await.expect("a grant").1, fence);
}

#[tokio::test]
async fn renewals_restore_every_hold_on_a_node_that_lost_them() {
    let fixture = diverged_nodes().await;
    let (outer, fence) = enter(&fixture, "a").await.expect("a grant");
    let (inner, _) = enter(&fixture, "a").await.expect("a grant");
    for node in &fixture.nodes {
        fixture.clock.advance(ms(1_000));
        node.inner().forget();
        for token in [outer, inner] {
            assert!(fixture.renew(token).await.expect("a reply").remaining().is_some());
        }
        fixture.until("both holds are restored", || node.calls(Operation::Heal) == 2).await;
        assert_eq!(holds(&fixture, node).await, 2);
    }
    assert_eq!(enter(&fixture, "a").await.expect("a grant").1, fence);
}

#[tokio::test]
async fn a_re_entry_without_a_majority_is_undone_and_leaves_the_outer_hold() {
    let fixture = diverged_nodes().await;
    let (outer, _) = enter(&fixture, "a").await.expect("a grant");
    fixture.break_nodes([0, 1], &DOWN);
    assert_no_quorum(enter(&fixture, "a").await);
    fixture.clear_faults();
    for node in &fixture.nodes {
        assert_eq!(holds(&fixture, node).await, 1);
    }
    assert_eq!(fixture.held_on(outer), [0, 1, 2]);
}
