//! Follows the lease while the command runs. Each renewal postpones TERM and KILL.
//!
//! If renewals get no reply, TERM is sent at the last moment that leaves the full grace period.
//! `--max-hold` ends validity in the same way. If the store reports a loss, the lock may already
//! have another holder, so TERM is sent at once.
//!
//! A revoke signals the command once, and the lease continues until the command exits. A command
//! that releases the lock itself (`--export-token`) keeps running without it.

use std::cell::Cell;
use std::time::Duration;

use fencelock::{LossReason, store::Clock, sync::Moment};
use tokio::sync::watch;

use super::timing::Timing;
use crate::base::console::Console;
use crate::base::{duration, failure};
use crate::child::{self, Deadline, Stop, StopReason};
use crate::locking::guard::AnyGuard;
use crate::settings::OnLost;

/// The lease of a running command.
pub(super) struct Lease<'a> {
    pub(super) guard: &'a AnyGuard,
    pub(super) clock: Clock,
    pub(super) timing: Timing,
    pub(super) on_lost: OnLost,
    /// After a revoke, KILL follows the grace.
    pub(super) kill: bool,
    pub(super) console: &'a Console,
    /// The names of the lock and its store, for messages.
    pub(super) what: &'a str,
    pub(super) store: &'a str,
    pub(super) kill_at: watch::Sender<Option<Deadline>>,
    pub(super) stop: watch::Sender<Option<Stop>>,
    /// Whether the command may release the lock with its token, without that counting as a loss.
    pub(super) command_may_release: bool,
    /// Whether the command has released the lock.
    pub(super) released_by_command: Cell<bool>,
    /// Whether the loss has been reported.
    pub(super) lost: Cell<bool>,
}

impl Lease<'_> {
    /// Follows the lease. Never returns; the caller drops the future when the command ends.
    pub(super) async fn follow(&self) {
        let last_deadline = self.follow_until_lost().await;
        let reason = self.guard.lost().await;
        self.lost(reason, last_deadline);

        std::future::pending::<()>().await;
    }

    /// Handles renewals, the time for TERM and a revoke. Returns the last deadline before the loss.
    async fn follow_until_lost(&self) -> Moment {
        let mut deadline = self.guard.deadline();
        if deadline == Moment::START {
            // The lease was lost while the command started, so its deadline will not change again.
            return deadline;
        }

        let mut term_at_reached = false;
        let mut revoke_seen = false;

        // Avoid the cost of subscribing for a short command.
        let revoked = async {
            tokio::time::sleep(SUBSCRIBE_AFTER).await;
            self.guard.revoked().await;
        };
        tokio::pin!(revoked);

        loop {
            let term_at = self.timing.term_at(deadline);
            tokio::select! {
                biased;
                changed = self.guard.deadline_changed(deadline) => {
                    let is_lost = changed == Moment::START || !self.guard.is_valid();
                    if is_lost {
                        return deadline;
                    }
                    // The command outlives an overdue renewal only under `ignore`. It then needs
                    // the timer again, for the grace period of `--max-hold`.
                    if self.on_lost == OnLost::Ignore && changed > deadline {
                        term_at_reached = false;
                    }

                    deadline = changed;
                    self.renewed(deadline);
                }
                () = self.clock.sleep_until(term_at), if !term_at_reached => {
                    term_at_reached = true;
                    let max_hold_end = self.guard.max_hold_end();
                    let is_last_lease = max_hold_end.is_some_and(|end| deadline >= end);
                    if is_last_lease {
                        self.max_hold_reached(deadline);
                    } else {
                        self.renewal_overdue(deadline);
                    }
                }
                () = &mut revoked, if !revoke_seen => {
                    revoke_seen = true;
                    self.on_revoke();
                }
            }
        }
    }

    fn renewed(&self, deadline: Moment) {
        let kill_at = kill_deadline(&self.clock, self.timing, self.on_lost, deadline);
        self.kill_at.send_replace(kill_at);

        self.console.detail(|| {
            let left = deadline.saturating_since(self.clock.now());
            format!("renewed {}: valid for {} [{}]", self.what, duration::show(left), self.store)
        });
    }

    /// Stops the command because no renewal succeeded before the grace period had to begin.
    fn renewal_overdue(&self, deadline: Moment) {
        let left = duration::show(deadline.saturating_since(self.clock.now()));
        let cause = self.renewal_failure();
        if self.on_lost == OnLost::Ignore {
            self.console.notice(&format!(
                "cannot renew {} in {} ({left} left); the command continues \
                 (--on-lost ignore){cause}",
                self.what, self.store
            ));
            return;
        }

        self.lost.set(true);
        let kill_at = self.instant(self.timing.kill_at(deadline));
        self.stop.send_replace(Some(Stop { reason: StopReason::Lost, kill_at: Some(kill_at) }));
        self.console.error(&format!(
            "cannot renew {} in {} ({left} left); stopping the command{cause}",
            self.what, self.store
        ));
    }

    /// Returns a message suffix that says why the last renewal failed, if it did.
    fn renewal_failure(&self) -> String {
        match self.guard.renewal_error() {
            Some(error) => format!("; last error: {}", failure::cause_of(&error)),
            None => String::new(),
        }
    }

    /// Stops the command at `--max-hold`. This is not a loss, so `--on-lost` does not apply.
    fn max_hold_reached(&self, deadline: Moment) {
        let kill_at = self.instant(self.timing.kill_at(deadline));
        self.stop.send_replace(Some(Stop { reason: StopReason::MaxHold, kill_at: Some(kill_at) }));

        let most = self.timing.max_hold.map_or_else(String::new, duration::show);
        self.console.error(&format!(
            "{} is reaching its --max-hold of {most}; stopping the command [{}]",
            self.what, self.store
        ));
    }

    /// Handles a revoke, unless the command is already being stopped.
    fn on_revoke(&self) {
        if self.stop.borrow().is_some() {
            return;
        }

        let kill_at = if self.kill { Some(self.instant(self.grace_end())) } else { None };
        self.stop.send_replace(Some(Stop { reason: StopReason::Revoked, kill_at }));

        let rest = match kill_at {
            None => "sending TERM to the command".to_owned(),
            Some(_) => format!("stopping the command within {}", duration::show(self.timing.grace)),
        };
        self.console.notice(&format!("{} was revoked in {}: {rest}", self.what, self.store));
    }

    /// Stops the command because its health check keeps failing. The lease is still renewed.
    pub(super) fn unhealthy(&self) {
        if self.is_being_stopped() {
            return;
        }

        let kill_at = Some(self.instant(self.grace_end()));
        self.stop.send_replace(Some(Stop { reason: StopReason::Unhealthy, kill_at }));
        self.console.error(&format!(
            "{}: the leader is unhealthy; stopping the command and resigning [{}]",
            self.what, self.store
        ));
    }

    /// Handles a release by the command itself.
    fn released_by_command(&self) {
        self.released_by_command.set(true);
        // Without a lease there is no deadline. The watchdog now acts only if the wrapper dies.
        self.kill_at.send_replace(None);
        self.console.notice(&format!(
            "the command released {} and continues without it [{}]",
            self.what, self.store
        ));
    }

    /// Handles a confirmed loss.
    fn lost(&self, reason: LossReason, deadline: Moment) {
        if reason == LossReason::MaxHold {
            // This has already been handled, unless the process was suspended.
            if !self.is_being_stopped_for(StopReason::MaxHold) {
                self.max_hold_reached(deadline);
            }
            return;
        }
        if reason == LossReason::Released && self.command_may_release && !self.is_being_stopped() {
            self.released_by_command();
            return;
        }

        let rest = match self.on_lost {
            _ if self.is_being_stopped() => "the command is being stopped",
            OnLost::Term => "stopping the command",
            OnLost::Ignore => "the command continues without it (--on-lost ignore)",
        };
        let cause = self.renewal_failure();
        let message = format!("{} was lost in {}: {reason}; {rest}{cause}", self.what, self.store);

        self.lost.set(true);
        if self.on_lost == OnLost::Term {
            let latest = self.timing.kill_at(deadline);
            let kill_at = self.instant(latest.min(self.grace_end()));
            self.stop.send_replace(Some(Stop { reason: StopReason::Lost, kill_at: Some(kill_at) }));
        }
        self.console.error(&message);
    }

    /// Returns whether the command is being stopped by force.
    fn is_being_stopped(&self) -> bool {
        self.stop.borrow().is_some_and(|stop| stop.reason != StopReason::Revoked)
    }

    fn is_being_stopped_for(&self, reason: StopReason) -> bool {
        self.stop.borrow().is_some_and(|stop| stop.reason == reason)
    }

    /// Returns the end of a grace period that begins now.
    fn grace_end(&self) -> Moment {
        self.clock.now().saturating_add(self.timing.grace)
    }

    fn instant(&self, moment: Moment) -> Deadline {
        instant(&self.clock, moment)
    }
}

/// Short for a user, but long compared with starting a command.
const SUBSCRIBE_AFTER: Duration = Duration::from_millis(100);

/// Returns when the watchdog kills the command of a lease that is valid until `deadline`.
pub(super) fn kill_deadline(
    clock: &Clock,
    timing: Timing,
    on_lost: OnLost,
    deadline: Moment,
) -> Option<Deadline> {
    match on_lost {
        OnLost::Term => Some(instant(clock, timing.kill_at(deadline))),
        OnLost::Ignore => None,
    }
}

/// Converts a moment on the library's clock to a deadline for the supervisor.
fn instant(clock: &Clock, moment: Moment) -> Deadline {
    let clock = match clock {
        Clock::Monotonic | Clock::Tokio(_) => child::Clock::Monotonic,
        // A clock that counts suspended time cannot fire late.
        _ => child::Clock::Boottime,
    };
    Deadline::new(clock, moment.as_nanos())
}

#[cfg(test)]
mod tests;
