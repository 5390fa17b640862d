//! The renewal schedule.
//!
//! ```text
//!   last success (sent)                                  latest start        deadline
//!   |------ ttl/3 ------|-- ttl/10 --|-- ttl/10 --| ...  | request_timeout  |
//!                       renewal      again, jittered     no more after this
//! ```

use core::time::Duration;

use crate::{Lease, Moment, Ttl};

/// Computes when a lease's next renewal is due and how long it may take.
///
/// The first attempt starts with two thirds of the TTL left, which leaves room for several retries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RenewalSchedule {
    request_timeout: Duration,
}

impl RenewalSchedule {
    /// Creates a schedule for a store with the given request timeout.
    #[must_use]
    pub const fn new(request_timeout: Duration) -> Self {
        Self { request_timeout }
    }

    /// Returns the timeout for one renewal, `min(request_timeout, ttl / 6)`.
    #[must_use]
    pub fn request_timeout(&self, ttl: Ttl) -> Duration {
        self.request_timeout.min(ttl.as_duration() / 6)
    }

    /// Returns the renewal timeout for `lease`, reduced if its current term is shorter than its
    /// TTL.
    #[must_use]
    pub fn timeout_for(&self, lease: &Lease) -> Duration {
        self.request_timeout(lease.ttl()).min(lease.term() / 6)
    }

    /// Returns the delay from a success to the next renewal, normally a third of the term. A short
    /// hand-off claim is renewed sooner, but not immediately, so brief work needs no renewal.
    fn first(lease: &Lease) -> Duration {
        let term = lease.term();
        if lease.is_claim() { (term / 8).min(CLAIM_PAUSE) } else { term / 3 }
    }

    /// Returns when the next renewal is due, or `None` if the lease has ended or a reply could not
    /// arrive in time.
    ///
    /// `last_try` is the send time of the latest attempt since the last success, if any. `chance`
    /// is a random number for the jitter of [`RenewalSchedule::pause`].
    #[must_use]
    pub fn next(&self, lease: &Lease, last_try: Option<Moment>, chance: u32) -> Option<Moment> {
        if lease.state().is_final() {
            return None;
        }

        let due = match last_try {
            None => lease.since().saturating_add(Self::first(lease)),
            Some(last_try) => last_try.saturating_add(Self::pause(lease.term(), chance)),
        };
        if due <= self.latest_start(lease) { Some(due) } else { None }
    }

    /// Returns the delay between attempts: a tenth of `term`, reduced randomly by up to a quarter.
    #[must_use]
    pub fn pause(term: Duration, chance: u32) -> Duration {
        let pause = term / 10;
        // Use integer arithmetic, because this runs for every renewal.
        let quarter = pause.as_nanos() / 4;
        let jitter_nanos = quarter * u128::from(chance) / u128::from(u32::MAX);
        let jitter = Duration::from_nanos(u64::try_from(jitter_nanos).unwrap_or(0));
        pause.saturating_sub(jitter)
    }

    /// Returns the last moment at which a renewal can be sent and still complete before the
    /// deadline.
    #[must_use]
    pub fn latest_start(&self, lease: &Lease) -> Moment {
        lease.deadline().saturating_sub(self.timeout_for(lease))
    }
}

/// The maximum delay before the first renewal of a short claim.
const CLAIM_PAUSE: Duration = Duration::from_millis(50);

/// Maps a random number to a fraction from 0 to 1, inclusive.
pub(crate) fn share(chance: u32) -> f64 {
    f64::from(chance) / f64::from(u32::MAX)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::{Drift, LossReason};

    fn lease(ttl_ms: u64) -> Lease {
        let ttl = Ttl::from_millis(ttl_ms).expect("a ttl");
        Lease::granted(ttl, ttl.as_duration(), Drift::DEFAULT, Moment::from_nanos(0))
    }

    #[test]
    fn first_renewal_is_due_after_a_third_of_the_ttl() {
        let schedule = RenewalSchedule::new(Duration::from_secs(1));
        let due = schedule.next(&lease(30_000), None, 0);
        assert_eq!(due, Some(Moment::from_nanos(10_000_000_000)));
        assert_eq!(schedule.request_timeout(Ttl::MIN), Ttl::MIN.as_duration() / 6);
        assert_eq!(schedule.request_timeout(Ttl::MAX), Duration::from_secs(1));
    }

    #[test]
    fn lease_capped_by_the_store_is_renewed_after_a_third() {
        let schedule = RenewalSchedule::new(Duration::from_secs(1));
        let (term, start) = (Duration::from_secs(30), Moment::START);
        let mut lease = Lease::granted(Ttl::MAX, term, Drift::DEFAULT, start);
        assert_eq!(schedule.next(&lease, None, 0), Some(start.saturating_add(CLAIM_PAUSE)));
        lease.handle_renewed(term, start, start);
        assert_eq!(schedule.next(&lease, None, 0), Some(start.saturating_add(term / 3)));
    }

    #[test]
    fn a_finished_lease_is_never_renewed() {
        let schedule = RenewalSchedule::new(Duration::from_secs(1));
        let mut lost = lease(30_000);
        lost.handle_lost(LossReason::Taken);
        assert_eq!(schedule.next(&lost, None, 0), None);
        let mut released = lease(30_000);
        released.handle_releasing(Moment::from_nanos(1));
        assert_eq!(schedule.next(&released, None, 0), None);
    }

    proptest! {
        #[test]
        fn at_least_three_attempts_fit_before_the_deadline(
            ttl_ms in 10u64..86_400_000,
            chance in any::<u32>(),
        ) {
            let schedule = RenewalSchedule::new(Duration::from_secs(1));
            let lease = lease(ttl_ms);
            let mut last_try = None;
            let mut tries = 0;
            while let Some(due) = schedule.next(&lease, last_try, chance) {
                tries += 1;
                prop_assert!(
                    due.saturating_add(schedule.request_timeout(lease.ttl())) <= lease.deadline()
                );
                prop_assert!(last_try.is_none_or(|last| due > last));
                last_try = Some(due);
            }
            prop_assert!(tries >= 3, "{}", tries);
            prop_assert!(tries <= 9, "{}", tries);
        }
    }
}
