//! A holder whose lease has ended cannot act on its successor's lease, in any mode.

use fencelock_core::{
    Acquired, DowngradeRequest, Downgraded, Exchanged, Forced, Mode, Released, Renewed,
    SetLimitRequest, Shortened,
};

use super::{
    Harness,
    sharing::{
        acquire_new, is_busy, k, mode_request, owned, permits, queue, queued_request, release,
        supports,
    },
    support::{MINUTE, StoreExt as _, secs, token, unwrap_reply},
};
use crate::Store;

#[derive(Clone, Copy, Debug)]
enum End {
    Forced,
    Expired,
    Released,
}

/// Ends a lease in each way, grants the same mode again, and tries every operation with the old
/// token. A request in the mode `rival` must stay excluded.
async fn successor_is_untouched(harness: &impl Harness, mode: Mode, rival: Mode) {
    let store = harness.fresh().await;
    if !supports(&store, |can| can.modes.supports(&mode)).await {
        return;
    }
    let can = store.capabilities().modes;
    for end in [End::Forced, End::Expired, End::Released] {
        let stale = acquire_new(&store, &mode).await;
        match end {
            End::Forced => assert!(matches!(store.force(&k()).await, Forced::Removed(_))),
            End::Expired => harness.advance(&store, MINUTE + secs(1)).await,
            End::Released => release(&store, stale).await,
        }
        let successor = acquire_new(&store, &mode).await;

        let renewed = store.renew_for(k(), stale, secs(3_600)).await;
        assert!(matches!(renewed, Renewed::NotHeld(_)), "{end:?}: {renewed:?}");
        let shortened = store.shorten_to(k(), stale, secs(1)).await;
        assert!(matches!(shortened, Shortened::NotHeld(_)), "{end:?}: {shortened:?}");
        // A store that only has permits need not exchange tokens.
        if can.exclusive {
            let exchanged = store.exchange(k(), stale, token()).await;
            assert!(matches!(exchanged, Exchanged::NotHeld(_)), "{end:?}: {exchanged:?}");
        }
        if can.downgrade {
            let request = DowngradeRequest::new(k(), stale);
            let downgraded = unwrap_reply(store.downgrade(&request, store.by()).await);
            assert!(matches!(downgraded, Downgraded::NotHeld(_)), "{end:?}: {downgraded:?}");
        }
        // A repeated release may get its first reply again.
        let released = store.unlock(k(), stale).await;
        assert!(released != Released::Held || matches!(end, End::Released), "{end:?}");

        assert!(is_busy(&store, &rival).await, "{end:?}");
        let left = store.holder(&k()).await.remaining.expect("the lease must have an expiry");
        assert!(harness.timing().agrees(left, MINUTE), "{end:?}: {left:?}");
        release(&store, successor).await;
        store.assert_free(&k()).await;
    }
}

pub async fn a_stale_writer_cannot_affect_its_successor(harness: &impl Harness) {
    successor_is_untouched(harness, Mode::Exclusive, Mode::Exclusive).await;
}

pub async fn a_stale_reader_cannot_affect_its_successor(harness: &impl Harness) {
    successor_is_untouched(harness, Mode::Shared, Mode::Exclusive).await;
}

pub async fn a_stale_hold_cannot_affect_the_same_owners_next_lock(harness: &impl Harness) {
    successor_is_untouched(harness, owned("job-7"), owned("job-8")).await;
}

pub async fn a_stale_permit_cannot_affect_its_successor(harness: &impl Harness) {
    successor_is_untouched(harness, permits(2, 2), permits(1, 2)).await;
}

pub async fn a_stale_count_down_cannot_affect_the_next_latch(harness: &impl Harness) {
    let store = harness.fresh().await;
    if !supports(&store, |can| can.modes.latch).await {
        return;
    }
    let (step, open) = (Mode::CountDown { count: 2 }, Mode::Opening { count: 2 });
    let first_step = async || {
        if store.capabilities().modes.latch_set_up {
            let _ = unwrap_reply(store.set_limit(&SetLimitRequest::new(k(), 2), store.by()).await);
        }
        acquire_new(&store, &step).await
    };
    let stale = first_step().await;
    assert!(matches!(store.force(&k()).await, Forced::Removed(_)));
    first_step().await;
    let _ = store.unlock(k(), stale).await;
    assert!(is_busy(&store, &open).await);
    acquire_new(&store, &step).await;
    assert!(matches!(
        store.send_acquire(&mode_request(&open, token())).await,
        Acquired::Granted(_)
    ));
}

pub async fn a_stale_party_cannot_affect_the_next_barrier(harness: &impl Harness) {
    let store = harness.fresh().await;
    if !supports(&store, |can| can.modes.barrier).await {
        return;
    }
    let party = Mode::Meeting { parties: 2 };
    let stale = queue(&store, &party, 1).await;
    let _ = store.take_as(&queued_request(&party, token())).await;
    assert!(matches!(store.force(&k()).await, Forced::Removed(_)));
    let successor = queue(&store, &party, 1).await;
    assert_ne!(store.unlock(k(), stale.token).await, Released::Withdrawn);
    let _ = store.take_as(&queued_request(&party, token())).await;
    let _ = store.fetch(&successor).await;
}
