//! Connects a lease to the local queue of tasks that wait for it.

use std::sync::{Arc, atomic::Ordering};

use fencelock_core::{LeaseState, min_validity};
use fencelock_store::rt::IgnorePoison;

use super::{
    cell::{LeaseCell, Tracked},
    local_pass::Tenure,
};

/// A lease's position at the head of its local queue. `acquire` implements it.
pub(crate) trait LocalQueue: Send + Sync {
    /// Implements [`LeaseCell::pass_on`].
    fn pass_on(&self, cell: &Arc<LeaseCell>, tenure: &Tenure) -> bool;
}

/// Dropping a turn lets the next waiter contact the store.
pub(crate) type Turn = Box<dyn LocalQueue>;

impl LeaseCell {
    /// Passes the lease to the next local waiter without a request. Returns `true` if it did, which
    /// ends `tenure`.
    pub(crate) fn pass_on(self: &Arc<Self>, tenure: &Tenure) -> bool {
        let Some(turn) = self.end_turn() else { return false };
        let is_passed = turn.pass_on(self, tenure);
        if !is_passed {
            self.set_turn(turn);
        }
        is_passed
    }

    /// Stores the turn until the lease ends or [`LeaseCell::end_turn`] is called.
    pub(crate) fn set_turn(&self, turn: Turn) {
        *self.turn.lock().ignore_poison() = Some(turn);
        // A thread that ended the lease just now found no turn to drop.
        if self.is_over() {
            drop(self.end_turn());
        }
    }

    /// Takes the turn. Dropping it advances the queue and runs wakers.
    pub(crate) fn end_turn(&self) -> Option<Turn> {
        self.turn.lock().ignore_poison().take()
    }

    /// Holds all mutexes of the lease, as other threads may at a fork.
    #[cfg(all(test, unix))]
    pub(crate) fn locked(&self) -> impl Sized {
        (self.turn.lock().ignore_poison(), self.tracked(), self.local.locked())
    }

    /// Ends the current tenure and starts one with the next fencing token, if a pass is
    /// allowed.
    ///
    /// The next holder does not ask the store, so the lease there must be as it was granted. Every
    /// operation that changes it therefore ends passing before it sends its request.
    pub(crate) fn pass(&self) -> Option<Tenure> {
        let tracked = self.tracked();
        let now = self.clock.now();
        let lease = &tracked.lease;

        let fit = lease.state() == LeaseState::Held
            && self.unconfirmed_since(lease).is_none()
            && now.saturating_add(min_validity(lease.ttl())) < lease.deadline();
        if !fit || self.is_forked() || self.local.has_passing_ended() {
            return None;
        }

        // This runs in a guard's destructor, so a release build refuses instead of panicking.
        let is_safe = self.info.is_passable && self.is_as_granted(&tracked);
        debug_assert!(is_safe, "only an unchanged lease of a plain mutex may be passed");
        if !is_safe {
            return None;
        }

        // The lease stays locked, so a loss or release cannot interleave.
        self.local.pass(now, lease.ttl())
    }

    /// Returns `true` if the lease is exclusive, has its own fencing tokens and ends within its TTL.
    fn is_as_granted(&self, tracked: &Tracked) -> bool {
        self.mode().is_exclusive()
            && !self.raised.load(Ordering::Relaxed)
            && tracked.longest_ttl <= tracked.lease.ttl()
    }
}
