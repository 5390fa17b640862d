//! Finds stalled tasks in the client's [gates](super::gate).
//!
//! The keeper runs the checks, because the runtime of a stalled task may be blocked.

use std::{
    panic::{self, AssertUnwindSafe},
    sync::{PoisonError, Weak},
    time::Duration,
};

use fencelock_store::{Clock, rt};

use crate::types::sync::{Mutex, MutexGuard};

/// The time between checks. A stalled task loses its slot at the second check at the earliest.
const INTERVAL: Duration = Duration::from_millis(500);

/// A gate at which tasks wait.
pub(crate) trait Monitored: Send + Sync {
    /// Reclaims the slots of stalled tasks. Returns `false` if no further check is needed.
    fn check(&self) -> bool;

    /// Wakes every waiting task.
    fn wake_all(&self);
}

#[derive(Default)]
pub(crate) struct StallMonitor {
    gates: Mutex<Vec<Weak<dyn Monitored>>>,
    added: rt::sync::Notify,
}

impl StallMonitor {
    fn gates(&self) -> MutexGuard<'_, Vec<Weak<dyn Monitored>>> {
        self.gates.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Checks `gate` regularly, until it has no waiters.
    pub(super) fn monitor(&self, gate: Weak<dyn Monitored>) {
        let mut gates = self.gates();
        gates.push(gate);
        if gates.len() == 1 {
            drop(gates);
            self.added.notify_one();
        }
    }

    /// Wakes the waiters of all gates, because the client is closed.
    pub(crate) fn close(&self) {
        let gates = self.gates().clone();
        gates.iter().filter_map(Weak::upgrade).for_each(|gate| gate.wake_all());
    }

    /// Runs the checks. This never returns, and sets no timer while no task waits.
    pub(crate) async fn run(&self, clock: &Clock) {
        loop {
            while self.gates().is_empty() {
                self.added.notified().await;
            }
            clock.sleep_until(clock.now().saturating_add(INTERVAL)).await;
            // The gates stay listed meanwhile, so that `close` finds them.
            let mut gates = self.gates().clone();
            let checked = gates.len();
            gates.retain(|gate| {
                // A check runs wakers, which are the user's code.
                let check = AssertUnwindSafe(|| gate.upgrade().is_some_and(|gate| gate.check()));
                panic::catch_unwind(check).unwrap_or(true)
            });
            self.gates().splice(..checked, gates);
        }
    }
}
