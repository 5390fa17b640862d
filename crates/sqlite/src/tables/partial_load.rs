//! Loads only the shares that an operation depends on.
//!
//! A full load decodes every share and checks every holder's process, with the file locked. To
//! acquire, renew or release, the rules need only the caller's share, the shares that expire first
//! and last, and the newest one. A single stand-in carries the [`Tally`] of the rest.
//!
//! The name is loaded in full if a share has expired, or if the caller is the one who has to notice
//! that a holder's process has exited: the first waiter, or a caller that would otherwise be refused.

use fencelock_core::{
    AcquireRequest, Acquired, Kind, LockName, Mode, Queued, Share, SharedHolders, StoreTime, Token,
};
use fencelock_store::rt;
use rusqlite::Result;

use crate::tables::{
    queue_entry,
    row::{LockRow, Slot},
    share,
    tally::{Tally, Unloaded},
    transaction::Transaction,
};

/// From this many shares, the indexes save more than they cost.
const INDEXED_FROM: u32 = 32;

/// The operation for which a name is loaded.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Purpose<'r> {
    Acquire(&'r AcquireRequest),
    Renew,
    Release,
}

impl Transaction<'_> {
    /// Loads a name for one operation by `token`.
    pub(crate) fn load_for(
        &self,
        name: &LockName,
        token: Token,
        purpose: Purpose<'_>,
    ) -> Result<Slot> {
        let mut slot = self.load_row(name)?;
        if let Slot::Present(lock) = &mut slot {
            let is_enough = self.load_sample(name, lock, token, purpose)?;
            if is_enough {
                return Ok(slot);
            }
        }

        self.complete(name, slot)
    }

    /// Adds the sampled shares to `lock`. Returns `false` if a full load is needed.
    fn load_sample(
        &self,
        name: &LockName,
        lock: &mut LockRow,
        token: Token,
        purpose: Purpose<'_>,
    ) -> Result<bool> {
        let (Some(crowd), Some(tally)) = (&lock.record.crowd, lock.tally) else { return Ok(false) };
        if !is_worth_sampling(lock.record.kind, tally) {
            return Ok(false);
        }

        self.create_indexes_if_due(tally, purpose)?;
        if !matches!(purpose, Purpose::Renew) && may_reach_max_shares(crowd, tally, lock.waiting) {
            return Ok(false);
        }

        let Some(mut shares) = share::sample(self, name, token)? else { return Ok(false) };
        let Some(last_end) = last_end_of_others(&shares, token) else { return Ok(false) };
        let Some(unsampled) = tally_without(tally, &shares) else { return Ok(false) };
        let has_expired_share = shares.iter().any(|share| share.end <= self.now.lease);
        if has_expired_share {
            return Ok(false);
        }

        if let Purpose::Acquire(request) = purpose {
            let is_holder = shares.iter().any(|share| share.token == token);
            let enters_at_once = lock.waiting == 0 && has_room(crowd, tally, &request.mode);
            let is_decided =
                is_holder || enters_at_once || self.waits_behind_another(name, lock, request)?;
            if !is_decided {
                return Ok(false);
            }
        }

        let unloaded =
            Unloaded { stand_in: rt::fresh_token(), tally: unsampled, end: lock.record.end };
        shares.push(unloaded.to_share(last_end));
        lock.unloaded = Some(unloaded);
        lock.set_shares(shares, self.now);
        Ok(true)
    }

    fn create_indexes_if_due(&self, tally: Tally, purpose: Purpose<'_>) -> Result<()> {
        // A file with a size limit gets no index, because renewals must not need space.
        let needs_indexes = tally.shares >= INDEXED_FROM && !self.is_capped;
        if needs_indexes && matches!(purpose, Purpose::Acquire(_)) {
            share::create_indexes(self)?;
        }
        Ok(())
    }

    fn waits_behind_another(
        &self,
        name: &LockName,
        lock: &LockRow,
        request: &AcquireRequest,
    ) -> Result<bool> {
        if lock.waiting == 0 || request.place.is_none() {
            return Ok(false);
        }

        let Some(stored) = queue_entry::first(self, name)? else { return Ok(false) };
        let Some(head) = stored.place else { return Ok(false) };
        Ok(head.token != request.token && !head.is_expired(self.now.lease))
    }
}

/// Corrects the number of holders in a reply, in which the stand-in counts as one.
pub(crate) fn count_unloaded(answer: &mut Acquired, slots: &[(&LockName, Slot)]) {
    let (Acquired::Busy(busy) | Acquired::Queued(Queued { busy, .. })) = answer else { return };
    let Some(sharing) = &mut busy.holder.sharing else { return };
    let Some((_, slot)) = slots.iter().find(|(name, _)| **name == busy.name) else { return };

    if let Slot::Present(lock) = slot
        && let Some(unloaded) = &lock.unloaded
    {
        let with_stand_in = sharing.holders + unloaded.tally.shares;
        sharing.holders = with_stand_in.saturating_sub(1);
    }
}

fn is_worth_sampling(kind: Kind, tally: Tally) -> bool {
    // The steps of a latch share one expiry, so an operation changes them all.
    let has_separate_leases = matches!(kind, Kind::Lock | Kind::Semaphore);
    has_separate_leases && tally.shares > share::MAX_SAMPLE
}

/// Returns the latest expiry among the shares that do not belong to `token`.
fn last_end_of_others(shares: &[Share], token: Token) -> Option<StoreTime> {
    shares.iter().filter(|share| share.token != token).map(|share| share.end).max()
}

/// Subtracts `shares` from `tally`. Returns `None` if the tally is too small to include them.
fn tally_without(mut tally: Tally, shares: &[Share]) -> Option<Tally> {
    for share in shares {
        tally = tally.minus(share)?;
    }
    Some(tally)
}

/// The rules count shares to enforce the maximum, so they must see all of them near it.
fn may_reach_max_shares(crowd: &SharedHolders, tally: Tally, waiting: u32) -> bool {
    let by_limit = crowd.limit.unwrap_or(u32::MAX).max(tally.shares);
    let by_demand = tally.shares.saturating_add(waiting);
    let most = by_demand.min(by_limit);
    usize::try_from(most).unwrap_or(usize::MAX) >= SharedHolders::MAX_SHARES
}

/// Returns whether the mode fits even if every holder is alive.
fn has_room(crowd: &SharedHolders, tally: Tally, mode: &Mode) -> bool {
    match (mode, crowd.limit) {
        (Mode::Shared, None) => crowd.owner.is_none(),
        (Mode::Owned(owner), None) => crowd.owner.as_ref() == Some(owner),
        (Mode::Permits { permits, limit }, Some(stored)) => {
            tally.weight.saturating_add(*permits) <= stored.min(*limit)
        }
        _ => false,
    }
}
