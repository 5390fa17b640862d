//! A bucketed timer queue, in which inserting and popping stay cheap at any size.
//!
//! Cancelled timers stay queued until they fire, and are then recognised by [`Timer::stamp`].

use std::collections::BTreeMap;

use fencelock_core::Moment;

/// A reference to one version of a slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Timer {
    pub(super) slot: u32,
    /// The timer is current while the slot has the same stamp.
    pub(super) stamp: u32,
}

#[derive(Debug, Default)]
pub(super) struct Timers {
    /// No bucket is empty.
    buckets: BTreeMap<Moment, Vec<Timer>>,
    /// The latest bucket, kept outside the map because a batch's leases mostly share a due time.
    open: Vec<Timer>,
    open_due: Moment,
}

impl Timers {
    pub(super) fn insert(&mut self, due: Moment, timer: Timer) {
        if due != self.open_due {
            self.shut();
            self.open_due = due;
        }
        self.open.push(timer);
    }

    /// Moves the open bucket into the map.
    fn shut(&mut self) {
        if !self.open.is_empty() {
            self.buckets.entry(self.open_due).or_default().append(&mut self.open);
        }
    }

    /// Pops an earliest timer and its due time, if it is due by `by`.
    pub(super) fn pop(&mut self, by: Moment) -> Option<(Moment, Timer)> {
        if !self.open.is_empty() && self.open_due <= by {
            self.shut();
        }

        let mut first = self.buckets.first_entry()?;
        let due = *first.key();
        if due > by {
            return None;
        }

        let timer = first.get_mut().pop();
        if first.get().is_empty() {
            first.remove();
        }
        timer.map(|timer| (due, timer))
    }

    /// Returns the earliest due time.
    pub(super) fn first(&self) -> Moment {
        let shut = self.buckets.first_key_value().map_or(Moment::NEVER, |(&due, _)| due);
        if self.open.is_empty() { shut } else { shut.min(self.open_due) }
    }

    pub(super) fn clear(&mut self) {
        self.buckets.clear();
        self.open.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timers_fire_in_order_and_never_early() {
        let mut timers = Timers::default();
        assert_eq!(timers.first(), Moment::NEVER);
        for slot in [7u32, 3, 9, 3] {
            let due = Moment::from_nanos(u64::from(slot));
            timers.insert(due, Timer { slot, stamp: 0 });
        }
        assert_eq!(timers.first(), Moment::from_nanos(3));
        assert_eq!(timers.pop(Moment::from_nanos(2)), None);
        let mut slots = Vec::new();
        while let Some((_, timer)) = timers.pop(Moment::from_nanos(8)) {
            slots.push(timer.slot);
        }
        assert_eq!(slots, [3, 3, 7]);
        assert_eq!(timers.first(), Moment::from_nanos(9));
    }

    #[test]
    fn interleaved_inserts_keep_their_due_times() {
        let mut timers = Timers::default();
        for slot in 0..9u32 {
            timers.insert(Moment::from_nanos(u64::from(slot % 3)), Timer { slot, stamp: 0 });
        }
        assert_eq!(timers.first(), Moment::START);
        let mut slots = Vec::new();
        while let Some((due, timer)) = timers.pop(Moment::from_nanos(1)) {
            assert_eq!(due, Moment::from_nanos(u64::from(timer.slot % 3)));
            slots.push(timer.slot);
        }
        slots.sort_unstable();
        assert_eq!(slots, [0, 1, 3, 4, 6, 7]);
        timers.clear();
        assert_eq!(timers.first(), Moment::NEVER);
    }
}
