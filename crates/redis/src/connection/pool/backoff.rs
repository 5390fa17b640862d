//! Tracks the current connection attempt and the backoff after failed ones.
//!
//! Each attempt that fails or finds a replica doubles the pause before the next, from 10 ms to 400
//! ms, less a random part. A connection to a primary resets it.

use std::{sync::Arc, time::Duration};

use fencelock_core::Moment;
use fencelock_store::rt;

use crate::{connection::session::Session, error::Failure};

/// The result of a connection attempt.
pub(super) type Dialled = Result<Arc<Session>, Failure>;

/// The running attempt and the record of failed ones.
#[derive(Debug, Default)]
pub(super) struct Backoff {
    pub(super) attempt: Option<rt::sync::watch::Receiver<Option<Dialled>>>,
    failures: u32,
    pub(super) not_before: Moment,
    /// Why the last attempt failed, unless a later one reached a usable server.
    last_failure: Option<Failure>,
}

impl Backoff {
    const PAUSE_MIN: Duration = Duration::from_millis(5);
    /// Lets the client reconnect within half a second of the server's return.
    const PAUSE_MAX: Duration = Duration::from_millis(400);

    /// Returns the pause after consecutive failures. Jitter keeps clients from reconnecting all at
    /// once.
    fn pause(failures: u32, chance: u32) -> Duration {
        let growth = 1 << failures.min(16);
        let longest = Self::PAUSE_MIN.saturating_mul(growth).min(Self::PAUSE_MAX);
        let half = longest / 2;
        half + rt::jitter_with(half, chance)
    }

    pub(super) fn succeeded(&mut self) {
        self.failures = 0;
        self.last_failure = None;
    }

    /// Returns the last failure if it is recent enough to explain why there is no connection.
    pub(super) fn recent_failure(&self) -> Option<Failure> {
        const RECENT: Duration = Duration::from_secs(1);

        let failure = self.last_failure.as_ref()?;
        let age = rt::boottime_now().saturating_since(self.not_before);
        if age < RECENT { Some(failure.clone()) } else { None }
    }

    pub(super) fn failed(&mut self, failure: Failure) {
        self.last_failure = Some(failure);
        self.failures = self.failures.saturating_add(1);
        let pause = Self::pause(self.failures, rt::chance());
        self.not_before = rt::boottime_now().saturating_add(pause);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pause_grows_with_jitter_and_stays_below_half_a_second() {
        assert!(Backoff::pause(1, u32::MAX) <= Duration::from_millis(10));
        for failures in 0..40 {
            let (least, most) = (Backoff::pause(failures, 0), Backoff::pause(failures, u32::MAX));
            assert!(least < most && most <= Backoff::PAUSE_MAX, "{failures}: {least:?} {most:?}");
        }
        assert_eq!(Backoff::pause(40, u32::MAX), Backoff::PAUSE_MAX);
    }
}
