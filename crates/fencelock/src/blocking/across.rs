//! Blocking locks on names in different cluster slots.

use fencelock_core::{FencingToken, Moment, Names};

use super::{
    Mutex,
    common::{set_guard_methods, set_held_methods},
    iter, scope,
    wrap::blocking,
};
use crate::types::Error;

impl Mutex {
    /// Allows the names to span cluster slots. See
    /// [`fencelock::Mutex::across_slots`](crate::Mutex::across_slots).
    pub fn across_slots(self) -> AcrossSlots {
        AcrossSlots { inner: self.inner.across_slots(), driver: self.driver }
    }
}

blocking! {
    /// A lock on names in different cluster slots. The blocking version of
    /// [`fencelock::sync::AcrossSlots`](crate::sync::AcrossSlots).
    #[derive(Clone)]
    #[must_use = "a mutex does nothing until you call `lock`, `try_lock` or `run`"]
    pub struct AcrossSlots of crate::primitives::AcrossSlots;
    grants {
        fn lock() -> AcrossGuard;
        fn try_lock() -> AcrossGuard;
    }
}

impl AcrossSlots {
    /// Acquires all names, runs `work` on this thread and releases them. See
    /// [`Mutex::run`](super::Mutex::run).
    ///
    /// # Errors
    ///
    /// Same as [`fencelock::sync::AcrossSlots::run`](crate::sync::AcrossSlots::run).
    pub fn run<T>(&self, work: impl FnOnce(AcrossHeld) -> T) -> Result<T, Error> {
        scope::run_under(self.inner.mutex(), || self.lock(), work)
    }

    /// Returns an iterator that holds all names until it ends. See
    /// [`Mutex::run_iter`](super::Mutex::run_iter).
    ///
    /// # Errors
    ///
    /// A failure to acquire or keep the lock is yielded as the last item.
    pub fn run_iter<F, I>(
        &self,
        work: F,
    ) -> impl Iterator<Item = Result<I::Item, Error>> + use<F, I>
    where
        F: FnOnce(AcrossHeld) -> I,
        I: IntoIterator,
    {
        let set = self.clone();
        iter::items(move || set.lock(), work)
    }
}

blocking! {
    /// A held set of names, all released on drop. The blocking version of
    /// [`fencelock::sync::AcrossGuard`](crate::sync::AcrossGuard).
    #[must_use = "dropping the guard releases the lock"]
    #[clippy::has_significant_drop]
    pub struct AcrossGuard of crate::primitives::AcrossGuard;
    gets {
        fn names() -> &Names;
        fn fencing_token() -> Option<FencingToken>;
        fn deadline() -> Moment;
    }
}

set_guard_methods!(AcrossGuard);

blocking! {
    /// The view that [`AcrossSlots::run`] passes to its work. The blocking version of
    /// [`fencelock::sync::AcrossHeld`](crate::sync::AcrossHeld).
    #[derive(Clone)]
    pub struct AcrossHeld of crate::primitives::AcrossHeld;
    gets {
        fn names() -> &Names;
        fn fencing_token() -> Option<FencingToken>;
    }
}

set_held_methods!(AcrossHeld);
