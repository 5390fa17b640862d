//! Derives the holder's validity from the lease time in the store.

use core::time::Duration;

use crate::{Moment, Ttl};

/// The allowed drift between the holder's clock and the store's.
///
/// For a request sent at `t0`, validity ends at `D = t0 + (ttl - J - m) / (1 + rho) - 2 ms`, where:
///
/// - `rho` is the maximum difference in clock *rate*, 1% by default. Note that chrony can slew by
///   8.3% unless `maxslewrate` is set.
/// - `J` is the largest forward step of the store's clock during a lease.
/// - `m` is a margin for the time between a validity check and the effect of the work.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Drift {
    rate_ppm: u32,
    step: Duration,
    margin: Duration,
}

impl Drift {
    /// A rate of 1%, with no step allowance or margin.
    pub const DEFAULT: Self =
        Self { rate_ppm: 10_000, step: Duration::ZERO, margin: Duration::ZERO };

    /// A fixed deduction: 1 ms for the store's expiry resolution and 1 ms for rounding.
    pub const GRANULARITY: Duration = Duration::from_millis(2);

    /// The maximum rate, in parts per million. It corresponds to a clock running twice as fast.
    pub const MAX_RATE_PPM: u32 = 1_000_000;

    /// Sets the rate in parts per million (10,000 is 1%), capped at [`Drift::MAX_RATE_PPM`].
    #[must_use]
    pub fn rate_ppm(self, rate_ppm: u32) -> Self {
        Self { rate_ppm: rate_ppm.min(Self::MAX_RATE_PPM), ..self }
    }

    /// Sets the allowance for forward steps of the store's clock.
    #[must_use]
    pub const fn step(self, step: Duration) -> Self {
        Self { step, ..self }
    }

    /// Sets the margin between a validity check and the effect of the work.
    #[must_use]
    pub const fn margin(self, margin: Duration) -> Self {
        Self { margin, ..self }
    }

    /// Returns when validity ends for a lease that had `left` remaining at some time after `sent`.
    #[must_use]
    pub fn deadline(self, left: Duration, sent: Moment) -> Moment {
        sent.saturating_add(self.validity(left))
    }

    /// Returns the most time that can pass on the store's clock while `here` passes locally.
    #[must_use]
    pub fn longest(self, here: Duration) -> Duration {
        let rate = f64::from(self.rate_ppm) / 1e6;
        let gained = here.mul_f64(rate);
        here.saturating_add(gained).saturating_add(self.step)
    }

    /// Returns the validity of a lease that has `left` remaining in the store.
    #[must_use]
    pub fn validity(self, left: Duration) -> Duration {
        let certain = left.saturating_sub(self.step).saturating_sub(self.margin);
        let million = 1_000_000u64;
        let nanos = certain.as_nanos();
        let divisor = million + u64::from(self.rate_ppm);

        let shortened = if let Ok(nanos) = u64::try_from(nanos)
            && let Some(product) = nanos.checked_mul(million)
        {
            // Fast path for up to five hours. A 128-bit division is several times slower, and
            // each lock needs four divisions.
            product / divisor
        } else {
            let quotient = nanos * u128::from(million) / u128::from(divisor);
            u64::try_from(quotient).unwrap_or(u64::MAX)
        };

        Duration::from_nanos(shortened).saturating_sub(Self::GRANULARITY)
    }
}

impl Default for Drift {
    fn default() -> Self {
        Self::DEFAULT
    }
}

/// Returns the minimum useful validity, `min(ttl / 10, 100 ms)`.
///
/// A grant that arrives with less is released and reported as too late.
#[must_use]
pub fn min_validity(ttl: Ttl) -> Duration {
    (ttl.as_duration() / 10).min(Duration::from_millis(100))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn default_validity_is_about_99_per_cent_minus_2_ms() {
        let left = Drift::DEFAULT.validity(Duration::from_secs(30));
        assert!(left > Duration::from_millis(29_698) && left < Duration::from_millis(29_702));
        assert_eq!(Drift::DEFAULT.validity(Duration::from_millis(1)), Duration::ZERO);
    }

    #[test]
    fn long_ttl_does_not_overflow() {
        // Test both sides of the point where the product overflows 64 bits.
        for seconds in [18_446, 18_447, 86_400] {
            let left = Duration::from_secs(seconds);
            let exact = left.as_nanos() * 1_000_000 / 1_010_000;
            let exact =
                Duration::from_nanos(u64::try_from(exact).expect("the duration fits in a u64"));
            let validity = Drift::DEFAULT.rate_ppm(10_000).validity(left);
            assert_eq!(validity, exact - Drift::GRANULARITY, "{seconds}");
        }
    }

    #[test]
    fn minimum_validity_is_a_tenth_up_to_100_ms() {
        assert_eq!(min_validity(Ttl::MIN), Duration::from_millis(1));
        assert_eq!(min_validity(Ttl::MAX), Duration::from_millis(100));
    }

    #[test]
    fn the_step_and_the_margin_shorten_validity() {
        let millis = Duration::from_millis;
        let drift = Drift::DEFAULT.rate_ppm(0).step(millis(100)).margin(millis(30));
        assert_eq!(drift.validity(millis(1_000)), millis(868));
    }

    #[test]
    fn longest_duration_adds_the_rate_and_one_step() {
        let drift = Drift::DEFAULT.rate_ppm(250_000).step(Duration::from_secs(3));
        assert_eq!(drift.longest(Duration::from_secs(8)), Duration::from_secs(13));
    }

    proptest! {
        /// Invariant 5: validity ends before the store's expiry, for any drift within the allowance
        /// and any execution time between request and reply.
        #[test]
        fn validity_ends_before_the_lease_expires(
            ttl_ms in 10u64..86_400_000,
            allowed_ppm in 0u32..100_000,
            true_share in 0.0f64..=1.0,
            step_ms in 0u64..100,
            executed_after_ns in 0u64..2_000_000_000,
        ) {
            let left = Duration::from_millis(ttl_ms);
            let step = Duration::from_millis(step_ms);
            let drift = Drift::DEFAULT.rate_ppm(allowed_ppm).step(step);
            let sent = Moment::from_nanos(1_000);
            let deadline = drift.deadline(left, sent);
            // The store's clock runs fast by the true rate and steps forward by the whole allowance.
            let rate = 1.0 + f64::from(allowed_ppm) * true_share / 1e6;
            #[allow(clippy::cast_precision_loss)]
            let held_ns = (left.saturating_sub(step).as_nanos() as f64) / rate;
            #[allow(clippy::cast_precision_loss)]
            let end_ns = 1_000.0 + executed_after_ns as f64 + held_ns;
            #[allow(clippy::cast_precision_loss)]
            let deadline_ns = deadline.as_nanos() as f64;
            // A lease too short for the allowance has no validity at all.
            let usable = deadline > sent;
            prop_assert!(!usable || deadline_ns < end_ns, "{deadline_ns} {end_ns}");
        }
    }
}
