//! Tests when a ballot is won or lost, how early that is decided, and that a lost one is undone.

use std::{sync::Arc, time::Duration};

use fencelock_quorum::QuorumStore;
use fencelock_store::{
    Fault, ManualClock, MemoryStore, Operation, Outcome, Store, StoreErrorKind,
    core::{
        AcquireRequest, Acquired, InspectRequest, Inspection, LockName, Released, RenewRequest,
        Renewed, Ttl,
    },
    rt,
};

use crate::support::{
    Fixture, TTL, assert_no_quorum, builder, fencing_token, granted, ms, name, request,
};

#[tokio::test]
async fn unavailable_minority_blocks_no_operation() {
    let down = Fault::Fail(StoreErrorKind::Unavailable);
    let silent = Fault::LostRequest;
    for (count, broken, fault) in
        [(5, 2, &down), (5, 2, &silent), (3, 1, &silent), (4, 1, &silent), (7, 3, &down)]
    {
        let fixture = Fixture::new(count);
        fixture.break_nodes(0..broken, fault);
        let token = rt::fresh_token();
        // The clock is frozen, so waiting for an unresponsive node would hang.
        let grant = fixture.take(token).await;
        fencing_token(&grant);
        assert_eq!(grant.remaining, TTL);
        fixture.clock.advance(ms(5_000));
        let renewed = fixture.renew(token).await.expect("a majority replies");
        assert_eq!(renewed.remaining(), Some(TTL));
        let inspect = InspectRequest::new(name());
        let seen = fixture.store.inspect(&inspect, fixture.by()).await.expect("a majority replies");
        assert!(matches!(seen.answer, Inspection::Held(_)), "{seen:?}");
        assert_eq!(fixture.release(token).await.expect("a majority replies"), Released::Held);
    }
}

#[tokio::test]
async fn no_quorum_error_lists_each_node_and_grants_are_released() {
    let fixture = Fixture::new(5);
    fixture.break_nodes(0..2, &Fault::Fail(StoreErrorKind::Unavailable));
    fixture.nodes[2].inject_all(Some(Fault::Fail(StoreErrorKind::Full)));
    let token = rt::fresh_token();
    // The nodes return errors, so no timeout is needed.
    let error = assert_no_quorum(fixture.acquire(token).await);
    assert_eq!(error.outcome(), Outcome::NotDone);
    let text = error.to_string();
    assert!(text.contains("2 of 5 servers are available (3 needed)"), "{text}");
    for node in &fixture.nodes {
        assert!(text.contains(&node.to_string()), "{node} is missing: {text}");
    }
    assert_eq!(text.matches("injected failure").count(), 3, "{text}");
    assert_eq!(text.matches("granted and released").count(), 2, "{text}");
    fixture.clear_faults();
    assert_eq!(fixture.held_on(token), []);
    // The next caller can acquire the lock.
    fixture.hold(rt::fresh_token()).await;
}

#[tokio::test]
async fn unresponsive_majority_fails_at_the_node_timeout() {
    let fixture = Fixture::new(5);
    fixture.break_nodes(0..3, &Fault::LostRequest);
    let (token, started) = (rt::fresh_token(), fixture.clock.now());
    let (result, ()) = tokio::join!(fixture.acquire(token), async {
        fixture.clock.advance(ms(249));
        rt::yield_now().await;
        fixture.clock.advance(ms(1));
    });
    let error = assert_no_quorum(result);
    assert_eq!(error.outcome(), Outcome::NotDone, "the partial grants are rolled back");
    assert_eq!(fixture.clock.now().saturating_since(started), ms(250));
    assert_eq!(fixture.held_on(token), []);
    // Renewals and releases cannot be undone, so their outcome is unknown. By now the nodes get
    // the whole deadline.
    for result in [
        tokio::join!(fixture.renew(token), async { fixture.clock.advance(ms(1_000)) })
            .0
            .map(|_| ()),
        tokio::join!(fixture.release(token), async { fixture.clock.advance(ms(1_000)) })
            .0
            .map(|_| ()),
    ] {
        assert_eq!(assert_no_quorum(result).outcome(), Outcome::Unknown);
    }
}

#[tokio::test]
async fn error_kind_shared_by_all_nodes_is_preserved() {
    let fixture = Fixture::new(3);
    fixture.break_nodes(0..3, &Fault::Fail(StoreErrorKind::Denied));
    let error = fixture.acquire(rt::fresh_token()).await.expect_err("all nodes deny access");
    assert_eq!(error.kind(), StoreErrorKind::Denied, "the error is permanent: {error}");
}

#[tokio::test]
async fn split_vote_is_busy_and_rolled_back() {
    let fixture = Fixture::new(4);
    let other = rt::fresh_token();
    fixture.occupy(0, other).await;
    fixture.occupy(1, other).await;
    let token = rt::fresh_token();
    // Neither client has a majority with two of four nodes.
    let answer = fixture.acquire(token).await.expect("a majority replies");
    assert!(matches!(answer, Acquired::Busy(_)), "{answer:?}");
    assert_eq!((fixture.held_on(token), fixture.held_on(other)), (vec![], vec![0, 1]));
}

#[tokio::test]
async fn busy_reports_when_a_majority_may_be_free() {
    let fixture = Fixture::new(3);
    fixture.occupy(0, rt::fresh_token()).await;
    fixture.clock.advance(ms(10_000));
    fixture.occupy(1, rt::fresh_token()).await;
    let answer = fixture.acquire(rt::fresh_token()).await.expect("a majority replies");
    let Acquired::Busy(busy) = answer else { panic!("expected busy: {answer:?}") };
    assert_eq!(busy.holder.remaining, Some(ms(20_000)), "one more free node makes a majority");
    // With all three nodes held, two leases must expire.
    fixture.occupy(2, rt::fresh_token()).await;
    let answer = fixture.acquire(rt::fresh_token()).await.expect("a majority replies");
    let Acquired::Busy(busy) = answer else { panic!("expected busy: {answer:?}") };
    assert_eq!(busy.holder.remaining, Some(ms(30_000)));
}

#[tokio::test]
async fn late_grants_join_the_lease() {
    let fixture = Fixture::new(5);
    for node in [3, 4] {
        fixture.nodes[node].inject(Operation::Acquire, Fault::HoldRequest);
    }
    let token = rt::fresh_token();
    fixture.hold(token).await;
    assert_eq!(fixture.held_on(token), [0, 1, 2]);
    for node in [3, 4] {
        fixture.nodes[node].resume();
    }
    fixture.until("the late grants arrive", || fixture.held_on(token) == [0, 1, 2, 3, 4]).await;
    // The late grants count, so two of the first three nodes can fail.
    fixture.break_nodes(0..2, &Fault::Fail(StoreErrorKind::Unavailable));
    let renewed = fixture.renew(token).await.expect("a majority replies");
    assert!(matches!(renewed, Renewed::Extended { .. }), "{renewed:?}");
}

/// A release is often sent before the slowest nodes have replied to the acquire.
#[tokio::test]
async fn late_grant_is_released_again_only_if_the_release_missed_it() {
    for (fault, releases) in [(Fault::HoldReply, 1), (Fault::HoldRequest, 2)] {
        let fixture = Fixture::new(5);
        let (token, late) = (rt::fresh_token(), &fixture.nodes[4]);
        late.inject(Operation::Acquire, fault);
        fixture.hold(token).await;
        assert_eq!(fixture.release(token).await.expect("all nodes reply"), Released::Held);
        late.resume();
        fixture.until("the release is sent", || late.calls(Operation::Release) >= releases).await;
        for _ in 0..100 {
            rt::yield_now().await;
        }
        let is_swept = || format!("{:?}", fixture.store).contains("sweeping: 0");
        fixture.until("the sweeper is idle", is_swept).await;
        assert_eq!(late.calls(Operation::Release), releases);
        fixture.until("the lock is free", || fixture.held_on(token).is_empty()).await;
    }
}

#[tokio::test]
async fn ballot_that_outlasts_the_ttl_is_rolled_back() {
    let fixture = Fixture::new(5);
    for node in [2, 3, 4] {
        fixture.nodes[node].inject(Operation::Acquire, Fault::HoldReply);
    }
    let token = rt::fresh_token();
    let mut attempt = request(token);
    attempt.ttl = Ttl::new(ms(100)).expect("a ttl");
    let (result, ()) = tokio::join!(fixture.store.acquire(&attempt, fixture.by()), async {
        fixture.clock.advance(ms(100));
    });
    assert_no_quorum(result);
    assert_eq!(fixture.held_on(token), []);
}

#[tokio::test]
async fn ttl_above_the_maximum_is_rejected() {
    let fixture = Fixture::new(3);
    let mut attempt = request(rt::fresh_token());
    attempt.ttl = Ttl::new(Duration::from_secs(61)).expect("a ttl");
    let error =
        fixture.store.acquire(&attempt, fixture.by()).await.expect_err("the ttl is too long");
    assert_eq!(error.kind(), StoreErrorKind::Config, "{error}");
    assert_eq!(fixture.nodes[0].calls(Operation::Acquire), 0);
}

#[tokio::test]
async fn larger_quorum_is_enforced_and_invalid_settings_are_rejected() {
    let fixture = Fixture::new(5);
    let all = builder(&fixture.nodes).quorum(4).build().expect("valid settings");
    fixture.break_nodes(0..2, &Fault::Fail(StoreErrorKind::Unavailable));
    let attempt = request(rt::fresh_token());
    assert_no_quorum(all.acquire(&attempt, fixture.by()).await);
    // The token of a lost ballot cannot be reused.
    let attempt = request(rt::fresh_token());
    let _ = granted(
        fixture.store.acquire(&attempt, fixture.by()).await.expect("three nodes reply").answer,
    );
    for wrong in [0, 1, 2, 6] {
        let error = builder(&fixture.nodes).quorum(wrong).build().expect_err("no majority");
        assert_eq!(error.kind(), StoreErrorKind::Config, "{error}");
    }
    let twice = [fixture.nodes[0].clone(), fixture.nodes[0].clone()];
    assert_eq!(builder(&twice).build().expect_err("a duplicate").kind(), StoreErrorKind::Config);
    let short = builder(&fixture.nodes).quarantine(Duration::from_secs(1)).build();
    assert_eq!(short.expect_err("the quarantine is too short").kind(), StoreErrorKind::Config);
    assert_eq!(builder(&[]).build().expect_err("no node").kind(), StoreErrorKind::Config);
}

#[tokio::test]
async fn duplicate_server_is_a_config_error() {
    let clock = ManualClock::new();
    let (one, other) = (MemoryStore::manual(clock.clone()), MemoryStore::manual(clock.clone()));
    let nodes: [Arc<dyn Store>; 3] =
        [Arc::new(one.clone()), Arc::new(one.clone()), Arc::new(other)];
    let store = QuorumStore::builder(nodes).build().expect("valid settings");
    let by = clock.now().saturating_add(ms(1_000));
    let error = store.acquire(&request(rt::fresh_token()), by).await.map(|reply| reply.answer);
    let error = error.expect_err("one server has two votes");
    assert_eq!((error.kind(), error.outcome()), (StoreErrorKind::Config, Outcome::NotDone));
    assert!(error.to_string().contains("are one server"), "{error}");
    let seen = one.inspect(&InspectRequest::new(name()), by).await.expect("a reply").answer;
    assert!(matches!(seen, Inspection::Free { .. }), "the grant was not released: {seen:?}");
}

/// The lease with the excessive ttl is tried in the middle of a batch, at its start, and alone.
#[tokio::test]
async fn excessive_ttl_does_not_affect_other_renewals_in_the_batch() {
    let fixture = Fixture::new(3);
    let store = builder(&fixture.nodes).max_ttl(TTL).build().expect("valid settings");
    let [first, excessive, last] = ["first", "greedy", "last"].map(|at| {
        let mut lease = request(rt::fresh_token());
        lease.names = LockName::new(at).expect("a name").into();
        lease
    });
    for lease in [&first, &excessive, &last] {
        let _ = granted(store.acquire(lease, fixture.by()).await.expect("all nodes reply").answer);
    }
    fixture.clock.advance(ms(1_000));
    let renewal = |lease: &AcquireRequest, ttl: Duration| {
        RenewRequest::new(lease.names.clone(), lease.token, Ttl::new(ttl).expect("a ttl"))
    };
    let too_long = TTL + ms(1);
    for batch in [
        vec![renewal(&first, TTL), renewal(&excessive, too_long), renewal(&last, TTL)],
        vec![renewal(&excessive, too_long), renewal(&last, TTL)],
    ] {
        let renewed = store.renew(&batch, fixture.by()).await.expect("all nodes reply").answer;
        assert_eq!(renewed.len(), batch.len());
        for (attempt, renewed) in batch.iter().zip(&renewed) {
            match attempt.token == excessive.token {
                true => assert_eq!(*renewed, Renewed::Unknown),
                false => assert_eq!(renewed.remaining(), Some(TTL)),
            }
        }
    }
    let alone = [renewal(&excessive, too_long)];
    let error = store.renew(&alone, fixture.by()).await.expect_err("no valid renewal");
    assert_eq!((error.kind(), error.outcome()), (StoreErrorKind::Config, Outcome::NotDone));
    let unchanged = [renewal(&excessive, TTL)];
    let renewed = store.renew(&unchanged, fixture.by()).await.expect("all nodes reply").answer;
    assert_eq!(renewed[0].remaining(), Some(TTL), "the lease is still held");
}
