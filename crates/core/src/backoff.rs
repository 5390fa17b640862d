//! Retry strategies and their delays.

use alloc::{boxed::Box, sync::Arc};
use core::{fmt, time::Duration};

use crate::renewal::share;

/// The delays between a waiter's attempts. It is stateless; each wait creates its own [`Backoff`].
#[derive(Clone)]
#[non_exhaustive]
pub enum RetryStrategy {
    /// No retries.
    None,
    /// A constant delay.
    Fixed {
        /// The delay.
        delay: Duration,
        /// How the delay is randomised.
        jitter: Jitter,
    },
    /// A delay that grows by a fixed step.
    Linear {
        /// The first delay.
        initial: Duration,
        /// The increase per retry.
        step: Duration,
        /// The maximum delay.
        max: Duration,
        /// How the delay is randomised.
        jitter: Jitter,
    },
    /// A delay that doubles with each retry.
    Exponential {
        /// The first delay.
        initial: Duration,
        /// The maximum delay.
        max: Duration,
        /// How the delay is randomised.
        jitter: Jitter,
    },
    /// Another strategy, with a limit on the number of retries.
    Limited {
        /// The maximum number of attempts after the first.
        retries: u32,
        /// The strategy that determines the delays.
        strategy: Box<RetryStrategy>,
    },
    /// A function that returns the delay before retry `n` (counted from 0), or `None` to give up.
    Custom(Arc<dyn Fn(u32) -> Option<Duration> + Send + Sync>),
    /// Another strategy whose delays are raised to a minimum.
    AtLeast {
        /// The shortest delay, applied after jitter.
        min: Duration,
        /// The strategy that computes the delays.
        strategy: Box<RetryStrategy>,
    },
}

/// How a delay is randomised, so that competing clients do not retry in lockstep.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Jitter {
    /// Use the exact delay.
    None,
    /// Pick a value between zero and the full delay.
    Full,
    /// Pick a value between half the delay and the full delay.
    Half,
}

impl RetryStrategy {
    /// The minimum delay for any strategy, which prevents busy loops.
    pub const MIN_DELAY: Duration = Duration::from_millis(1);

    /// Creates a strategy with a constant delay.
    #[must_use]
    pub const fn fixed(delay: Duration) -> Self {
        Self::Fixed { delay, jitter: Jitter::None }
    }

    /// Creates a strategy whose delay grows by `initial` with each retry, up to `max`.
    #[must_use]
    pub const fn linear(initial: Duration, max: Duration) -> Self {
        Self::Linear { initial, step: initial, max, jitter: Jitter::Half }
    }

    /// Creates a strategy whose delay doubles with each retry, up to `max`.
    #[must_use]
    pub const fn exponential(initial: Duration, max: Duration) -> Self {
        Self::Exponential { initial, max, jitter: Jitter::Half }
    }

    /// Returns delays of 4, 8, 16 ms and so on, clamped to `min..=max` and without jitter, like
    /// `ExponentialBackoff` in bsm/redislock. A `max` of zero means 2²⁶ ms (about 19 hours).
    #[must_use]
    pub fn exponential_between(min: Duration, max: Duration) -> Self {
        const DEFAULT_MAX: Duration = Duration::from_millis(1 << 26);

        let max = if max.is_zero() { DEFAULT_MAX } else { max };
        Self::exponential(Duration::from_millis(4), max).jitter(Jitter::None).at_least(min)
    }

    /// Raises every delay of this strategy to at least `min`.
    #[must_use]
    pub fn at_least(self, min: Duration) -> Self {
        Self::AtLeast { min, strategy: Box::new(self) }
    }

    /// Limits the number of attempts after the first to `retries`.
    #[must_use]
    pub fn limited(self, retries: u32) -> Self {
        Self::Limited { retries, strategy: Box::new(self) }
    }

    /// Sets the jitter.
    #[must_use]
    pub fn jitter(self, new: Jitter) -> Self {
        match self {
            Self::Fixed { delay, .. } => Self::Fixed { delay, jitter: new },
            Self::Linear { initial, step, max, .. } => {
                Self::Linear { initial, step, max, jitter: new }
            }
            Self::Exponential { initial, max, .. } => {
                Self::Exponential { initial, max, jitter: new }
            }
            Self::Limited { retries, strategy } => {
                Self::Limited { retries, strategy: Box::new(strategy.jitter(new)) }
            }
            Self::AtLeast { min, strategy } => strategy.jitter(new).at_least(min),
            other @ (Self::None | Self::Custom(_)) => other,
        }
    }

    /// Starts a new sequence of delays.
    #[must_use]
    pub const fn start(&self) -> Backoff<'_> {
        Backoff { strategy: self, retry: 0 }
    }

    /// Returns the delay before retry `n` (from 0), or `None` to stop retrying.
    fn delay(&self, n: u32, chance: u32) -> Option<Duration> {
        let (pause, jitter) = match self {
            Self::None => return None,
            Self::Fixed { delay, jitter } => (*delay, *jitter),
            Self::Linear { initial, step, max, jitter } => {
                let pause = initial.saturating_add(step.saturating_mul(n));
                (pause.min(*max), *jitter)
            }
            Self::Exponential { initial, max, jitter } => {
                let factor = 1u32.checked_shl(n).unwrap_or(u32::MAX);
                let pause = initial.saturating_mul(factor);
                (pause.min(*max), *jitter)
            }
            Self::Limited { retries, strategy } => {
                return if n < *retries { strategy.delay(n, chance) } else { None };
            }
            Self::AtLeast { min, strategy } => {
                let pause = strategy.delay(n, chance)?;
                (pause.max(*min), Jitter::None)
            }
            Self::Custom(delays) => {
                let pause = delays(n)?;
                (pause, Jitter::None)
            }
        };

        let spread = match jitter {
            Jitter::None => pause,
            Jitter::Full => scale(pause, share(chance)),
            Jitter::Half => pause / 2 + scale(pause / 2, share(chance)),
        };
        Some(spread.max(Self::MIN_DELAY))
    }
}

/// Multiplies a duration by a fraction from 0 to 1. Returns it unchanged on overflow.
fn scale(span: Duration, share: f64) -> Duration {
    let seconds = span.as_secs_f64() * share;
    let scaled = Duration::try_from_secs_f64(seconds).unwrap_or(span);
    scaled.min(span)
}

impl Default for RetryStrategy {
    /// Returns a delay that doubles from 10 ms to 250 ms, with half jitter.
    ///
    /// This reacts quickly to short holds and sends only a few requests per second during long
    /// ones.
    fn default() -> Self {
        Self::exponential(Duration::from_millis(10), Duration::from_millis(250))
    }
}

impl fmt::Debug for RetryStrategy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::None => write!(f, "None"),
            Self::Fixed { delay, jitter } => {
                f.debug_struct("Fixed").field("delay", delay).field("jitter", jitter).finish()
            }
            Self::Linear { initial, step, max, jitter } => f
                .debug_struct("Linear")
                .field("initial", initial)
                .field("step", step)
                .field("max", max)
                .field("jitter", jitter)
                .finish(),
            Self::Exponential { initial, max, jitter } => f
                .debug_struct("Exponential")
                .field("initial", initial)
                .field("max", max)
                .field("jitter", jitter)
                .finish(),
            Self::Limited { retries, strategy } => f
                .debug_struct("Limited")
                .field("retries", retries)
                .field("strategy", strategy)
                .finish(),
            Self::AtLeast { min, strategy } => {
                f.debug_struct("AtLeast").field("min", min).field("strategy", strategy).finish()
            }
            Self::Custom(_) => write!(f, "Custom(..)"),
        }
    }
}

/// The sequence of delays for one wait.
#[derive(Clone, Debug)]
pub struct Backoff<'a> {
    strategy: &'a RetryStrategy,
    retry: u32,
}

impl Backoff<'_> {
    /// Returns the next delay, or `None` to give up. `chance` must be a fresh random number.
    pub fn next_delay(&mut self, chance: u32) -> Option<Duration> {
        let delay = self.strategy.delay(self.retry, chance)?;
        self.retry = self.retry.saturating_add(1);
        Some(delay)
    }

    /// Returns the number of delays produced so far.
    #[must_use]
    pub const fn retries(&self) -> u32 {
        self.retry
    }
}

#[cfg(test)]
mod tests {
    use std::{format, vec::Vec};

    use proptest::prelude::*;

    use super::*;

    fn millis(n: u64) -> Duration {
        Duration::from_millis(n)
    }

    fn delays(strategy: &RetryStrategy, count: usize) -> Vec<Duration> {
        let mut backoff = strategy.start();
        core::iter::from_fn(|| backoff.next_delay(u32::MAX)).take(count).collect()
    }

    #[test]
    fn strategies_produce_their_documented_delays() {
        assert_eq!(delays(&RetryStrategy::None, 3), []);
        assert_eq!(delays(&RetryStrategy::fixed(millis(7)), 2), [millis(7); 2]);
        let linear = RetryStrategy::linear(millis(10), millis(25));
        assert_eq!(delays(&linear, 4), [millis(10), millis(20), millis(25), millis(25)]);
        let exponential = RetryStrategy::exponential(millis(16), millis(100));
        assert_eq!(delays(&exponential, 4), [millis(16), millis(32), millis(64), millis(100)]);
        assert_eq!(delays(&exponential.limited(2), 9).len(), 2);
        let own = RetryStrategy::Custom(Arc::new(|n| (n < 3).then(|| millis(u64::from(n) + 5))));
        assert_eq!(delays(&own, 9), [millis(5), millis(6), millis(7)]);
    }

    #[test]
    fn each_wait_has_its_own_state() {
        let strategy = RetryStrategy::fixed(millis(5)).limited(1);
        let mut first = strategy.start();
        assert!(first.next_delay(0).is_some());
        assert!(first.next_delay(0).is_none());
        assert!(strategy.start().next_delay(0).is_some());
        assert!(format!("{strategy:?}").contains("Limited"));
    }

    proptest! {
        #[test]
        fn delays_stay_within_bounds_without_overflow(
            initial in 0u64..u64::MAX,
            step in 0u64..u64::MAX,
            max in 1u64..u64::MAX,
            n in any::<u32>(),
            chance in any::<u32>(),
        ) {
            let max = millis(max);
            for jitter in [Jitter::None, Jitter::Full, Jitter::Half] {
                for strategy in [
                    RetryStrategy::Linear {
                        initial: millis(initial), step: millis(step), max, jitter
                    },
                    RetryStrategy::Exponential { initial: millis(initial), max, jitter },
                ] {
                    let delay = strategy.delay(n, chance).expect("the strategy has no attempt limit");
                    prop_assert!(delay >= RetryStrategy::MIN_DELAY);
                    prop_assert!(delay <= max.max(RetryStrategy::MIN_DELAY));
                }
            }
        }
    }

    #[test]
    fn a_minimum_applies_after_jitter_and_keeps_the_limit() {
        let strategy = RetryStrategy::fixed(millis(50)).limited(1).at_least(millis(20));
        let strategy = strategy.jitter(Jitter::Full);
        let mut backoff = strategy.start();
        assert_eq!([backoff.next_delay(0), backoff.next_delay(0)], [Some(millis(20)), None]);
    }
}
