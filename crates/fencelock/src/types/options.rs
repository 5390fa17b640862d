//! The wait limit, waiter order and renewal mode of a lock.

use std::time::Duration;

/// How long to wait for a lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
#[non_exhaustive]
pub enum Wait {
    /// Make a single attempt.
    Never,
    /// Wait up to this long in total, including connecting, requests and retry delays. Zero makes a
    /// single attempt.
    For(Duration),
    /// Wait until the lock is granted.
    #[default]
    Forever,
}

impl Wait {
    /// The default of `warn_after`.
    #[doc(hidden)] // For the command line's wait log.
    pub const WARN_AFTER: Duration = Duration::from_secs(30);

    /// The default time between warnings about one lock.
    #[doc(hidden)] // For the command line's wait log.
    pub const WARN_EVERY: Duration = Self::WARN_AFTER.saturating_mul(Self::SILENCE);

    /// Warnings about one lock are this many times `warn_after` apart.
    pub(crate) const SILENCE: u32 = 10;

    /// Returns the limit, or `None` if there is none.
    pub(crate) const fn limit(self) -> Option<Duration> {
        match self {
            Self::Never => Some(Duration::ZERO),
            Self::For(limit) => Some(limit),
            Self::Forever => None,
        }
    }
}

impl From<Duration> for Wait {
    fn from(wait: Duration) -> Self {
        Self::For(wait)
    }
}

/// The order in which waiters are served.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub(crate) enum Order {
    /// First come, first served inside a process; processes take turns.
    #[default]
    Turns,
    /// First come, first served among all.
    Strict,
    /// No order.
    Barging,
}

/// How a lease is renewed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
#[non_exhaustive]
pub enum Renew {
    /// The client's background thread (the keeper) renews the lease while the guard exists.
    #[default]
    Auto,
    /// The lease is renewed only by calls to [`Guard::renew`](crate::Guard::renew).
    Manual,
}
