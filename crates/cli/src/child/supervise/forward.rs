//! Forwards the signals that are sent to the wrapper.
//!
//! By default they go to the command's group, and TERM later reaches every descendant (see
//! `terminate.rs`). A second TERM, or an INT after a TERM, kills.
//!
//! Under [`ForwardTo::Command`], they go to the command alone for as long as it runs. Job control
//! still applies to the group, because a suspended wrapper does not renew the lease.

use std::time::Duration;

use rustix::io::Errno;
use rustix::process::{Signal, kill_process};

use super::Supervisor;
use crate::child::clock::{Clock, Deadline};
use crate::child::signals::ForwardTo;

/// A signal that arrives by several routes within this time is forwarded once.
const DUPLICATE_WITHIN: Duration = Duration::from_secs(2);

/// The process that a signal was sent to.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Receiver {
    Wrapper,
    Reaper,
}

impl Supervisor<'_> {
    /// Forwards a signal to the command.
    pub(super) fn forward(&mut self, signal: Signal, receiver: Receiver) {
        // A service manager signals every process at once. That must not count as a second TERM.
        if let Some((last, other, until)) = self.last_signal
            && last == signal
            && (other != receiver || (self.controls.is_nested && signal == Signal::TERM))
            && !until.is_past()
        {
            return;
        }
        // CONT is harmless to repeat, and systemd sends it right after TERM.
        if signal != Signal::CONT {
            let until = Deadline::after(Clock::Monotonic, DUPLICATE_WITHIN);
            self.last_signal = Some((signal, receiver, until));
        }
        self.saw_signal = true;
        self.end_requested |= matches!(signal, Signal::TERM | Signal::INT | Signal::QUIT);
        self.hung_up |= signal == Signal::HUP;
        match signal {
            Signal::CONT => self.on_continue(),
            Signal::TERM | Signal::INT if self.spares_group() => {
                // A repeated signal means whatever the command defines, so it does not kill.
                self.end_requests |= u32::from(signal == Signal::TERM);
                self.deliver(signal);
            }
            Signal::TERM | Signal::INT => {
                let ending = self.kill_at.is_some() || self.end_requests > 0;
                self.end_requests += u32::from(ending || signal == Signal::TERM);
                match signal {
                    _ if self.end_requests > 1 => self.kill(),
                    Signal::TERM => self.terminate(),
                    _ => self.signal(signal),
                }
            }
            Signal::TSTP => {
                self.stop_with_child = true;
                self.signal(Signal::TSTP);
            }
            other => self.deliver(other),
        }
    }

    /// Signals the command, and its group unless that is to be spared.
    pub(super) fn deliver(&mut self, signal: Signal) {
        if !self.spares_group() {
            return self.signal(signal);
        }
        if matches!(signal, Signal::TERM | Signal::INT | Signal::QUIT) {
            self.tree.remember();
        }
        // The pid cannot be reused before the command's end has been reported.
        if kill_process(self.child.pid, signal) == Err(Errno::PERM) {
            self.warn_not_permitted();
        }
    }

    fn spares_group(&self) -> bool {
        self.signals.forward_to == ForwardTo::Command && self.ended.is_none()
    }
}
