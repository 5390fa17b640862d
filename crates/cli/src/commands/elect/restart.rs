//! Decides whether to campaign again after the leader's command has ended.
//!
//! | Why the command ended          | `never` | `on-failure`    | `always`        |
//! |--------------------------------|---------|-----------------|-----------------|
//! | fencelock received a signal    | exit    | exit            | exit            |
//! | the watchdog died              | exit    | exit            | exit            |
//! | leadership was lost or revoked | exit    | campaign        | campaign        |
//! | its health check kept failing  | exit    | pause, campaign | pause, campaign |
//! | it succeeded                   | exit    | exit            | pause, campaign |
//! | it failed                      | exit    | pause, campaign | pause, campaign |
//!
//! As in systemd, success is code 0 or death by HUP, INT, TERM or PIPE. The leader resigns before
//! it campaigns again, so a machine where the command fails does not block the others.

use std::time::Duration;

use fencelock::{Released, config::RetryStrategy};
use rustix::process::Signal;

use crate::child::{Status, StopReason};
use crate::runner::Ended;
use crate::settings::Restart;

/// The step that follows a term.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Next {
    End,
    Campaign,
    CampaignAfterPause,
}

impl Restart {
    /// Applies the table in the module documentation.
    pub(super) fn after(self, ended: &Ended) -> Next {
        let outcome = &ended.outcome;
        let is_over = self == Self::Never
            || outcome.end_requested
            || outcome.stopped_by_us == Some(StopReason::WatchdogDied);
        let was_stopped = ended.lost
            || outcome.revoked
            || outcome.stopped_by_us.is_some()
            || matches!(ended.released, Released::Expired | Released::Taken);

        if is_over {
            Next::End
        } else if outcome.stopped_by_us == Some(StopReason::Unhealthy) {
            Next::CampaignAfterPause
        } else if was_stopped {
            Next::Campaign
        } else if self == Self::OnFailure && is_success(outcome.status) {
            Next::End
        } else {
            Next::CampaignAfterPause
        }
    }
}

fn is_success(status: Status) -> bool {
    const CLEAN_SIGNALS: [Signal; 4] = [Signal::HUP, Signal::INT, Signal::TERM, Signal::PIPE];

    match status {
        Status::Signal(number) => CLEAN_SIGNALS.iter().any(|signal| signal.as_raw() == number),
        _ => status == Status::Code(0),
    }
}

/// A delay that grows with each consecutive short term.
#[derive(Debug, Default)]
pub(super) struct Backoff {
    in_a_row: u32,
}

impl Backoff {
    /// Returns the delay after a term of this length, including its campaign.
    pub(super) fn after(&mut self, term: Duration) -> Duration {
        let was_stable = term >= LONGEST_PAUSE;
        self.in_a_row = if was_stable { 0 } else { self.in_a_row.saturating_add(1) };

        let strategy = RetryStrategy::exponential(FIRST_PAUSE, LONGEST_PAUSE);
        let mut pauses = strategy.start();
        let mut pause = FIRST_PAUSE;
        // Ten steps reach the longest delay.
        let steps = self.in_a_row.clamp(1, 10);
        for _ in 0..steps {
            let chance = fencelock::store::rt::chance();
            pause = pauses.next_delay(chance).unwrap_or(LONGEST_PAUSE);
        }
        pause
    }
}

/// The default of systemd.
const FIRST_PAUSE: Duration = Duration::from_millis(100);
/// A broken command starts about twice a minute, and recovers within 30 seconds of a fix.
const LONGEST_PAUSE: Duration = Duration::from_secs(30);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::child::Outcome;

    fn ended(status: Status) -> Ended {
        let outcome = Outcome {
            status,
            stopped_by_us: None,
            end_requested: false,
            revoked: false,
            had_terminal: false,
            left_behind: 0,
            keyboard_signal: None,
        };
        Ended { outcome, lost: false, released: Released::Held }
    }

    fn all(ended: &Ended) -> [Next; 3] {
        [Restart::Never, Restart::OnFailure, Restart::Always].map(|restart| restart.after(ended))
    }

    #[test]
    fn next_step_depends_on_policy_and_outcome() {
        use Next::{Campaign, CampaignAfterPause, End};

        for well in [Status::Code(0), Status::Signal(15), Status::Signal(1), Status::Signal(13)] {
            assert_eq!(all(&ended(well)), [End, End, CampaignAfterPause], "{well:?}");
        }
        for failed in [Status::Code(1), Status::Code(143), Status::Signal(9), Status::Signal(11)] {
            assert_eq!(all(&ended(failed)), [End, CampaignAfterPause, CampaignAfterPause]);
            let mut interrupted = ended(failed);
            interrupted.outcome.end_requested = true;
            assert_eq!(all(&interrupted), [End; 3]);
        }
        for status in [Status::Code(0), Status::Code(1)] {
            let mut stopped: [Ended; 4] = std::array::from_fn(|_| ended(status));
            stopped[0].lost = true;
            stopped[1].outcome.revoked = true;
            stopped[2].released = Released::Taken;
            stopped[3].outcome.stopped_by_us = Some(StopReason::Deadline);
            for ended in &stopped {
                assert_eq!(all(ended), [End, Campaign, Campaign], "{ended:?}");
            }
        }
        let mut fault = ended(Status::Signal(9));
        fault.outcome.stopped_by_us = Some(StopReason::WatchdogDied);
        assert_eq!(all(&fault), [End; 3]);
    }

    #[test]
    fn backoff_is_capped_and_resets_after_a_long_term() {
        let mut pauses = Backoff::default();
        for most in [100, 200, 400, 800, 1_600, 3_200, 6_400, 12_800, 25_600, 30_000, 30_000] {
            let pause = pauses.after(Duration::from_secs(1));
            let most = Duration::from_millis(most);
            assert!(pause >= most / 2 && pause <= most, "{pause:?} of {most:?}");
        }
        assert!(pauses.after(LONGEST_PAUSE) <= FIRST_PAUSE);
    }
}
