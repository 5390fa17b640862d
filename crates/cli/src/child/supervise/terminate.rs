//! Sends TERM in two steps: to the command's group, and later to its other descendants.
//!
//! A process in the group may forward TERM to its children, and many programs abort their clean-up
//! on a second TERM. The second step therefore waits until the group has exited or, if a KILL is
//! scheduled, for half of the time until then.

use rustix::process::Signal;

use super::{Supervisor, earliest};
use crate::child::clock::Deadline;
use crate::child::tree::Scope;

/// A TERM that the descendants outside the group have yet to receive.
#[derive(Clone, Copy)]
pub(super) struct PendingTerm {
    /// When to send it even though the group is still running.
    pub(super) due: Option<Deadline>,
}

impl Supervisor<'_> {
    /// Sends TERM to the group, and schedules it for the other descendants.
    pub(super) fn terminate(&mut self) {
        if self.kill_at.is_some() {
            // Every process needs its notice before the KILL.
            self.signal(Signal::TERM);
        } else {
            self.deliver(Signal::TERM);
        }

        let halfway = self.kill_at.map(|at| Deadline::after(at.clock(), at.left() / 2));
        let due = earliest(halfway, self.term_due());
        self.pending_term = Some(PendingTerm { due });
    }

    pub(super) fn term_due(&self) -> Option<Deadline> {
        self.pending_term?.due
    }

    /// Takes the second step if it is due.
    pub(super) fn terminate_detached(&mut self) {
        let Some(PendingTerm { due }) = self.pending_term else { return };
        if due.is_some_and(Deadline::is_past) || self.has_group_ended() {
            self.pending_term = None;
            self.signal_in(Scope::Detached, Signal::TERM);
        }
    }

    fn has_group_ended(&mut self) -> bool {
        self.ended.is_some() && self.tree.living(Scope::Group) == 0
    }
}
