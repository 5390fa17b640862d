//! The pauses of a call that repeats a failed request.
//!
//! A call pauses for 3 ms times the square of its consecutive transient errors, less a random part.
//! The pause is at most 2 s, and shorter near the wait limit. A busy reply resets the count.

use std::time::Duration;

use fencelock_core::Moment;
use fencelock_store::rt;

const FIRST: Duration = Duration::from_millis(3);
const LONGEST: Duration = Duration::from_secs(2);

/// Counts consecutive failures.
#[derive(Default)]
pub(crate) struct Failures(u32);

impl Failures {
    /// Counts a failure, and returns the pause before the next request. Pauses grow with the square
    /// of the count, so the end of a short outage is noticed quickly and a long one costs little.
    fn next_pause(&mut self) -> Duration {
        self.0 = self.0.saturating_add(1);
        let failures_squared = self.0.saturating_pow(2);
        let pause = FIRST.saturating_mul(failures_squared).min(LONGEST);
        pause / 2 + rt::jitter(pause / 2)
    }

    /// Counts a failure, and returns when to repeat the request, or `None` if `limit` is too near.
    /// The last pauses are shorter, so that a store which recovers in time is still reached.
    pub(crate) fn retry_at(&mut self, now: Moment, limit: Moment) -> Option<Moment> {
        let time_left = limit.saturating_since(now);
        let longest = (time_left / 2).max(FIRST * 8);
        let pause = self.next_pause().min(longest);

        let at = now.saturating_add(pause);
        if at < limit { Some(at) } else { None }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retries_go_on_until_just_before_the_limit() {
        for limit in [100, 2_000, 60_000].map(Duration::from_millis) {
            let (mut failures, limit) = (Failures::default(), Moment::START.saturating_add(limit));
            let retries =
                std::iter::successors(Some(Moment::START), |now| failures.retry_at(*now, limit));
            let unused = limit.saturating_since(retries.take(100).last().expect("the first try"));
            assert!(!unused.is_zero() && unused < Duration::from_millis(25), "{unused:?}");
        }
    }

    #[test]
    fn pauses_grow_to_their_limit() {
        for (earlier, most) in [(0, 3), (1, 12), (9, 300), (25, 2_000), (u32::MAX, 2_000)] {
            let (pause, most) = (Failures(earlier).next_pause(), Duration::from_millis(most));
            assert!((most / 2..=most).contains(&pause), "{pause:?} after {earlier} failures");
        }
    }
}
