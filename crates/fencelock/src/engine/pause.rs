//! The pauses of a call that repeats a failed request.

use std::time::Duration;

use fencelock_store::rt;

const FIRST: Duration = Duration::from_millis(3);
const LONGEST: Duration = Duration::from_secs(2);

/// Counts consecutive failures.
#[derive(Default)]
pub(crate) struct Failures(u32);

impl Failures {
    /// Counts a failure, and returns the pause before the next request. Pauses grow with the square
    /// of the count, so the end of a short outage is noticed quickly and a long one costs little.
    pub(crate) fn next_pause(&mut self) -> Duration {
        self.0 = self.0.saturating_add(1);
        let pause = FIRST.saturating_mul(self.0.saturating_pow(2)).min(LONGEST);
        pause / 2 + jitter(pause / 2)
    }
}

/// Returns a random part of `span`.
pub(crate) fn jitter(span: Duration) -> Duration {
    span.mul_f64(f64::from(rt::chance()) / f64::from(u32::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_grow_to_their_limit() {
        for (earlier, most) in [(0, 3), (1, 12), (9, 300), (25, 2_000), (u32::MAX, 2_000)] {
            let (pause, most) = (Failures(earlier).next_pause(), Duration::from_millis(most));
            assert!((most / 2..=most).contains(&pause), "{pause:?} after {earlier} failures");
        }
    }
}
