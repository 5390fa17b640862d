//! Separate types for client time and store time, so that they cannot be mixed by accident.

use core::{fmt, time::Duration};

/// A point on the client's clock, in nanoseconds since an arbitrary origin that is fixed for the
/// life of the process.
///
/// The store selects the clock; remote stores use one that advances during suspend. Arithmetic
/// saturates, and the maximum value means "never".
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Default)]
pub struct Moment(u64);

impl Moment {
    /// A moment that never comes.
    pub const NEVER: Self = Self(u64::MAX);
    /// The start of the clock.
    pub const START: Self = Self(0);

    /// Creates a moment from nanoseconds since the clock's origin.
    #[must_use]
    pub const fn from_nanos(nanos: u64) -> Self {
        Self(nanos)
    }

    /// Returns the nanoseconds since the clock's origin.
    #[must_use]
    pub const fn as_nanos(self) -> u64 {
        self.0
    }

    /// Adds a duration, saturating at [`Moment::NEVER`].
    #[must_use]
    pub fn saturating_add(self, span: Duration) -> Self {
        Self(self.0.saturating_add(nanos(span)))
    }

    /// Subtracts a duration, saturating at [`Moment::START`].
    #[must_use]
    pub fn saturating_sub(self, span: Duration) -> Self {
        Self(self.0.saturating_sub(nanos(span)))
    }

    /// Returns the time elapsed since `earlier`, or zero if `earlier` is later.
    #[must_use]
    pub const fn saturating_since(self, earlier: Self) -> Duration {
        Duration::from_nanos(self.0.saturating_sub(earlier.0))
    }
}

/// A point on a store's clock, in microseconds since that clock's origin.
///
/// On Redis, this is the server's wall clock (`TIME`), counted from 1970.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Default)]
pub struct StoreTime(u64);

impl StoreTime {
    /// Creates a time from microseconds since the clock's origin.
    #[must_use]
    pub const fn from_micros(micros: u64) -> Self {
        Self(micros)
    }

    /// Returns the microseconds since the clock's origin.
    #[must_use]
    pub const fn as_micros(self) -> u64 {
        self.0
    }

    /// Adds a duration, saturating on overflow.
    #[must_use]
    pub fn saturating_add(self, span: Duration) -> Self {
        let micros = u64::try_from(span.as_micros()).unwrap_or(u64::MAX);
        Self(self.0.saturating_add(micros))
    }

    /// Returns the time elapsed since `earlier`, or zero if `earlier` is later.
    #[must_use]
    pub const fn saturating_since(self, earlier: Self) -> Duration {
        Duration::from_micros(self.0.saturating_sub(earlier.0))
    }
}

impl fmt::Display for StoreTime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} us", self.0)
    }
}

/// Simultaneous readings of a store's two clocks.
///
/// They are equal on Redis. SQLite times leases with a monotonic clock and derives fencing tokens
/// from the wall clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StoreNow {
    /// The clock used for lease expiry.
    pub lease: StoreTime,
    /// The wall clock, used for fencing tokens and record retention.
    pub wall: StoreTime,
}

impl StoreNow {
    /// Creates a reading for a store with a single clock.
    #[must_use]
    pub const fn same(time: StoreTime) -> Self {
        Self { lease: time, wall: time }
    }
}

fn nanos(span: Duration) -> u64 {
    u64::try_from(span.as_nanos()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arithmetic_saturates_at_never() {
        let late = Moment::from_nanos(u64::MAX - 1);
        assert_eq!(late.saturating_add(Duration::MAX), Moment::NEVER);
        assert_eq!(Moment::START.saturating_sub(Duration::MAX), Moment::START);
        assert_eq!(Moment::START.saturating_since(late), Duration::ZERO);
        assert_eq!(
            StoreTime::from_micros(1).saturating_add(Duration::MAX),
            StoreTime::from_micros(u64::MAX)
        );
    }
}
