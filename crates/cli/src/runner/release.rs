//! Releases the lock after the command, and derives the exit code from the result.

use std::time::Duration;

use fencelock::Released;

use super::job::{Ended, Runner};
use crate::base::exit::Exit;
use crate::base::failure::{Failure, cause_of};
use crate::base::{duration, names};
use crate::child::{Status, StopReason};
use crate::locking::guard::AnyGuard;
use crate::locking::loss;
use crate::settings::LockMode;

impl Runner<'_> {
    /// Releases the lock, or leaves it to expire after `--min-hold`.
    pub(super) async fn release(&self, guard: AnyGuard) -> Released {
        let now = self.client.clock().now();
        let min_hold_left = match guard.min_hold_end() {
            Some(end) => end.saturating_since(now),
            None => Duration::ZERO,
        };
        let was_valid = guard.is_valid();

        let result = guard.try_release().await;
        let released = match result {
            Ok(released) => released,
            Err(_) => Released::Unknown,
        };
        self.note_release(released);

        let problem = match result {
            Ok(Released::Expired | Released::Taken) if was_valid => {
                loss::foreign_value(self.client, self.job.names).await
            }
            Ok(_) => None,
            Err(error) => Some(cause_of(&error)),
        };
        self.release_problem.set(problem);

        self.context.console.detail(|| {
            let what = names::shown(self.job.names);
            let store = &self.store;
            if min_hold_left.is_zero() || released != Released::Held {
                format!("{} [{store}]", describe_release(&what, released))
            } else {
                let rest = duration::show(min_hold_left);
                format!("{what} stays held for another {rest} (--min-hold) [{store}]")
            }
        });
        released
    }

    /// Releases an unused lock, ignoring `--min-hold`.
    pub(super) async fn release_now(&self, guard: AnyGuard) {
        let released = guard.release_now().await;
        self.note_release(released);
        self.context.console.detail(|| {
            let what = names::shown(self.job.names);
            format!("{} [{}]", describe_release(&what, released), self.store)
        });
    }

    fn note_release(&self, released: Released) {
        self.unconfirmed.set(released == Released::Unknown);

        let refusal = self.refusal.take();
        self.refusal.set(refusal.map(|refusal| refusal.after(released)));
    }

    /// Returns the exit code, and reports a lost lock or an unconfirmed release.
    ///
    /// # Errors
    /// The command was stopped, or may have run without the lock.
    pub(crate) fn conclude(&self, ended: &Ended) -> Result<u8, Failure> {
        let Ended { outcome, lost, released, .. } = ended;

        match outcome.stopped_by_us {
            // Neither the lock nor the command is at fault.
            Some(StopReason::WatchdogDied) => return Err(Failure::silent(Exit::Internal.code())),
            Some(_) => return Err(Failure::silent(Exit::Lost.code())),
            None => {}
        }

        let own_code = outcome.status.exit_code();
        let succeeded = outcome.status == Status::Code(0);
        let code_if_lost = if succeeded { Exit::Lost.code() } else { own_code };
        if *lost {
            return Err(Failure::silent(code_if_lost));
        }

        let cause = self.release_problem.take();
        let why = match released {
            Released::Held => return Ok(own_code),
            Released::Expired => "the lease ended before the command did",
            Released::Taken => "another client acquired it before the command ended",
            _ => {
                self.report_unconfirmed(cause.as_deref());
                return Ok(own_code);
            }
        };

        self.report_loss(cause.as_deref().unwrap_or(why));
        Err(Failure::silent(code_if_lost))
    }

    fn report_unconfirmed(&self, cause: Option<&str>) {
        let what = names::shown(self.job.names);
        let store = &self.store;
        let problem = match cause {
            Some(cause) => format!("cannot release {what}: {cause}"),
            None => format!("{store} did not confirm the release of {what}"),
        };

        let expiry = duration::show(self.timing.lease().max(self.timing.min_hold));
        let message = format!("{problem}; the lock expires within {expiry}");
        self.context.console.notice(&message);
    }

    fn report_loss(&self, why: &str) {
        let what = names::shown(self.job.names);
        let store = &self.store;
        let risk = match self.job.mode {
            None => "another holder may have run at the same time",
            Some(LockMode::Shared) => "an exclusive holder may have run at the same time",
            Some(LockMode::Permits { .. }) => "the limit may have been exceeded",
        };

        let message = format!("{what} in {store} was lost: {why}; {risk}");
        self.context.console.error(&message);
    }
}

/// Describes the result of a release.
fn describe_release(what: &str, released: Released) -> String {
    match released {
        Released::Held => format!("released {what}"),
        Released::Expired => format!("{what} expired before it was released"),
        Released::Taken => format!("{what} already had another holder or a foreign value"),
        _ => format!("the release of {what} was not confirmed"),
    }
}
