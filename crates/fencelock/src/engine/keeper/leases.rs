//! The keeper's leases, indexed so that each tick visits only those that are due.

use std::{collections::BTreeMap, sync::Arc};

use fencelock_core::{Moment, RenewalSchedule};

use super::{
    class::{Class, class_of},
    slab::{LeaseRef, Slab},
    timers::Timer,
};
use crate::lease::{LeaseCell, Timing};

#[derive(Default)]
pub(super) struct Leases {
    slab: Slab,
    /// One class per power of two in milliseconds, so about thirty at most.
    classes: BTreeMap<u32, Class>,
}

/// Leases to check and, if due, renew.
pub(super) struct Due {
    pub(super) leases: Vec<LeaseRef>,
    /// The class that counts this batch as running. `None` for leases that appear to have expired.
    pub(super) batch_class: Option<u32>,
}

impl Leases {
    pub(super) fn insert(&mut self, cell: &Arc<LeaseCell>) {
        self.slab.insert(cell);
    }

    pub(super) fn remove(&mut self, cell: &LeaseCell) -> Option<Arc<LeaseCell>> {
        self.slab.remove(cell)
    }

    /// Reschedules a changed lease and returns its due time.
    pub(super) fn reschedule(&mut self, cell: &LeaseCell, schedule: RenewalSchedule) -> Moment {
        match self.slab.find(cell) {
            // The current time is unknown here, and rounding into the past is harmless.
            Some(slot) => self.plan(slot, &cell.timing(schedule), Moment::START),
            None => Moment::NEVER,
        }
    }

    /// Schedules a lease after its batch, unless it was rescheduled in the meantime.
    pub(super) fn settle(&mut self, timer: Timer, timing: &Timing, now: Moment) -> Moment {
        match self.slab.at(timer) {
            Some(_) => self.plan(timer.slot, timing, now),
            None => Moment::NEVER,
        }
    }

    fn plan(&mut self, slot: u32, timing: &Timing, now: Moment) -> Moment {
        let timer = self.slab.plan(slot, timing);
        let id = class_of(timing.term);
        let class = self.classes.entry(id).or_default();
        class.wait(id, timing.due, timing.end, now, timer)
    }

    /// Returns the batches that are due and may start.
    pub(super) fn take(&mut self, schedule: RenewalSchedule, now: Moment, chance: u32) -> Vec<Due> {
        if self.slab.needs_sweep() {
            self.reset_timers();
        }
        self.plan_fresh(schedule, now);

        let mut all = Vec::new();
        let slab = &mut self.slab;
        for (&id, class) in &mut self.classes {
            class.collect_due(id, slab, now);
            let ended = class.ended(id, slab, now);
            if !ended.is_empty() {
                all.push(Due { leases: ended, batch_class: None });
            }

            while let Some(leases) = class.start(id, slab, now, chance) {
                all.push(Due { leases, batch_class: Some(id) });
            }
        }
        all
    }

    fn plan_fresh(&mut self, schedule: RenewalSchedule, now: Moment) {
        let fresh = self.slab.take_fresh();
        for &slot in &fresh {
            if let Some(cell) = self.slab.untimed(slot) {
                let timing = cell.timing(schedule);
                self.plan(slot, &timing, now);
            }
        }
        self.slab.reuse(fresh);
    }

    /// Records the end of a batch. Returns `true` if other leases are ready.
    pub(super) fn finished(&mut self, batch_class: u32) -> bool {
        self.classes.get_mut(&batch_class).is_some_and(Class::finished)
    }

    /// Returns when [`Leases::take`] next has work, ignoring leases added since its last call.
    pub(super) fn next(&self) -> Moment {
        let leases = self.slab.len();
        let each = self.classes.iter().map(|(&id, class)| class.next(id, leases));
        each.min().unwrap_or(Moment::NEVER)
    }

    /// Invalidates all timers, so that the next tick reschedules every lease.
    pub(super) fn reset_timers(&mut self) {
        for class in self.classes.values_mut() {
            class.clear();
        }
        self.slab.reset_timers();
    }

    pub(super) fn cells(&self) -> impl Iterator<Item = &Arc<LeaseCell>> {
        self.slab.cells()
    }

    pub(super) fn len(&self) -> usize {
        self.slab.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.len() == 0
    }
}
