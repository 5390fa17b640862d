//! Tracks the locks that this client held while others were waiting.
//!
//! On a quorum, a client that releases and immediately re-acquires would always win, because the
//! others have not been notified yet. It therefore backs off once, long enough for them to react.
//! On a store with a queue, a barging client requests hand-offs for these names. The same bounded
//! map records the last owner of each re-entrant mutex, and the last warning about a long wait.

use std::{
    collections::HashMap,
    sync::{Mutex, MutexGuard},
};

use fencelock_core::{LockName, Names};
use fencelock_store::rt::IgnorePoison;

/// Enough for callers that lock in a loop. Forgetting a name costs other clients one turn.
pub(super) const MAX_NAMES: usize = 1_000;

/// Maps each contended name to a value. A set is keyed by its first name.
#[derive(Debug)]
pub(crate) struct Contested<T> {
    names: Mutex<HashMap<LockName, T>>,
}

impl<T> Default for Contested<T> {
    fn default() -> Self {
        Self { names: Mutex::default() }
    }
}

impl<T: Clone> Contested<T> {
    /// Marks a name as contended, or forgets it if `value` is `None`.
    pub(crate) fn note(&self, names: &Names, value: Option<T>) {
        let mut known = self.names();
        let Some(value) = value else {
            if !known.is_empty() {
                known.remove(names.first());
            }
            return;
        };

        Self::insert(&mut known, names, value);
    }

    /// Returns the value of a name if it `stands`, and otherwise replaces it.
    pub(crate) fn note_unless(
        &self,
        names: &Names,
        value: T,
        stands: impl FnOnce(&T) -> bool,
    ) -> Option<T> {
        let mut known = self.names();
        if let Some(standing) = known.get(names.first())
            && stands(standing)
        {
            return Some(standing.clone());
        }

        Self::insert(&mut known, names, value);
        None
    }

    fn insert(known: &mut HashMap<LockName, T>, names: &Names, value: T) {
        if known.len() >= MAX_NAMES {
            known.clear();
        }
        known.insert(names.first().clone(), value);
    }

    /// Returns the value of a contended name.
    pub(crate) fn wanted(&self, names: &Names) -> Option<T> {
        let known = self.names();
        if known.is_empty() { None } else { known.get(names.first()).cloned() }
    }

    fn names(&self) -> MutexGuard<'_, HashMap<LockName, T>> {
        // No panic can leave this data inconsistent.
        self.names.lock().ignore_poison()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const TRIP: Duration = Duration::from_millis(3);

    fn names(name: &str) -> Names {
        Names::one(LockName::new(name).expect("a name"))
    }

    #[test]
    fn name_is_contested_until_a_grant_without_waiters() {
        let contested = Contested::default();
        contested.note(&names("a"), None);
        assert_eq!(contested.wanted(&names("a")), None);
        contested.note(&names("a"), Some(TRIP));
        assert_eq!(
            (contested.wanted(&names("a")), contested.wanted(&names("b"))),
            (Some(TRIP), None)
        );
        contested.note(&names("b"), None);
        contested.note(&names("a"), Some(2 * TRIP));
        assert_eq!(contested.wanted(&names("a")), Some(2 * TRIP));
        contested.note(&names("a"), None);
        assert_eq!(contested.wanted(&names("a")), None);
    }

    #[test]
    fn number_of_names_is_bounded() {
        let contested = Contested::default();
        for number in 0..3 * MAX_NAMES {
            contested.note(&names(&number.to_string()), Some(TRIP));
            assert!(contested.names().len() <= MAX_NAMES);
        }
    }
}
