//! Absolute instants on the clock that a store uses.
//!
//! Deadlines are absolute because a relative delay would be stretched when the machine or the
//! process is suspended. `std::time::Instant` does not count suspended time on every system.

use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};

use super::platform::BOOTTIME;

/// The clock on which a [`Deadline`] counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Clock {
    /// `CLOCK_BOOTTIME`, which counts the time that the machine is suspended.
    Boottime,
    /// `CLOCK_MONOTONIC`, which does not.
    Monotonic,
}

/// An instant on one [`Clock`], in nanoseconds since that clock's start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Deadline {
    clock: Clock,
    at_ns: u64,
}

impl Clock {
    pub(super) fn id(self) -> ClockId {
        match self {
            Clock::Boottime => BOOTTIME,
            Clock::Monotonic => ClockId::Monotonic,
        }
    }

    /// Nanoseconds since the clock's start.
    pub(crate) fn now_ns(self) -> u64 {
        let now = clock_gettime(self.id());
        // Neither clock is ever negative.
        let seconds = u64::try_from(now.tv_sec).unwrap_or(0);
        let nanos = u64::try_from(now.tv_nsec).unwrap_or(0);
        seconds.saturating_mul(NANOS_A_SECOND).saturating_add(nanos)
    }
}

impl Deadline {
    /// The instant `at_ns` on `clock`.
    pub(crate) fn new(clock: Clock, at_ns: u64) -> Self {
        Self { clock, at_ns }
    }

    /// The instant `delay` from now on `clock`.
    pub(crate) fn after(clock: Clock, delay: Duration) -> Self {
        let delay_ns = u64::try_from(delay.as_nanos()).unwrap_or(u64::MAX);
        Self::new(clock, clock.now_ns().saturating_add(delay_ns))
    }

    pub(crate) fn clock(self) -> Clock {
        self.clock
    }

    /// Nanoseconds since the clock's start.
    pub(crate) fn at_ns(self) -> u64 {
        self.at_ns
    }

    pub(crate) fn is_past(self) -> bool {
        self.at_ns <= self.clock.now_ns()
    }

    /// Returns the deadline with less time left. The two may use different clocks.
    pub(crate) fn earliest(self, other: Deadline) -> Deadline {
        if self.left() <= other.left() { self } else { other }
    }

    pub(super) fn earlier_by(self, time: Duration) -> Deadline {
        let time_ns = u64::try_from(time.as_nanos()).unwrap_or(u64::MAX);
        Self::new(self.clock, self.at_ns.saturating_sub(time_ns))
    }

    /// Returns the time until the deadline, or zero if it has passed.
    pub(super) fn left(self) -> Duration {
        Duration::from_nanos(self.at_ns.saturating_sub(self.clock.now_ns()))
    }
}

const NANOS_A_SECOND: u64 = 1_000_000_000;
