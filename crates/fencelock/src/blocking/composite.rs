//! Blocking composite locks.

use super::{
    Mutex, Reentrant,
    common::{set_guard_methods, set_held_methods},
    iter, scope,
    wrap::blocking,
};
use crate::{
    primitives::{HeldPart, Part},
    types::{Error, Wait},
};

blocking! {
    /// Several locks that are acquired together. The blocking version of
    /// [`fencelock::sync::Composite`](crate::sync::Composite).
    ///
    /// # Examples
    ///
    /// ```
    /// use fencelock::sync::Part;
    ///
    /// let locks = fencelock::blocking::connect("memory:")?;
    /// let job = locks.all_of([
    ///     Part::from(locks.mutex("job:42")),
    ///     Part::read(locks.rwlock("catalogue").as_async()),
    ///     Part::permits(locks.semaphore("gpu", 4).as_async(), 2),
    /// ]);
    /// assert!(job.run(|held| held.is_valid())?);
    /// # Ok::<(), fencelock::Error>(())
    /// ```
    #[derive(Clone)]
    #[must_use = "a composite lock does nothing until you call `lock`, `try_lock` or `run`"]
    pub struct Composite of crate::primitives::Composite;
    settings {
        fn wait(wait: impl Into<Wait>);
    }
    grants {
        fn lock() -> CompositeGuard;
        fn try_lock() -> CompositeGuard;
    }
}

impl Composite {
    /// Acquires all parts, runs `work` on this thread and releases them. See
    /// [`Mutex::run`](super::Mutex::run).
    ///
    /// # Errors
    ///
    /// Same as [`fencelock::sync::Composite::run`](crate::sync::Composite::run).
    pub fn run<T>(&self, work: impl FnOnce(CompositeHeld) -> T) -> Result<T, Error> {
        scope::run_in(self.inner.running(), || self.lock(), work)
    }

    /// Returns an iterator that holds all parts until it ends. See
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
        F: FnOnce(CompositeHeld) -> I,
        I: IntoIterator,
    {
        let locks = self.clone();
        iter::items(move || locks.lock(), work)
    }
}

impl From<Mutex> for Part {
    fn from(mutex: Mutex) -> Self {
        Self::from(mutex.inner)
    }
}

impl From<Reentrant> for Part {
    fn from(mutex: Reentrant) -> Self {
        Self::from(mutex.inner)
    }
}

blocking! {
    /// A held composite lock, released on drop. The blocking version of
    /// [`fencelock::sync::CompositeGuard`](crate::sync::CompositeGuard).
    #[must_use = "dropping the guard releases the locks"]
    #[clippy::has_significant_drop]
    pub struct CompositeGuard of crate::primitives::CompositeGuard;
}

set_guard_methods!(CompositeGuard);

impl CompositeGuard {
    /// Returns one part per name, in acquisition order.
    pub fn parts(&self) -> impl Iterator<Item = HeldPart<'_>> {
        self.inner.parts()
    }
}

blocking! {
    /// The view that [`Composite::run`] passes to its work. The blocking version of
    /// [`fencelock::sync::CompositeHeld`](crate::sync::CompositeHeld).
    #[derive(Clone)]
    pub struct CompositeHeld of crate::primitives::CompositeHeld;
}

set_held_methods!(CompositeHeld);

impl CompositeHeld {
    /// Returns one part per name, in acquisition order. Each has its own fencing token.
    pub fn parts(&self) -> impl Iterator<Item = HeldPart<'_>> {
        self.inner.parts()
    }
}
