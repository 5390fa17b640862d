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
        let (Some(mut place), None) = (request.place, request.listener) else { return };
        // The last poll of a wait ends the entry, so that no later hand-off is wasted.
        if place.live.is_zero() {
            return;
        }
        let is_own = |entry: &QueueEntry| entry.token == request.token;
        let names = || request.names.iter();
        let ahead = match names().find_map(|name| table.wait_queue(name).position(is_own)) {
            Some(index) => u32::try_from(index).unwrap_or(u32::MAX),
            None => names().map(|name| table.waiting(name)).max().unwrap_or_default(),
        };
        self.0.insert(request.token, now.saturating_add(place.live));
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
        let covers = |old: &QueueEntry, new: &QueueEntry| {
            let Some(&needed) = self.0.get(&new.token) else { return old == new };
            // The claim follows the round trip, so it differs a little in each request.
            let (old_claim, claim) = (old.claim.as_duration(), new.claim.as_duration());
            old.seen.saturating_add(old.live) >= needed
                && old_claim >= claim - claim / 4
                && *old
                    == QueueEntry {
                        seen: old.seen,
                        live: old.live,
                        claim: old.claim,
                        ..new.clone()
                    }
        };
        stored.iter().all(|old| new.next().is_some_and(|new| covers(old, new)))
            && new.next().is_none()
    }
}
