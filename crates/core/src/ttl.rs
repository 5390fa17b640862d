//! The time to live (TTL) of a lease.

use core::{fmt, time::Duration};

/// How long a lease lasts without renewal, in whole milliseconds from 10 ms to 24 hours.
///
/// Fractions are rounded up, so the store never keeps a lease for less than requested. Zero is
/// always rejected, because servers treat it as a deletion.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Ttl(u32);

impl Ttl {
    /// The minimum TTL. With less, drift and one round trip would consume all validity.
    pub const MIN: Self = Self(10);
    /// The maximum TTL, which limits a dead holder to blocking the lock for one day.
    pub const MAX: Self = Self(24 * 60 * 60 * 1_000);

    /// Creates a TTL from a duration.
    ///
    /// # Errors
    ///
    /// Fails if the duration is below [`Ttl::MIN`] or above [`Ttl::MAX`].
    pub fn new(span: Duration) -> Result<Self, TtlError> {
        let millis = span.as_nanos().div_ceil(1_000_000);
        match u32::try_from(millis).map(Self) {
            Ok(ttl) if span >= Self::MIN.as_duration() && ttl <= Self::MAX => Ok(ttl),
            _ => Err(TtlError { span }),
        }
    }

    /// Creates a TTL from milliseconds.
    ///
    /// # Errors
    ///
    /// Same as [`Ttl::new`].
    pub fn from_millis(millis: u64) -> Result<Self, TtlError> {
        Self::new(Duration::from_millis(millis))
    }

    /// Returns the TTL as a duration.
    #[must_use]
    pub const fn as_duration(self) -> Duration {
        Duration::from_millis(self.0 as u64)
    }

    /// Returns the TTL in milliseconds.
    #[must_use]
    pub const fn as_millis(self) -> u32 {
        self.0
    }
}

impl TryFrom<Duration> for Ttl {
    type Error = TtlError;

    fn try_from(span: Duration) -> Result<Self, Self::Error> {
        Self::new(span)
    }
}

impl From<Ttl> for Duration {
    fn from(ttl: Ttl) -> Self {
        ttl.as_duration()
    }
}

impl fmt::Display for Ttl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", self.as_duration())
    }
}

impl fmt::Debug for Ttl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Ttl({self})")
    }
}

/// The error for a TTL that is out of range.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TtlError {
    span: Duration,
}

impl fmt::Display for TtlError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the ttl must be between {} and 24h, not {:?}", Ttl::MIN, self.span)
    }
}

impl core::error::Error for TtlError {}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn out_of_range_durations_are_rejected() {
        for span in [
            Duration::ZERO,
            Duration::from_nanos(1),
            Duration::from_micros(9_999),
            Duration::from_nanos(9_999_999),
            Ttl::MAX.as_duration() + Duration::from_nanos(1),
            Duration::MAX,
        ] {
            assert!(Ttl::new(span).is_err(), "{span:?}");
        }
        assert_eq!(Ttl::new(Duration::from_millis(10)), Ok(Ttl::MIN));
        assert_eq!(Ttl::new(Duration::from_secs(86_400)), Ok(Ttl::MAX));
        assert_eq!(Ttl::new(Duration::from_micros(10_001)).map(Ttl::as_millis), Ok(11));
    }

    proptest! {
        #[test]
        fn duration_is_rounded_up_to_a_millisecond(
            nanos in 10_000_000u64..86_400_000_000_000
        ) {
            let span = Duration::from_nanos(nanos);
            let ttl = Ttl::new(span).expect("within the limits");
            prop_assert!(ttl.as_duration() >= span);
            prop_assert!(ttl.as_duration() - span < Duration::from_millis(1));
        }
    }
}
