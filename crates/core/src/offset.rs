//! Estimates the offset between the store's clock and the local clock from replies.
//!
//! If a request is sent at `t0` and its reply arrives at `t1` with store time `s`, the offset lies
//! between `s - t1` and `s - t0`. These intervals overlap unless the clock was stepped.

use core::time::Duration;

use crate::{Moment, StoreTime};

/// Bounds on the store's time minus the client's time, in microseconds.
#[derive(Clone, Copy, Debug, Default)]
pub struct StoreOffset {
    bounds: Option<Bounds>,
    /// When the reply that revealed the latest backward step arrived.
    stepped_back: Option<Moment>,
}

#[derive(Clone, Copy, Debug)]
struct Bounds {
    least: i128,
    most: i128,
}

/// A detected step of the store's clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ClockStep {
    /// The clock moved forward by at least this much, so leases expire early.
    Forward(Duration),
    /// The clock moved back by at least this much, so leases last longer.
    Back(Duration),
}

impl StoreOffset {
    /// The smallest change treated as a step. Smaller changes are attributed to slewing and
    /// scheduling.
    pub const STEP: Duration = Duration::from_millis(100);

    /// Creates an estimate with no samples.
    #[must_use]
    pub const fn new() -> Self {
        Self { bounds: None, stepped_back: None }
    }

    /// Adds a reply's timestamp, and returns the clock step if only a step can explain it.
    ///
    /// Ignores the reply if its request was in flight when a backward step was detected.
    pub fn handle_reply(
        &mut self,
        at: StoreTime,
        sent: Moment,
        received: Moment,
    ) -> Option<ClockStep> {
        // A delayed reply can show the clock before a backward step, which resembles a forward one.
        if self.stepped_back.is_some_and(|seen| sent < seen) {
            return None;
        }

        let at = i128::from(at.as_micros());
        let seen = Bounds { least: at - micros_up(received), most: at - micros_down(sent) };
        let Some(known) = self.bounds else {
            self.bounds = Some(seen);
            return None;
        };

        // Clocks drift, so report a step only if the old and new bounds are more than `STEP` apart.
        let step = i128::try_from(Self::STEP.as_micros()).unwrap_or(i128::MAX);
        if seen.least > known.most.saturating_add(step) {
            self.bounds = Some(seen);
            return Some(ClockStep::Forward(span(seen.least - known.most)));
        }
        if seen.most < known.least.saturating_sub(step) {
            self.bounds = Some(seen);
            self.stepped_back = Some(received);
            return Some(ClockStep::Back(span(known.least - seen.most)));
        }

        let both = Bounds { least: known.least.max(seen.least), most: known.most.min(seen.most) };
        let overlaps = both.least <= both.most;
        self.bounds = Some(if overlaps { both } else { seen });
        None
    }

    /// Returns a lower bound on the store's time at `moment`, or `None` before the first reply.
    #[must_use]
    pub fn earliest_at(&self, moment: Moment) -> Option<StoreTime> {
        let bounds = self.bounds?;
        Some(shifted(moment, bounds.least))
    }

    /// Returns an upper bound on the store's time at `moment`, for use as a request's deadline.
    ///
    /// Returns `None` before the first reply.
    #[must_use]
    pub fn latest_at(&self, moment: Moment) -> Option<StoreTime> {
        let bounds = self.bounds?;
        Some(shifted(moment, bounds.most))
    }
}

fn shifted(moment: Moment, offset: i128) -> StoreTime {
    let micros = micros_up(moment).saturating_add(offset).max(0);
    StoreTime::from_micros(u64::try_from(micros).unwrap_or(u64::MAX))
}

fn micros_down(moment: Moment) -> i128 {
    i128::from(moment.as_nanos() / 1_000)
}

fn micros_up(moment: Moment) -> i128 {
    i128::from(moment.as_nanos().div_ceil(1_000))
}

fn span(micros: i128) -> Duration {
    Duration::from_micros(u64::try_from(micros).unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn at(ms: u64) -> Moment {
        Moment::from_nanos(ms * 1_000_000)
    }

    fn store(ms: u64) -> StoreTime {
        StoreTime::from_micros(ms * 1_000)
    }

    #[test]
    fn offset_is_unknown_before_the_first_reply() {
        assert_eq!(StoreOffset::new().latest_at(at(5)), None);
    }

    #[test]
    fn steps_are_detected_in_both_directions() {
        let mut offset = StoreOffset::new();
        assert_eq!(offset.handle_reply(store(1_000), at(10), at(12)), None);
        assert_eq!(offset.handle_reply(store(1_010), at(20), at(22)), None);
        let forward = offset.handle_reply(store(32_020), at(30), at(32));
        assert!(matches!(forward, Some(ClockStep::Forward(by)) if by > Duration::from_secs(30)));
        let back = offset.handle_reply(store(1_030), at(40), at(42));
        assert!(matches!(back, Some(ClockStep::Back(by)) if by > Duration::from_secs(30)));
    }

    #[test]
    fn a_reply_from_before_a_backward_step_is_not_a_forward_step() {
        // Requests on different connections need not execute in the order that they were sent.
        for sent in [19, 21] {
            let mut offset = StoreOffset::new();
            assert_eq!(offset.handle_reply(store(9_011), at(10), at(12)), None);
            let back = offset.handle_reply(store(1_023), at(20), at(24));
            assert!(matches!(back, Some(ClockStep::Back(_))), "{back:?}");
            assert_eq!(offset.handle_reply(store(9_022), at(sent), at(25)), None);
            let forward = offset.handle_reply(store(9_025), at(24), at(26));
            assert!(matches!(forward, Some(ClockStep::Forward(_))), "{forward:?}");
        }
    }

    proptest! {
        #[test]
        fn slow_replies_are_not_steps_and_the_bound_holds(
            true_offset_ms in 0u64..1_000_000,
            replies in prop::collection::vec((0u64..5_000, 0u64..2_000, 0u64..2_000), 1..20),
        ) {
            let mut offset = StoreOffset::new();
            let mut now = 0;
            for (pause, out, back) in replies {
                let sent = now + pause;
                let executed = sent + out;
                now = executed + back;
                let reply = offset.handle_reply(
                    store(executed + true_offset_ms), at(sent), at(now),
                );
                prop_assert_eq!(reply, None);
                let latest = offset.latest_at(at(now)).expect("known");
                prop_assert!(latest >= store(now + true_offset_ms));
            }
        }
    }
}
