//! Finds stalled tasks in the client's [gates](super::gate).
//!
//! The keeper runs the checks, because the runtime of a stalled task may be blocked.
//!
//! Timers in the waiters behind a stalled task could find it too, but would cost every waiter
//! regular wakeups.
//!
//! While tasks wait at a gate, a check wakes each task that has a slot every 500 ms. A task that
//! does not run loses its slot at the second check, or at the fifth if it is in a local queue and
//! waits at the store. Running clears its count.
//!
//! If the stalled task never started, others behind it may have stalled too. The gate then wakes
//! all waiters, and skips those that do not run. A skipped waiter returns to its place when it runs
//! again. These roll calls wake at most 500 tasks per check on average.
//!
//! See the tests `stalled_task_keeps_its_slot_longer_than_a_holder` and
//! `unpolled_followers_are_skipped_and_served_when_polled_again`.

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
