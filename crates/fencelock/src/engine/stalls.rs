//! Finds stalled tasks in the client's [gates](super::gate).
//!
//! The keeper runs the checks, because the runtime of a stalled task may be blocked.

use std::{
    panic::{self, AssertUnwindSafe},
    sync::Weak,
    time::Duration,
};

use fencelock_store::{Clock, rt::IgnorePoison};

use crate::types::sync::{Mutex, MutexGuard};

/// The time between checks. A stalled task loses its slot at the second check at the earliest.
pub(super) const INTERVAL: Duration = Duration::from_millis(500);

/// A gate at which tasks wait.
pub(crate) trait Monitored: Send + Sync {
    /// Reclaims the slots of stalled tasks. Returns `false` if no further check is needed.
    fn check(&self) -> bool;

    /// Wakes every waiting task.
    fn wake_all(&self);
}

/// What a gate needs from its client.
pub(crate) trait Host: Sync {
    fn clock(&self) -> &Clock;

    fn is_closed(&self) -> bool;

    /// Checks `gate` for stalled tasks until it has no waiters.
    fn monitor(&self, gate: Weak<dyn Monitored>);
}

#[derive(Default)]
pub(crate) struct StallMonitor {
    gates: Mutex<Vec<Weak<dyn Monitored>>>,
}

impl StallMonitor {
    fn gates(&self) -> MutexGuard<'_, Vec<Weak<dyn Monitored>>> {
        self.gates.lock().ignore_poison()
    }

    /// Adds `gate` until it has no waiters. Returns `true` if the caller must schedule a check.
    pub(super) fn add(&self, gate: Weak<dyn Monitored>) -> bool {
        let mut gates = self.gates();
        gates.push(gate);
        gates.len() == 1
    }

    /// Wakes the waiters of all gates, because the client is closed.
    pub(crate) fn close(&self) {
        let gates = self.gates().clone();
        for gate in gates.iter().filter_map(Weak::upgrade) {
            gate.wake_all();
        }
    }

    /// Checks each gate. Returns `true` if the caller must schedule another check.
    pub(super) fn check(&self) -> bool {
        // The gates stay listed meanwhile, so that `close` finds them.
        let mut needed = self.gates().clone();
        let checked = needed.len();
        needed.retain(|gate| {
            // A check runs wakers, which are the user's code.
            let check = AssertUnwindSafe(|| gate.upgrade().is_some_and(|gate| gate.check()));
            panic::catch_unwind(check).unwrap_or(true)
        });

        let mut gates = self.gates();
        gates.splice(..checked, needed);
        !gates.is_empty()
    }
}
