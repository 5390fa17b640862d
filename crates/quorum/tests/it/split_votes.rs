//! Locks whose nodes disagree on the holder.

use fencelock_store::{
    Fault, Store as _, StoreErrorKind,
    core::{Acquired, ForceReleaseRequest, Forced, InspectRequest, Inspection, ListRequest},
    rt,
};

use crate::support::{Fixture, builder, ms, name};

async fn is_listed(fixture: &Fixture) -> bool {
    let mut request = ListRequest::new("");
    loop {
        let page = fixture.store.list(&request, fixture.by()).await.expect("a page").answer;
        if !page.locks.is_empty() || page.next.is_none() {
            return !page.locks.is_empty();
        }
        request.cursor = page.next;
    }
}

/// Tries every subset of nodes, with a different holder on each node.
#[tokio::test]
async fn a_lock_is_reported_free_exactly_when_it_can_be_acquired() {
    for (nodes, needed) in [(3, 2), (3, 3), (4, 3), (5, 3)] {
        for subset in 0..1_u32 << nodes {
            let mut fixture = Fixture::new(nodes);
            fixture.store = builder(&fixture.nodes).quorum(needed).build().expect("valid settings");
            for node in (0..nodes).filter(|node| subset >> node & 1 == 1) {
                fixture.occupy(node, rt::fresh_token()).await;
            }
            let token = rt::fresh_token();
            let is_free = matches!(fixture.acquire(token).await, Ok(Acquired::Granted(_)));
            let _ = fixture.release(token).await.expect("a reply");
            let case = format!("{needed} of {nodes}, held on {subset:b}");

            let seen = fixture.store.inspect(&InspectRequest::new(name()), fixture.by()).await;
            match seen.expect("a reply").answer {
                Inspection::Held(holder) => assert!(!is_free && holder.proof.is_none(), "{case}"),
                other => assert!(is_free, "{case}: {other:?}"),
            }
            assert_eq!(is_listed(&fixture).await, !is_free, "{case}");
            let forced =
                fixture.store.force_release(&ForceReleaseRequest::new(name()), fixture.by()).await;
            assert_eq!(forced.expect("a reply").answer == Forced::WasFree, is_free, "{case}");
        }
    }
}

#[tokio::test]
async fn a_vote_is_split_only_if_no_holder_can_have_a_majority() {
    for has_failed in [false, true] {
        let fixture = Fixture::new(3);
        for node in 0..2 {
            fixture.occupy(node, rt::fresh_token()).await;
            // The holders differ in their fencing tokens, which follow the clock.
            fixture.clock.advance(ms(1));
        }
        if has_failed {
            fixture.break_nodes([1], &Fault::Fail(StoreErrorKind::Unavailable));
        }
        let answer = fixture.acquire(rt::fresh_token()).await.expect("a majority replies");
        let Acquired::Busy(busy) = answer else { panic!("{answer:?}") };
        assert_eq!(busy.is_split, !has_failed);
    }
}
