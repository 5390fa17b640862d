//! Job control: suspends and resumes the wrapper together with the command.
//!
//! ```text
//!   ^Z, or TSTP to the wrapper          fg, or CONT to the wrapper
//!        |                                   |
//!        v                                   v
//!   command stops --> STOP to the group, --> lease still valid? --yes--> lend terminal, CONT
//!                     terminal back,                    |
//!                     stop this process                 +--no--> KILL
//! ```
//!
//! While this process is stopped nothing renews the lease; the watchdog's deadline goes on
//! counting.

use std::io;
use std::time::Duration;

use rustix::process::Signal;

use super::super::clock::{Clock, Deadline};
use super::super::outcome::{Notice, StopReason};
use super::super::signals::{ask_for_terminal, can_be_resumed, stop_own_job, stop_self};
use super::super::terminal::Terminal;
use super::Supervisor;

/// How often to look for processes that wait for the terminal. A user hardly notices this delay.
const TERMINAL_CHECK: Duration = Duration::from_millis(250);

impl Supervisor<'_> {
    /// Handles a suspension by the terminal, a forwarded TSTP or another process.
    pub(super) fn command_stopped(&mut self, raw: i32) -> io::Result<()> {
        self.suspended = true;

        let Some(terminal) = &mut self.child.terminal else {
            if self.stop_with_child {
                return self.suspend_with_command(stop_self);
            }
            return Ok(());
        };

        let wants_terminal = raw == Signal::TTIN.as_raw() || raw == Signal::TTOU.as_raw();
        if wants_terminal && terminal.is_ours() {
            // The terminal was not lent at the start, and is available now.
            let lent = terminal.lend(self.child.pid);
            self.resume();
            return lent;
        }

        if wants_terminal {
            return self.wait_for_terminal();
        }

        if self.stop_with_child {
            return self.suspend_with_command(stop_self);
        }
        if !terminal.was_lent() {
            // Another process suspended it. Keep the lease until it is resumed.
            return Ok(());
        }

        if can_be_resumed() {
            return self.suspend_with_command(stop_own_job);
        }

        // No shell could resume the job. Without the wrapper, the kernel would discard the stop.
        self.resume();
        Ok(())
    }

    /// Passes TSTP on. This process stops when the command does.
    pub(super) fn on_suspend(&mut self) {
        // Without the wrapper, the kernel would discard a `^Z` that no shell can undo.
        let is_in_front = self.child.terminal.as_ref().is_some_and(Terminal::is_ours);
        if is_in_front && !can_be_resumed() {
            return;
        }
        // Only the command's suspension is reported, so nothing would resume what it left running.
        if self.ended.is_some() {
            return;
        }

        self.stop_with_child = true;
        self.signal(Signal::TSTP);
    }

    /// Suspends this job until a shell, or an enclosing `run`, gives it the terminal.
    fn wait_for_terminal(&mut self) -> io::Result<()> {
        // An orphaned job is not suspended, and therefore gets no CONT.
        self.retries_terminal = true;
        if !can_be_resumed() {
            return Ok(());
        }

        // TSTP lets another `run` in this job suspend its own command, but an enclosing one
        // recognises only TTIN as a request.
        let stop = if self.controls.is_nested { ask_for_terminal } else { stop_own_job };
        self.suspend_with_command(stop)
    }

    pub(super) fn schedule_terminal_check(&mut self) {
        if self.child.terminal.is_some() {
            self.terminal_check_at = Some(Deadline::after(Clock::Monotonic, TERMINAL_CHECK));
        }
    }

    /// Serves the requests for the terminal that no event reports. A command that ignores TTIN, as
    /// `timeout` does, keeps running while its child is suspended.
    pub(super) fn check_terminal(&mut self) {
        self.schedule_terminal_check();
        if self.retries_terminal {
            return self.on_continue();
        }

        if let Some(terminal) = &mut self.child.terminal
            && terminal.is_ours()
            && self.tree.waits_for_terminal()
            && terminal.lend(self.child.pid).is_ok()
        {
            self.resume();
        }
    }

    pub(super) fn reclaim_terminal(&mut self) {
        if let Some(terminal) = &mut self.child.terminal {
            terminal.reclaim_from(self.child.pid);
        }
    }

    /// Suspends the whole group, reclaims the terminal and suspends this process.
    fn suspend_with_command(&mut self, stop: fn() -> io::Result<()>) -> io::Result<()> {
        self.stop_with_child = false;
        // A member that handles TSTP must not work on while the lease is not renewed.
        self.signal(Signal::STOP);
        self.reclaim_terminal();

        // This returns once the process is resumed, with the CONT still queued.
        stop()
    }

    /// Resumes the command after a CONT, or kills it if the lease has expired.
    pub(super) fn on_continue(&mut self) {
        self.stop_with_child = false;
        self.retries_terminal = false;
        if !(self.controls.still_valid)() {
            self.note(StopReason::ResumedTooLate, Notice::ResumedTooLate);
            self.kill();
            return;
        }

        let pid = self.child.pid;
        if let Some(terminal) = &mut self.child.terminal
            && self.ended.is_none()
            && terminal.was_lent()
            && terminal.is_ours()
        {
            // Fails only for a terminal that is gone; the command will find out itself.
            let _ = terminal.lend(pid);
        }
        self.resume();
    }

    pub(super) fn resume(&mut self) {
        self.suspended = false;
        self.signal(Signal::CONT);
    }
}
