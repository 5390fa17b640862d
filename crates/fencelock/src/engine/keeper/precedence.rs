//! Makes an acquire wait for its client's pending release of the same name.
//!
//! The keeper has its own connection, so nothing else keeps the two in order, and a `try_lock`
//! would be refused by the guard that its caller has just dropped.

use std::{
    collections::HashMap,
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicBool, Ordering},
    },
};

use fencelock_core::{LockName, Names};
use fencelock_store::rt::{self, IgnorePoison};

/// Set once a request has been attempted.
type Attempted = Arc<rt::sync::SetOnce<()>>;

/// A name and a kind of request. Requests of one kind end in order.
type Key = (LockName, Kind);

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Kind {
    /// A release, which the caller rather than the keeper sends first if `is_backup`.
    Release { is_read: bool, is_backup: bool },
    /// An acquire that waits for a release, and that later ones follow unless it is cancelled.
    Acquire,
}

/// The last request of each name and kind that has not been attempted yet.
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
    kind: Kind,
    process: u32,
    attempted: Attempted,
}

impl PendingReleases {
    fn latest(&self) -> MutexGuard<'_, HashMap<Key, Attempted>> {
        self.latest.lock().ignore_poison()
    }

    pub(super) fn add(self: &Arc<Self>, names: &Names, kind: Kind) -> Precedence {
        let attempted = Attempted::default();
        let mut latest = self.latest();
        for name in names {
            latest.insert((name.clone(), kind), Arc::clone(&attempted));
        }
        self.is_any.store(true, Ordering::Release);

        Precedence {
            all: Arc::clone(self),
            names: names.clone(),
            kind,
            process: rt::process_id(),
            attempted,
        }
    }

    /// Returns a future for the requests that an acquire of `names` must follow, if there are any.
    /// Readers do not exclude readers.
    pub(crate) fn follow<F: FnOnce() -> bool>(
        self: &Arc<Self>,
        names: &Names,
        is_read: bool,
        is_ordered: F,
    ) -> Option<impl Future<Output = ()> + use<F>> {
        if !self.is_any.load(Ordering::Acquire) {
            return None;
        }

        let is_ordered = is_ordered();
        let ahead = self.ahead_of(names, is_read, is_ordered);
        if ahead.is_empty() {
            return None;
        }

        let own = if is_ordered { Some(self.add(names, Kind::Acquire)) } else { None };
        Some(async move {
            for request in ahead {
                request.wait().await;
            }
            drop(own);
        })
    }

    fn ahead_of(&self, names: &Names, is_read: bool, is_ordered: bool) -> Vec<Attempted> {
        let latest = self.latest();
        let mut ahead = Vec::new();
        let mut follow = |kind| {
            for name in names {
                if let Some(attempted) = latest.get(&(name.clone(), kind)) {
                    ahead.push(Arc::clone(attempted));
                }
            }
        };

        follow(Kind::Release { is_read: false, is_backup: false });
        follow(Kind::Release { is_read: false, is_backup: true });
        if !is_read {
            follow(Kind::Release { is_read: true, is_backup: false });
            follow(Kind::Release { is_read: true, is_backup: true });
        }
        if is_ordered {
            follow(Kind::Acquire);
        }
        ahead
    }
}

impl Drop for Precedence {
    fn drop(&mut self) {
        // In a forked child, a thread of the parent may have held the mutex.
        if self.process != rt::process_id() {
            return;
        }

        let mut latest = self.all.latest();
        for name in &self.names {
            let key = (name.clone(), self.kind);
            if latest.get(&key).is_some_and(|last| Arc::ptr_eq(last, &self.attempted)) {
                latest.remove(&key);
            }
        }
        self.all.is_any.store(!latest.is_empty(), Ordering::Release);
        drop(latest);

        let _first = self.attempted.set(());
    }
}
