//! A slab of leases with constant-time insertion and removal.
//!
//! Each slot has a stamp that changes with its timer. A timer with an old stamp was replaced or
//! belongs to a removed lease.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use fencelock_core::Moment;

use super::timers::Timer;
use crate::lease::{LeaseCell, Timing};

#[derive(Default)]
pub(super) struct Slab {
    slots: Vec<Slot>,
    free: Vec<u32>,
    /// Slots filled since the last tick, which have no timer yet. Some may be empty again.
    fresh: Vec<u32>,
    /// The number of queued timers with an old stamp.
    stale: usize,
}

#[derive(Default)]
pub(super) struct Slot {
    cell: Option<Arc<LeaseCell>>,
    /// The lease's timing when its timer was set.
    end: Moment,
    term: Duration,
    keys: usize,
    stamp: u32,
    /// Whether a timer with the current stamp is queued.
    timed: bool,
    /// Whether the slot is listed in `Slab::fresh`.
    fresh: bool,
}

/// A lease selected for a batch.
pub(super) struct LeaseRef {
    pub(super) timer: Timer,
    pub(super) cell: Arc<LeaseCell>,
}

impl Slab {
    /// Adds a lease. Its timer is deferred to the next tick, because most leases end before that.
    pub(super) fn insert(&mut self, cell: &Arc<LeaseCell>) {
        let index = match self.free.pop() {
            Some(index) => index,
            None => {
                self.slots.push(Slot::default());
                index(self.slots.len() - 1)
            }
        };

        let slot = &mut self.slots[index as usize];
        debug_assert!(slot.cell.is_none(), "a free slot is empty");
        slot.cell = Some(Arc::clone(cell));
        if !slot.fresh {
            slot.fresh = true;
            self.fresh.push(index);
        }

        // Zero means that the lease is not registered.
        let index_plus_one = index as usize + 1;
        cell.slot.store(index_plus_one, Ordering::Release);
    }

    /// Removes a lease and returns it for the caller to drop.
    pub(super) fn remove(&mut self, cell: &LeaseCell) -> Option<Arc<LeaseCell>> {
        let index_plus_one = cell.slot.swap(0, Ordering::AcqRel);
        let index = index_plus_one.checked_sub(1)?;
        let index = self::index(index);

        let slot = self.slots.get_mut(index as usize)?;
        let kept = slot.cell.take();
        if kept.is_some() {
            self.free.push(index);
            self.restamp(index);
        }
        kept
    }

    pub(super) fn find(&self, cell: &LeaseCell) -> Option<u32> {
        let index_plus_one = cell.slot.load(Ordering::Acquire);
        index_plus_one.checked_sub(1).map(index)
    }

    /// Returns the slots filled since the last call.
    pub(super) fn take_fresh(&mut self) -> Vec<u32> {
        let fresh = std::mem::take(&mut self.fresh);
        for &index in &fresh {
            self.slots[index as usize].fresh = false;
        }
        fresh
    }

    /// Recycles the allocation from [`Slab::take_fresh`].
    pub(super) fn reuse(&mut self, mut fresh: Vec<u32>) {
        fresh.clear();
        if self.fresh.is_empty() {
            self.fresh = fresh;
        }
    }

    /// Returns the slot's lease if it has no timer.
    pub(super) fn untimed(&self, index: u32) -> Option<&Arc<LeaseCell>> {
        let slot = &self.slots[index as usize];
        if slot.timed { None } else { slot.cell.as_ref() }
    }

    /// Creates a timer for a slot and invalidates the previous one.
    pub(super) fn plan(&mut self, index: u32, timing: &Timing) -> Timer {
        self.restamp(index);

        let slot = &mut self.slots[index as usize];
        slot.end = timing.end;
        slot.term = timing.term;
        slot.keys = timing.keys;
        slot.timed = true;
        Timer { slot: index, stamp: slot.stamp }
    }

    /// Replaces a current timer that was popped from its queue.
    pub(super) fn replace(&mut self, timer: Timer) -> Timer {
        let slot = &mut self.slots[timer.slot as usize];
        debug_assert!(slot.timed && slot.stamp == timer.stamp, "the timer must be current");
        slot.stamp = slot.stamp.wrapping_add(1);
        Timer { stamp: slot.stamp, ..timer }
    }

    fn restamp(&mut self, index: u32) {
        let slot = &mut self.slots[index as usize];
        slot.stamp = slot.stamp.wrapping_add(1);
        if slot.timed {
            slot.timed = false;
            self.stale += 1;
        }
    }

    /// Returns the timer's slot, or `None` if the timer is stale.
    pub(super) fn at(&self, timer: Timer) -> Option<&Slot> {
        let slot = &self.slots[timer.slot as usize];
        if slot.stamp == timer.stamp { Some(slot) } else { None }
    }

    /// Records that a stale timer was popped.
    pub(super) fn dropped(&mut self) {
        debug_assert!(self.stale > 0, "a stale timer was not counted");
        self.stale = self.stale.saturating_sub(1);
    }

    /// Returns `true` if most timers are stale.
    pub(super) fn needs_sweep(&self) -> bool {
        /// Below this a sweep is not worth it.
        const STALE_MIN: usize = 4_096;
        self.stale > STALE_MIN.max(2 * self.len())
    }

    /// Invalidates all timers, so that the next tick reschedules every lease.
    pub(super) fn reset_timers(&mut self) {
        self.fresh.clear();
        for (index, slot) in (0u32..).zip(&mut self.slots) {
            slot.stamp = slot.stamp.wrapping_add(1);
            slot.timed = false;
            slot.fresh = slot.cell.is_some();
            if slot.fresh {
                self.fresh.push(index);
            }
        }
        self.stale = 0;
    }

    pub(super) fn cells(&self) -> impl Iterator<Item = &Arc<LeaseCell>> {
        self.slots.iter().filter_map(|slot| slot.cell.as_ref())
    }

    pub(super) fn len(&self) -> usize {
        self.slots.len() - self.free.len()
    }
}

impl Slot {
    pub(super) fn end(&self) -> Moment {
        self.end
    }

    pub(super) fn term(&self) -> Duration {
        self.term
    }

    pub(super) fn keys(&self) -> usize {
        self.keys
    }

    pub(super) fn cell(&self) -> Option<&Arc<LeaseCell>> {
        self.cell.as_ref()
    }
}

/// A slab of more leases than this would not fit into memory.
fn index(index: usize) -> u32 {
    u32::try_from(index).unwrap_or(u32::MAX)
}
