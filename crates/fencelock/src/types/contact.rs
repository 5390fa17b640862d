//! Remembers the most that a client has seen of its store.
//!
//! A store that has never worked is probably misconfigured, so this decides how long its failures
//! are retried. It never falls.

use std::sync::atomic::{AtomicU8, Ordering};

use fencelock_store::{StoreError, StoreErrorKind};

/// What a client has heard from its store so far. Each value is better evidence than those before.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Contact {
    None,
    /// Some server has replied, even a replica or a Sentinel.
    Answered,
    /// The address is right, but the store has only denied or refused requests.
    Reached,
    /// A server has seemed busy, as while it starts, its pool is full or a cluster node is down. It
    /// may still turn out to be a standby.
    Busy,
    /// A request has succeeded, even if only a read or a clean-up. A login alone may not count.
    Served,
    /// An acquire has found another holder, so the store grants locks.
    SawHolder,
}

impl Contact {
    const ALL: [Self; 6] =
        [Self::None, Self::Answered, Self::Reached, Self::Busy, Self::Served, Self::SawHolder];

    /// Returns what a failed request shows.
    pub(crate) fn of_failure(error: &StoreError) -> Self {
        let is_denied = error.kind() == StoreErrorKind::Denied;
        let is_rejected =
            matches!(error.kind(), StoreErrorKind::Full | StoreErrorKind::NotAcknowledged);

        // A cluster marks every failure as partial, including a refusal.
        let is_turned_away = error.is_refusal() || is_rejected;
        if is_denied || error.is_replica_silent() || (error.is_partial() && is_turned_away) {
            Self::Reached
        } else if error.is_partial() {
            Self::Busy
        } else if error.is_reachable() || is_rejected {
            Self::Answered
        } else {
            Self::None
        }
    }
}

/// The highest [`Contact`] of a client.
#[derive(Default)]
pub(crate) struct BestContact(AtomicU8);

impl BestContact {
    pub(crate) fn get(&self) -> Contact {
        Contact::ALL[usize::from(self.0.load(Ordering::Relaxed))]
    }

    pub(crate) fn raise(&self, contact: Contact) {
        // Read first, because a write would evict the cache line on other cores.
        if self.get() < contact {
            self.0.fetch_max(contact as u8, Ordering::Relaxed);
        }
    }
}
