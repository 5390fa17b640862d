//! Tracks the names on which a client's own release has failed, and has not succeeded since.
//!
//! A busy reply for such a name proves nothing, because the holder may be a grant that this client
//! has abandoned.

use std::{
    collections::HashMap,
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicBool, Ordering},
    },
};

use fencelock_core::{LockName, Names};

use crate::rt::{self, IgnorePoison};

/// The failed releases of one client at one store.
#[derive(Debug, Default)]
pub struct FailedReleases {
    counts: Mutex<HashMap<LockName, usize>>,
    /// Spares most acquires the mutex.
    is_any: AtomicBool,
}

/// One failed release. Drop it when the store confirms a retry, or the retries end.
#[derive(Debug)]
#[must_use]
pub struct FailedRelease {
    all: Arc<FailedReleases>,
    names: Names,
    process: u32,
}

impl FailedReleases {
    /// Records that a release of `names` has failed.
    pub fn add(self: &Arc<Self>, names: &Names) -> FailedRelease {
        let mut counts = self.counts();
        for name in names {
            *counts.entry(name.clone()).or_default() += 1;
        }
        self.is_any.store(true, Ordering::Release);

        FailedRelease { all: Arc::clone(self), names: names.clone(), process: rt::process_id() }
    }

    /// Returns `true` if a release of any of `names` has failed.
    ///
    /// Call this before an acquire is sent, because a retry may succeed before its reply arrives.
    #[must_use]
    pub fn include(&self, names: &Names) -> bool {
        if !self.is_any.load(Ordering::Acquire) {
            return false;
        }

        let counts = self.counts();
        names.iter().any(|name| counts.contains_key(name))
    }

    fn counts(&self) -> MutexGuard<'_, HashMap<LockName, usize>> {
        self.counts.lock().ignore_poison()
    }
}

impl Drop for FailedRelease {
    fn drop(&mut self) {
        // In a forked child, a thread of the parent may have held the mutex.
        if self.process != rt::process_id() {
            return;
        }

        let mut counts = self.all.counts();
        for name in &self.names {
            let Some(count) = counts.get_mut(name) else { continue };
            *count -= 1;
            if *count == 0 {
                counts.remove(name);
            }
        }
        self.all.is_any.store(!counts.is_empty(), Ordering::Release);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(texts: &[&str]) -> Names {
        Names::new(texts.iter().map(|text| LockName::new(text).expect("a name"))).expect("names")
    }

    #[test]
    fn name_is_included_until_its_last_failure_ends() {
        let failed = Arc::new(FailedReleases::default());
        let of_both = failed.add(&names(&["a", "b"]));
        let of_one = failed.add(&names(&["a"]));
        assert!(failed.include(&names(&["b", "c"])));
        assert!(!failed.include(&names(&["c"])));

        drop(of_both);
        assert!(failed.include(&names(&["a"])));
        assert!(!failed.include(&names(&["b"])));

        drop(of_one);
        assert!(!failed.include(&names(&["a"])));
    }
}
