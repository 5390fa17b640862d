//! The clocks used to measure lease validity.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use fencelock_core::Moment;

use crate::rt::{self, IgnorePoison};

/// A local clock for lease deadlines.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum Clock {
    /// Advances during system suspend, unlike `std::time::Instant` on Linux. Used for remote
    /// stores, where leases keep expiring.
    Boottime,
    /// Pauses during system suspend on Linux, but not on macOS. Used for local stores, where the
    /// holder and waiters are suspended together.
    Monotonic,
    /// Advances only under a test's control.
    Manual(ManualClock),
    /// Follows a Tokio runtime's clock, which a test can pause. The memory store uses this instead
    /// of `Monotonic` if Tokio's `test-util` feature is enabled.
    #[doc(hidden)]
    Tokio(rt::TokioClock),
}

impl Clock {
    /// The longest sleep between clock reads. Timers do not count suspended time, so this bounds
    /// how late a sleep can end after a resume.
    const LONGEST_NAP: Duration = Duration::from_secs(1);

    /// Returns the current time.
    #[must_use]
    pub fn now(&self) -> Moment {
        match self {
            Self::Boottime => rt::boottime_now(),
            Self::Monotonic => rt::monotonic_now(),
            Self::Manual(clock) => clock.now(),
            Self::Tokio(clock) => clock.now(),
        }
    }

    /// Sleeps until `moment`. Never completes for [`Moment::NEVER`].
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    pub async fn sleep_until(&self, moment: Moment) {
        match self {
            Self::Manual(clock) => clock.wait_until(moment).await,
            // Boxed, so that a clock for tests does not enlarge every future that sleeps.
            Self::Tokio(clock) => Box::pin(clock.sleep_until(moment)).await,
            Self::Boottime | Self::Monotonic => loop {
                let left = moment.saturating_since(self.now());
                if left.is_zero() {
                    return;
                }
                rt::sleep(left.min(Self::LONGEST_NAP)).await;
            },
        }
    }

    /// Runs `future` for up to `span`. A manual clock does not count, because the test that would
    /// advance it may be waiting for the caller.
    #[doc(hidden)]
    pub async fn timeout<F: Future>(&self, span: Duration, future: F) -> Option<F::Output> {
        match self {
            Self::Manual(_) => rt::first(future, rt::sleep(span)).await,
            _ => self.timeout_at(self.now().saturating_add(span), future).await,
        }
    }

    /// Runs `future` with a deadline. If `moment` comes first, drops the future and returns `None`.
    pub async fn timeout_at<F: Future>(&self, moment: Moment, future: F) -> Option<F::Output> {
        match self {
            Self::Manual(_) | Self::Tokio(_) => rt::first(future, self.sleep_until(moment)).await,
            Self::Boottime | Self::Monotonic => {
                let left = moment.saturating_since(self.now());
                if left <= Self::LONGEST_NAP {
                    // Every request takes this path, so it uses only one timer.
                    return rt::timeout(left, future).await;
                }
                rt::first(future, self.sleep_until(moment)).await
            }
        }
    }
}

/// A clock that a test advances explicitly. Clones share the same time.
#[derive(Clone, Debug, Default)]
pub struct ManualClock {
    inner: Arc<ManualInner>,
}

#[derive(Debug, Default)]
struct ManualInner {
    now: Mutex<Moment>,
    moved: rt::sync::Notify,
}

impl ManualClock {
    /// Creates a clock that starts at one hour, so that earlier moments can be represented.
    #[must_use]
    pub fn new() -> Self {
        let clock = Self::default();
        clock.advance(Duration::from_secs(3_600));
        clock
    }

    /// Returns the current time.
    #[must_use]
    pub fn now(&self) -> Moment {
        *self.inner.now.lock().ignore_poison()
    }

    /// Advances the clock and wakes every sleeper that is due.
    pub fn advance(&self, by: Duration) {
        let mut now = self.inner.now.lock().ignore_poison();
        *now = now.saturating_add(by);
        drop(now);
        self.inner.moved.notify_waiters();
    }

    async fn wait_until(&self, moment: Moment) {
        loop {
            // Register before reading the clock, so that a concurrent advance is not missed.
            let mut moved = std::pin::pin!(self.inner.moved.notified());
            moved.as_mut().enable();
            if self.now() >= moment {
                return;
            }
            moved.await;
        }
    }
}
