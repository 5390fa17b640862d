//! Spares most polls their write, which would keep the row locked for a network round trip.
//!
//! The entry of a waiter without notifications is stored with more time than it asked for. Until
//! that is used up, the stored entry already lasts as long as a later poll requires.

use std::{borrow::Cow, collections::BTreeMap, time::Duration};

use fencelock_core::{AcquireRequest, EnqueueRequest, LockTable, QueueEntry, StoreTime, Token};

/// The extra time for each position in the queue, so that writes grow only slowly with its length.
/// It is short at the front, where the entry of a dead waiter would soon be granted the lock.
const EXTRA_PER_POSITION: Duration = Duration::from_millis(500);

/// The waiters that have polled in one transaction, each with the time that its entry must reach.
#[derive(Default)]
pub(super) struct Polls(BTreeMap<Token, StoreTime>);

impl Polls {
    /// Adds the extra time to `request` if it is a poll.
    pub(super) fn prolong(
        &mut self,
        request: &mut Cow<'_, AcquireRequest>,
        table: &LockTable,
        now: StoreTime,
    ) {
        let Some(mut place) = request.place else { return };
        if request.listener.is_some() {
            return;
        }
        // The last poll of a wait ends the entry, so that no later hand-off is wasted.
        if place.live.is_zero() {
            return;
        }

        self.0.insert(request.token, now.saturating_add(place.live));

        let ahead = waiters_ahead(request, table);
        let extra = EXTRA_PER_POSITION.saturating_mul(ahead.saturating_add(1));
        place.live = place.live.saturating_add(extra.min(EnqueueRequest::LIVE));
        request.to_mut().place = Some(place);
    }

    /// Returns whether the `stored` queue serves every waiter as well as the `new` one.
    pub(super) fn are_covered_by<'a>(
        &self,
        stored: &[QueueEntry],
        mut new: impl Iterator<Item = &'a QueueEntry>,
    ) -> bool {
        for old in stored {
            let Some(entry) = new.next() else { return false };
            if !self.covers(old, entry) {
                return false;
            }
        }
        new.next().is_none()
    }

    /// Returns whether the `old` entry serves its waiter as well as the `new` one.
    fn covers(&self, old: &QueueEntry, new: &QueueEntry) -> bool {
        let Some(&needed_until) = self.0.get(&new.token) else { return old == new };
        let live_until = old.seen.saturating_add(old.live);
        if live_until < needed_until {
            return false;
        }

        // The claim follows the round trip, so it differs a little in each request.
        let claim = new.claim.as_duration();
        let tolerance = claim / 4;
        if old.claim.as_duration() < claim - tolerance {
            return false;
        }

        let with_old_times =
            QueueEntry { seen: old.seen, live: old.live, claim: old.claim, ..new.clone() };
        *old == with_old_times
    }
}

/// Counts the entries before that of `request`, or those of its longest queue if it has none yet.
fn waiters_ahead(request: &AcquireRequest, table: &LockTable) -> u32 {
    for name in request.names.iter() {
        if let Some(index) = table.wait_queue(name).position(|entry| entry.token == request.token) {
            return u32::try_from(index).unwrap_or(u32::MAX);
        }
    }

    request.names.iter().map(|name| table.waiting(name)).max().unwrap_or_default()
}
