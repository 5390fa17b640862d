//! Locks whose nodes disagree on the holder.

use fencelock_store::{
    Store as _,
    core::{Acquired, ForceReleaseRequest, Forced, InspectRequest, Inspection, ListRequest},
    rt,
};

use crate::support::{World, builder, name};

async fn is_listed(world: &World) -> bool {
    let mut request = ListRequest::new("");
    loop {
        let page = world.store.list(&request, world.by()).await.expect("a page").answer;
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
            let mut world = World::new(nodes);
            world.store = builder(&world.nodes).quorum(needed).build().expect("valid settings");
            for node in (0..nodes).filter(|node| subset >> node & 1 == 1) {
                world.occupy(node, rt::fresh_token()).await;
            }
            let token = rt::fresh_token();
            let is_free = matches!(world.acquire(token).await, Ok(Acquired::Granted(_)));
            let _ = world.release(token).await.expect("a reply");
            let case = format!("{needed} of {nodes}, held on {subset:b}");

            let seen = world.store.inspect(&InspectRequest::new(name()), world.by()).await;
            match seen.expect("a reply").answer {
                Inspection::Held(holder) => assert!(!is_free && holder.proof.is_none(), "{case}"),
                other => assert!(is_free, "{case}: {other:?}"),
            }
            assert_eq!(is_listed(&world).await, !is_free, "{case}");
            let forced =
                world.store.force_release(&ForceReleaseRequest::new(name()), world.by()).await;
            assert_eq!(forced.expect("a reply").answer == Forced::WasFree, is_free, "{case}");
        }
    }
}
