//! Decides when to report a store outage during a wait. This module does no I/O.
//!
//! An outage is reported after two seconds, and again if a different cause lasts as long. Its end
//! is reported only if its start was.

use std::time::{Duration, Instant};

use fencelock::{Error, ErrorKind};

/// A restart with persistence, or a failover to a live replica, often completes within this time.
const REPORT_AFTER: Duration = Duration::from_secs(2);

/// The part of an error that stays the same between retries, unlike its message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Cause {
    RestartGuard,
    Other(ErrorKind),
}

impl From<&Error> for Cause {
    fn from(error: &Error) -> Self {
        if error.init_advice().is_some() { Self::RestartGuard } else { Self::Other(error.kind()) }
    }
}

/// The errors since the store's last reply.
#[derive(Debug, Default)]
pub(super) struct Outage {
    began: Option<Instant>,
    /// The current cause, and when it first appeared.
    current: Option<(Cause, Instant)>,
    reported: Option<Cause>,
}

impl Outage {
    /// Records a failed request, and returns whether to report it now.
    pub(super) fn failed(&mut self, cause: Cause, now: Instant) -> bool {
        let began = *self.began.get_or_insert(now);
        let cause_began = match self.current {
            Some((known, since)) if known == cause => since,
            _ => now,
        };
        self.current = Some((cause, cause_began));

        // Alternating causes must not postpone the first report.
        let since = if self.is_reported() { cause_began } else { began };
        let is_repeat = self.reported == Some(cause);
        let is_brief = now.duration_since(since) < REPORT_AFTER;
        if is_repeat || is_brief {
            return false;
        }

        self.reported = Some(cause);
        true
    }

    /// Records a reply, and returns whether the outage had been reported.
    pub(super) fn ended(&mut self) -> bool {
        std::mem::take(self).is_reported()
    }

    pub(super) fn is_reported(&self) -> bool {
        self.reported.is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DOWN: Cause = Cause::Other(ErrorKind::Unavailable);

    /// Returns the times, in milliseconds, of the failures that are reported.
    fn reports(failures: impl IntoIterator<Item = (u64, Cause)>) -> Vec<u64> {
        let (mut outage, start) = (Outage::default(), Instant::now());
        let report =
            |(at, cause)| outage.failed(cause, start + Duration::from_millis(at)).then_some(at);
        failures.into_iter().filter_map(report).collect()
    }

    #[test]
    fn each_lasting_cause_is_reported_once() {
        let down = [0, 500, 1_999, 2_000, 2_500, 9_000].map(|at| (at, DOWN));
        let restarted = [10_000, 11_999, 12_000, 20_000].map(|at| (at, Cause::RestartGuard));
        assert_eq!(reports(down.into_iter().chain(restarted)), [2_000, 12_000]);
    }

    #[test]
    fn alternating_causes_are_reported_once() {
        let causes = [DOWN, Cause::Other(ErrorKind::Unknown)].into_iter().cycle();
        assert_eq!(reports((0..20_000).step_by(500).zip(causes)), [2_000]);
    }

    #[test]
    fn recovery_is_reported_only_after_a_reported_outage() {
        let (mut outage, start) = (Outage::default(), Instant::now());
        assert!(!outage.failed(DOWN, start));
        assert!(!outage.ended());
        assert!(!outage.failed(DOWN, start + REPORT_AFTER), "this is a new outage");
        assert!(outage.failed(DOWN, start + 2 * REPORT_AFTER) && outage.is_reported());
        assert!(outage.ended() && !outage.ended());
    }
}
