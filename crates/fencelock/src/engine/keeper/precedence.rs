//! Makes an acquire wait for its client's pending release of the same name.
//!
//! The keeper has its own connection, so nothing else keeps the two in order, and a `try_lock`
//! would be refused by the guard that its caller has just dropped.

use std::{
    collections::HashMap,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
};

use fencelock_core::{LockName, Names};
use fencelock_store::rt;

/// Set once a release has been attempted.
pub(crate) type Attempted = Arc<rt::sync::SetOnce<()>>;

/// A name and a kind of release. Releases of one kind are answered in order.
type Key = (LockName, Release);

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Release {
    pub(super) is_read: bool,
    /// Whether the caller sends it first, rather than the keeper.
    pub(super) is_backup: bool,
}

/// The last release of each name and kind that has not been attempted yet.
#[derive(Default)]
pub(crate) struct PendingReleases {
    latest: Mutex<HashMap<Key, Attempted>>,
    /// Spares most acquires the mutex.
    is_any: AtomicBool,
}

/// Holds up acquires until it is dropped.
pub(super) struct Precedence {
    all: Arc<PendingReleases>,
    names: Names,
    release: Release,
    attempted: Attempted,
}

impl PendingReleases {
    fn latest(&self) -> MutexGuard<'_, HashMap<Key, Attempted>> {
        self.latest.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn add(self: &Arc<Self>, names: &Names, release: Release) -> Precedence {
        let (attempted, mut latest) = (Attempted::default(), self.latest());
        latest.extend(names.iter().map(|name| ((name.clone(), release), Arc::clone(&attempted))));
        self.is_any.store(true, Ordering::Release);
        Precedence { all: Arc::clone(self), names: names.clone(), release, attempted }
    }

    /// Returns the releases that an acquire of `names` must follow. Readers do not exclude readers.
    pub(crate) fn ahead_of(&self, names: &Names, is_read: bool) -> Vec<Attempted> {
        if !self.is_any.load(Ordering::Acquire) {
            return Vec::new();
        }
        let kinds = [(false, false), (false, true), (true, false), (true, true)].into_iter();
        let kinds = kinds.map(|(is_read, is_backup)| Release { is_read, is_backup });
        let kinds = kinds.filter(|release| !(release.is_read && is_read));
        let keys = kinds.flat_map(|release| names.iter().map(move |name| (name.clone(), release)));
        let latest = self.latest();
        keys.filter_map(|key| latest.get(&key).cloned()).collect()
    }
}

impl Drop for Precedence {
    fn drop(&mut self) {
        let mut latest = self.all.latest();
        for key in self.names.iter().map(|name| (name.clone(), self.release)) {
            if latest.get(&key).is_some_and(|last| Arc::ptr_eq(last, &self.attempted)) {
                latest.remove(&key);
            }
        }
        self.all.is_any.store(!latest.is_empty(), Ordering::Release);
        drop(latest);
        let _first = self.attempted.set(());
    }
}
