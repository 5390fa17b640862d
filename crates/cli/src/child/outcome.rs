//! The outcome of a supervised command, and the warnings reported while it runs.

use std::fmt;

use rustix::process::Signal;

use super::clock::Deadline;
use super::status::Status;

/// Why `run` itself stopped the command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StopReason {
    /// The lock is lost, or can't be kept.
    Lost,
    /// The command ran for as long as `--max-hold` allows.
    MaxHold,
    /// The health check failed repeatedly.
    Unhealthy,
    /// The watchdog killed the command at the end of the lease, as the wrapper was frozen.
    Deadline,
    /// The wrapper was stopped, and the lease is no longer valid on its return.
    ResumedTooLate,
    /// The lock was revoked. This is not a loss, so the command's exit code is kept.
    Revoked,
    /// The watchdog or the reaper died, which left the command unprotected.
    WatchdogDied,
}

/// A request to stop the command: TERM now, KILL at an instant if there is one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Stop {
    pub(crate) reason: StopReason,
    /// When to kill the command and its descendants. With `None`, they only receive TERM.
    pub(crate) kill_at: Option<Deadline>,
}

/// The result of supervision. The command's session has ended, except for [`Notice::Survivors`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use = "the exit code is in here"]
pub(crate) struct Outcome {
    pub(crate) status: Status,
    /// Why fencelock stopped the command, if it did.
    pub(crate) stopped_by_us: Option<StopReason>,
    /// Whether a signal to this process requested termination.
    pub(crate) end_requested: bool,
    /// Whether a revoke stopped a command that had not already succeeded.
    pub(crate) revoked: bool,
    /// Whether the command had the terminal, which this process now has. The command may then have
    /// caught a `^C` that this process never saw.
    pub(crate) had_terminal: bool,
    /// How many processes had to be stopped after the command ended.
    pub(crate) left_behind: usize,
    /// The keyboard signal that ended the command. After cleaning up, the caller should raise it
    /// with [`super::die_of`], so that an enclosing shell script ends too.
    pub(crate) keyboard_signal: Option<Signal>,
}

/// A warning for standard error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Notice {
    /// This many processes outlived the command and are being stopped.
    LeftBehind(usize),
    /// The command failed, and this many daemons continue without the lock.
    Detached(usize),
    /// The leader's command succeeded, and this many daemons continue.
    Daemons(usize),
    /// This many processes have not stopped, and the release waits for them.
    WaitingFor(usize),
    /// This many processes could not be killed and continue without the lock.
    Survivors(usize),
    /// The watchdog or the reaper died.
    WatchdogDied,
    /// The watchdog killed the command at the end of the lease.
    KilledAtDeadline,
    /// The lease expired while this process was suspended.
    ResumedTooLate,
    /// A process runs as another user and may not be signalled.
    NotPermitted,
}

impl fmt::Display for Notice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Notice::LeftBehind(count) => write!(
                f,
                "stopping {} that the command left running, so its output may be incomplete (after \
                 a normal exit, a longer --grace gives such work more time to finish)",
                processes(count),
            ),
            Notice::Detached(count) => write!(
                f,
                "the command failed and left {} outside its session, running without the \
                 lock (stop or wait for background work in the command)",
                processes(count),
            ),
            Notice::Daemons(count) => write!(
                f,
                "the command exited and left {} running without the lock, so the next leader may \
                 run at the same time (keep the command in the foreground)",
                processes(count),
            ),
            Notice::WaitingFor(count) => write!(
                f,
                "{} started by the command did not stop; waiting before releasing the lock",
                processes(count),
            ),
            Notice::Survivors(count) => write!(
                f,
                "{} could not be killed and may keep running without the lock",
                processes(count),
            ),
            Notice::WatchdogDied => f.write_str(
                "a watchdog process (lock-minder or lock-reaper) died; killing the command",
            ),
            Notice::KilledAtDeadline => {
                f.write_str("the lease was not renewed in time, so the watchdog killed the command")
            }
            Notice::ResumedTooLate => {
                f.write_str("the lease expired while fencelock was suspended; killing the command")
            }
            Notice::NotPermitted => f.write_str(
                "cannot signal a process of the command because it runs as another user; it will \
                 keep running even if the lock is lost",
            ),
        }
    }
}

fn processes(count: usize) -> String {
    if count == 1 { "1 process".to_owned() } else { format!("{count} processes") }
}
