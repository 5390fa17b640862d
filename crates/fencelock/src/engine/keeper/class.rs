//! Schedules renewals for leases whose TTLs, in milliseconds, fall between two consecutive powers
//! of two.
//!
//! ```text
//!   waiting (by due time) ----------------+--> ready (by lease end) ---> batches
//!   exact (retries and deadlines) --------+
//! ```
//!
//! When one lease is due, all that are due within 1/30 of the TTL go with it, except for exact
//! timers. Back-to-back batches cost the server half as much as spread-out ones, because its caches
//! are warm.
//!
//! If the store is slow, leases wait in `ready` and the earliest to expire goes first. Short leases
//! never wait behind requests for long ones.

use std::{sync::Arc, time::Duration};

use fencelock_core::{Moment, RenewRequest, RenewalSchedule};

use super::{
    slab::{LeaseRef, Slab},
    timers::{Timer, Timers},
};

#[derive(Default)]
pub(super) struct Class {
    waiting: Timers,
    exact: Timers,
    ready: Timers,
    /// The number of batches in flight.
    running: usize,
    /// When the next batch may start, ignoring bursts.
    pace: Moment,
}

/// Returns the class for a lease of this duration.
pub(super) fn class_of(term: Duration) -> u32 {
    let millis = u32::try_from(term.as_millis()).unwrap_or(u32::MAX);
    millis.max(1).ilog2()
}

/// Returns the shortest duration in a class.
fn shortest(class: u32) -> Duration {
    Duration::from_millis(1 << class)
}

/// Rounds `moment` down by up to 1/1024 of the TTL, unless the result has passed. Renewing that
/// early is harmless, and two million leases then share a few thousand buckets.
fn coarse(class: u32, moment: Moment, now: Moment) -> Moment {
    const NANOS_PER_MILLI: u64 = 1_000_000;
    const GRAINS_PER_TERM: u64 = 1_024;

    let shortest_term = NANOS_PER_MILLI << class;
    let grain = shortest_term / GRAINS_PER_TERM;
    let nanos = moment.as_nanos();
    let earlier = Moment::from_nanos(nanos - nanos % grain);
    if earlier > now { earlier } else { moment }
}

impl Class {
    /// Enough to keep a connection busy; more at once would only queue up at a slow store.
    pub(super) const RUNNING_MAX: usize = 4;
    /// Renewals due within this fraction of the TTL join one that is due now.
    const SLACK_DIVISOR: u32 = 30;

    /// Sets a timer at `due` for a lease that ends at `end`.
    pub(super) fn wait(
        &mut self,
        class: u32,
        due: Moment,
        end: Moment,
        now: Moment,
        timer: Timer,
    ) -> Moment {
        // Deadlines are never rounded.
        if due >= end {
            self.exact.insert(end, timer);
            return end;
        }

        let at = coarse(class, due, now);
        self.waiting.insert(at, timer);
        at
    }

    /// Moves due and nearly due leases to `ready`.
    pub(super) fn collect_due(&mut self, class: u32, slab: &mut Slab, now: Moment) {
        let soon = now.saturating_add(shortest(class) / Self::SLACK_DIVISOR);
        let collect_until = if self.waiting.first() <= now { soon } else { now };

        while let Some((_, timer)) = self.exact.pop(now).or_else(|| self.waiting.pop(collect_until))
        {
            match slab.at(timer) {
                Some(slot) => self.ready.insert(coarse(class, slot.end(), now), timer),
                None => slab.dropped(),
            }
        }
    }

    /// Returns all ready leases that have expired or are about to.
    pub(super) fn ended(&mut self, class: u32, slab: &mut Slab, now: Moment) -> Vec<LeaseRef> {
        let mut ended = Vec::new();
        // The caller ends or reschedules them. This timer is a fallback.
        let again = now.saturating_add(shortest(class) / 10);

        while let Some((_, timer)) = self.ready.pop(now) {
            let Some(cell) = slab.at(timer).and_then(|slot| slot.cell().map(Arc::clone)) else {
                slab.dropped();
                continue;
            };

            let timer = slab.replace(timer);
            self.exact.insert(again, timer);
            ended.push(LeaseRef { timer, cell });
        }
        ended
    }

    /// Starts a batch if one is due and allowed. It counts as running until [`Class::finished`].
    pub(super) fn start(
        &mut self,
        class: u32,
        slab: &mut Slab,
        now: Moment,
        chance: u32,
    ) -> Option<Vec<LeaseRef>> {
        let gap = gap(class, slab.len());
        if self.running >= Self::RUNNING_MAX || self.next_start(gap) > now {
            return None;
        }

        let mut batch = gather(&mut self.ready, slab);
        if batch.is_empty() {
            return None;
        }

        for kept in &mut batch {
            // Schedule a common retry in case no reply arrives.
            let Some(slot) = slab.at(kept.timer) else { continue };
            let end = slot.end();
            let again = now.saturating_add(RenewalSchedule::pause(slot.term(), chance));
            let again = if again < end { coarse(class, again, now) } else { end };
            kept.timer = slab.replace(kept.timer);
            self.exact.insert(again, kept.timer);
        }

        self.running += 1;
        self.pace = self.pace.max(now).saturating_add(gap);
        Some(batch)
    }

    /// Records the end of a batch. Returns `true` if other leases are ready.
    pub(super) fn finished(&mut self) -> bool {
        debug_assert!(self.running > 0, "no batch is running");
        self.running = self.running.saturating_sub(1);
        self.ready.first() < Moment::NEVER
    }

    /// Returns when this class next has work.
    pub(super) fn next(&self, class: u32, leases: usize) -> Moment {
        let mut ready_due = self.ready.first();
        let can_start_batch = ready_due != Moment::NEVER && self.running < Self::RUNNING_MAX;
        if can_start_batch {
            let start = self.next_start(gap(class, leases));
            ready_due = ready_due.min(start);
        }
        self.waiting.first().min(self.exact.first()).min(ready_due)
    }

    /// Returns the earliest start, allowing a burst of `RUNNING_MAX` batches after a pause.
    fn next_start(&self, gap: Duration) -> Moment {
        let burst = u32::try_from(Self::RUNNING_MAX).unwrap_or(1) - 1;
        self.pace.saturating_sub(gap * burst)
    }

    pub(super) fn clear(&mut self) {
        self.waiting.clear();
        self.exact.clear();
        self.ready.clear();
    }
}

/// Takes leases until the batch is full.
fn gather(timers: &mut Timers, slab: &mut Slab) -> Vec<LeaseRef> {
    let mut batch = Vec::new();
    let mut room = RenewRequest::MAX_BATCH;

    while room > 0
        && let Some((at, timer)) = timers.pop(Moment::NEVER)
    {
        let Some(slot) = slab.at(timer) else {
            slab.dropped();
            continue;
        };

        let keys = slot.keys();
        if keys > room && !batch.is_empty() {
            // A set that does not fit goes first in the next batch.
            timers.insert(at, timer);
            break;
        }

        room = room.saturating_sub(keys);
        if let Some(cell) = slot.cell() {
            batch.push(LeaseRef { timer, cell: Arc::clone(cell) });
        }
    }
    batch
}

/// Returns the gap that spreads all batches over a twelfth of the renewal interval, at most 10 ms.
fn gap(class: u32, leases: usize) -> Duration {
    const LONGEST: Duration = Duration::from_millis(10);
    let batches = u32::try_from(leases / RenewRequest::MAX_BATCH).unwrap_or(u32::MAX);
    let renewal_interval = shortest(class) / 3;
    let spread = renewal_interval / 12;
    (spread / batches.saturating_add(1)).min(LONGEST)
}
