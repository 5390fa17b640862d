//! Cases for detailed inspection, and for actions against one shared holder.

use fencelock_core::{
    Acquired, Details, InspectRequest, Kind, Mode, NotHeld, Released, Renewed, Retain,
};

use super::{
    Harness,
    sharing::{k, mode_request, owned, permits, queue, queued_request},
    support::{MINUTE, StoreExt as _, assert_unsupported, fenced, metadata, token, unwrap_reply},
};
use crate::{Action, Conditional, Modes, ShareRequest, Store, StoreErrorKind};

async fn details(store: &impl Store) -> Details {
    unwrap_reply(store.details(&InspectRequest::new(k()), store.by()).await)
}

/// Returns whether the store lists shares, which is optional, and leaves the name free.
async fn lists_shares(store: &impl Store) -> bool {
    let holder = token();
    let is_native = store.capabilities().modes == Modes::ALL;
    let mode = if is_native { Mode::Shared } else { Mode::Exclusive };
    if !store.capabilities().modes.supports(&mode) {
        return false;
    }
    let _ = store.take_as(&mode_request(&mode, holder)).await;
    let seen = details(store).await;
    assert!(matches!(seen.state, fencelock_core::Inspection::Held(_)), "{seen:?}");
    let _ = store.unlock(k(), holder).await;
    !seen.shares.is_empty()
}

pub async fn every_share_and_the_limit_are_listed(harness: &impl Harness) {
    let store = harness.fresh().await;
    if !lists_shares(&store).await {
        return;
    }
    let (mut expected, tokens) = (Vec::new(), [(); 20].map(|()| token()));
    for (index, holder) in tokens.into_iter().enumerate() {
        let mut request = mode_request(&permits(1, 30), holder);
        request.metadata = metadata(index.to_string());
        expected.insert(0, (store.take_as(&request).await.fence.token(), request.metadata));
    }
    let shares = details(&store).await.shares;
    assert!(shares.iter().all(|share| share.proof.is_none()));
    let listed: Vec<_> = shares.into_iter().map(|it| (it.fencing_token, it.metadata)).collect();
    assert_eq!(listed, expected);
    for holder in tokens {
        let _ = store.unlock(k(), holder).await;
    }
    let free = details(&store).await;
    assert_eq!((free.shares.len(), free.limit), (0, Some((Kind::Semaphore, 30))));
}

pub async fn the_first_waiters_are_listed_in_order(harness: &impl Harness) {
    let store = harness.fresh().await;
    if !lists_shares(&store).await {
        return;
    }
    let _ = store.take(k(), token()).await;
    let withdrawn = queue(&store, &Mode::Exclusive, 1).await;
    let mut expected = Vec::new();
    let modes = [Mode::Exclusive, Mode::Shared, owned("me")];
    for (index, mode) in modes.iter().cycle().take(Details::MAX_WAITERS + 1).enumerate() {
        let mut request = queued_request(mode, token());
        request.metadata = metadata(index.to_string());
        assert!(matches!(store.send_acquire(&request).await, Acquired::Queued(_)));
        expected.push((request.mode, request.metadata));
    }
    let _ = store.unlock(k(), withdrawn.token).await;
    let seen = details(&store).await;
    assert_eq!(usize::try_from(seen.waiting), Ok(expected.len()));
    let listed: Vec<_> = seen.waiters.into_iter().map(|it| (it.mode, it.metadata)).collect();
    assert_eq!(listed, expected[..Details::MAX_WAITERS]);
    harness.advance(&store, 2 * MINUTE).await;
    assert_eq!(details(&store).await.waiters, []);
}

pub async fn an_action_on_one_share_spares_the_others(harness: &impl Harness) {
    let store = harness.fresh().await;
    let release = Action::ForceRelease(Retain::DEFAULT);
    let apply = async |number, action| {
        store.if_shared(&ShareRequest::new(k(), number, action), store.by()).await
    };
    match apply(fencelock_core::FencingToken::MAX, release).await {
        Err(error) if error.kind() == StoreErrorKind::Unsupported => {
            return assert_unsupported::<()>(Err(error));
        }
        reply => assert_eq!(unwrap_reply(reply), Conditional::HolderChanged),
    }
    let (mode, stuck, healthy) = (permits(1, 2), token(), token());
    let number = fenced(&store.take_as(&mode_request(&mode, stuck)).await);
    let mut unattended = mode_request(&mode, healthy);
    unattended.unattended = true;
    let other = fenced(&store.take_as(&unattended).await);
    let waiter = queue(&store, &mode, 1).await;

    assert_eq!(unwrap_reply(apply(other, Action::Revoke).await), Conditional::Unattended);
    assert_eq!(unwrap_reply(apply(number, Action::Revoke).await), Conditional::Applied);
    for (holder, is_revoked) in [(stuck, true), (healthy, false)] {
        let reply = store.renew_for(k(), holder, MINUTE).await;
        assert!(matches!(reply, Renewed::Extended { revoked, .. } if revoked == is_revoked));
    }

    assert_eq!(unwrap_reply(apply(number, release).await), Conditional::Applied);
    assert_eq!(unwrap_reply(apply(number, release).await), Conditional::HolderChanged);
    assert_eq!(store.renew_for(k(), stuck, MINUTE).await, Renewed::NotHeld(NotHeld::Expired));
    assert_eq!(store.unlock(k(), stuck).await, Released::Expired);
    assert_eq!(store.unlock(k(), waiter.token).await, Released::Held);
    assert_eq!(unwrap_reply(apply(other, release).await), Conditional::Applied);
    store.assert_free(&k()).await;
}
