//! Re-entrant holds when nodes fail or disagree on the fencing token.

use fencelock_store::{
    Fault, Operation, Store, StoreError, StoreErrorKind,
    core::{
        FencingToken, InspectRequest, Inspection, Mode, Owner, ReleaseRequest, Released,
        RenewRequest, Token,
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
async fn next_owner_exceeds_both_tokens_of_holds_that_reached_different_nodes() {
    for down in 0..3 {
        let fixture = diverged_nodes().await;
        let delay_next_write = |nodes: &[usize]| {
            for &node in nodes {
                fixture.nodes[node].inject(Operation::RaiseFence, Fault::HoldRequest);
            }
        };

        // A rival's partial grant keeps the first hold from the node with the highest token.
        let rival = rt::fresh_token();
        fixture.occupy(2, rival).await;
        delay_next_write(&[0, 1]);
        let mut first = Box::pin(enter(&fixture, "a"));
        assert!(poll_times(&mut first, 20).await.is_none());

        let _ = fixture.release(rival).await.expect("a reply");
        delay_next_write(&[0, 1, 2]);
        let mut second = Box::pin(enter(&fixture, "a"));
        assert!(poll_times(&mut second, 20).await.is_none());

        fixture.nodes.iter().for_each(|node| node.resume());
        let (first_hold, first_token) = first.await.expect("a grant");
        let (second_hold, second_token) = second.await.expect("a grant");
        assert!(first_token < second_token, "this test needs two different tokens");

        for hold in [first_hold, second_hold] {
            assert_eq!(fixture.release(hold).await.expect("a reply"), Released::Held);
        }

        fixture.break_nodes([down], &DOWN);

        let (_, next_token) = enter(&fixture, "b").await.expect("a grant");
        assert!(next_token > second_token, "node {down} is down");
    }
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

fn owned_by(owner: &str) -> Mode {
    Mode::Owned(Owner::new(owner).expect("an owner"))
}

/// Makes node 2 miss the inspections of a heal, so that node 0's holder is as likely as node 1's.
fn miss_inspections(fixture: &Fixture) {
    for _ in 0..2 {
        fixture.nodes[2].inject(Operation::Inspect, DOWN);
    }
}

/// Renews a lease that node 0 lacks, and returns how many heals that sends.
async fn heals_after_renewal(fixture: &Fixture, token: Token, mode: Option<Mode>) -> u64 {
    let mut renewal = RenewRequest::new(name(), token, request(token).ttl);
    renewal.mode = mode;

    let renewed = fixture.store.renew(&[renewal], fixture.by()).await.expect("a reply").answer;
    assert!(renewed[0].remaining().is_some(), "{renewed:?}");

    // These nodes reply at once, so any heal follows its inspection in the same poll.
    fixture.until("the lock is inspected", || fixture.nodes[2].calls(Operation::Inspect) > 0).await;
    fixture.nodes.iter().map(|node| node.calls(Operation::Heal)).sum()
}

/// Takes the lock in `mode` on `nodes` only.
async fn occupy_as(fixture: &Fixture, nodes: &[usize], mode: &Mode) -> Token {
    let mut request = request(rt::fresh_token());
    request.mode = mode.clone();

    for &node in nodes {
        let reply = fixture.nodes[node].acquire(&request, fixture.by()).await.expect("a reply");
        let _ = granted(reply.answer);
    }
    request.token
}

#[tokio::test]
async fn lease_is_not_healed_as_a_hold_of_another_owner() {
    for (mode, is_known) in [(owned_by("a"), true), (owned_by("a"), false), (Mode::Exclusive, true)]
    {
        let fixture = Fixture::new(3);
        occupy_as(&fixture, &[0], &owned_by("b")).await;
        let token = occupy_as(&fixture, &[1, 2], &mode).await;
        miss_inspections(&fixture);

        let heals = heals_after_renewal(&fixture, token, is_known.then_some(mode.clone())).await;

        assert_eq!(heals, 0, "{mode:?}, known: {is_known}");
    }
}

#[tokio::test]
async fn hold_is_healed_if_the_inspection_shows_its_token() {
    let fixture = Fixture::new(3);
    let token = occupy_as(&fixture, &[1, 2], &owned_by("a")).await;
    miss_inspections(&fixture);

    let heals = heals_after_renewal(&fixture, token, None).await;

    assert_eq!(heals, 1);
}

#[tokio::test]
async fn hold_is_healed_if_the_inspection_shows_only_its_owner() {
    for is_known in [true, false] {
        let fixture = Fixture::new(3);
        let mode = owned_by("a");
        // The inspection describes the node with fewer holds, which is the one that lacks this hold.
        occupy_as(&fixture, &[0, 1, 2], &mode).await;
        let token = occupy_as(&fixture, &[1, 2], &mode).await;
        miss_inspections(&fixture);

        let heals = heals_after_renewal(&fixture, token, is_known.then_some(mode)).await;

        assert_eq!(heals, 1, "known: {is_known}");
    }
}

#[tokio::test]
async fn late_heal_does_not_bring_back_an_outdated_fencing_token() {
    let fixture = Fixture::new(3);
    let hold = occupy_as(&fixture, &[1, 2], &owned_by("a")).await;
    let late_node = &fixture.nodes[0];
    late_node.inject(Operation::Heal, Fault::HoldRequest);
    let _ = fixture.renew(hold).await.expect("a reply");
    fixture.until("a heal is sent", || late_node.calls(Operation::Heal) == 1).await;

    // Node 1 misses the release, and the other two grant the lock to another holder.
    let release = ReleaseRequest::new(name(), hold);
    let _ = fixture.nodes[2].release(&release, fixture.by()).await.expect("a reply");
    let rival = rt::fresh_token();
    let rival_token = fencing_token(&fixture.take(rival).await);
    let _ = fixture.release(rival).await.expect("a reply");

    late_node.resume();
    fixture.until("the heal arrives", || fixture.holder(0) == Some(hold)).await;
    fixture.break_nodes([2], &DOWN);
    let (_, next_token) = enter(&fixture, "a").await.expect("a grant");

    assert!(next_token > rival_token, "{next_token:?} follows {rival_token:?}");
}
