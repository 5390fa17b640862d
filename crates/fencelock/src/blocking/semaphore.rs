//! The blocking semaphore.

use super::{
    Queued,
    common::{guard_methods, held_methods, options, shared_leak},
    iter,
    scope::{self, impl_scope},
    wrap::blocking,
};
use crate::{
    primitives::{Attempt, LimitChange},
    types::Error,
};

blocking! {
    /// A counting semaphore. The blocking version of [`fencelock::Semaphore`](crate::Semaphore).
    ///
    /// # Examples
    ///
    /// ```
    /// let locks = fencelock::blocking::connect("memory:")?;
    /// let gpus = locks.semaphore("gpu", 4);
    /// let three = gpus.acquire_many(3)?;
    /// assert!(gpus.try_acquire_many(2).is_err_and(|error| error.is_busy()));
    /// assert_eq!(gpus.run(|held| held.permits() + three.permits())?, 4);
    /// # Ok::<(), fencelock::Error>(())
    /// ```
    #[derive(Clone)]
    #[must_use = "a semaphore does nothing until you call `acquire`, `try_acquire` or `run`"]
    pub struct Semaphore of crate::primitives::Semaphore;
    gets {
        fn limit() -> u32;
    }
    waits {
        fn set_limit(limit: u32) -> Result<LimitChange, Error>;
    }
    grants {
        fn acquire() -> Permit;
        fn acquire_many(permits: u32) -> Permit;
        fn try_acquire() -> Permit;
        fn try_acquire_many(permits: u32) -> Permit;
    }
}

options!(Semaphore: common, waiting, holding);

impl Semaphore {
    /// Joins the store's wait queue for `permits` permits.
    ///
    /// # Errors
    ///
    /// Same as [`fencelock::Semaphore::enqueue_many`](crate::Semaphore::enqueue_many).
    pub fn enqueue_many(&self, permits: u32) -> Result<Queued<Permit>, Error> {
        Queued::begin(&self.inner.permits(permits), &self.driver, move |guard, driver| {
            Permit::of(crate::primitives::Permit::new(guard, permits), driver)
        })
    }

    /// Acquires a permit, runs `work` on this thread and releases the permit. See
    /// [`Mutex::run`](super::Mutex::run).
    ///
    /// # Errors
    ///
    /// Same as [`fencelock::Semaphore::run`](crate::Semaphore::run).
    pub fn run<T>(&self, work: impl FnOnce(PermitHeld) -> T) -> Result<T, Error> {
        self.run_many(1, work)
    }

    /// Acquires several permits, runs `work` on this thread and releases them.
    ///
    /// # Errors
    ///
    /// Same as [`fencelock::Semaphore::run_many`](crate::Semaphore::run_many).
    pub fn run_many<T>(
        &self,
        permits: u32,
        work: impl FnOnce(PermitHeld) -> T,
    ) -> Result<T, Error> {
        let mutex = self.inner.permits(permits);
        scope::run_under(&mutex, || self.acquire_many(permits), work)
    }

    /// Runs `work` like [`Semaphore::run`] if a permit is free, and skips it otherwise. The
    /// [`Attempt`] says whether `work` ran.
    ///
    /// # Errors
    ///
    /// Same as [`fencelock::Semaphore::try_run`](crate::Semaphore::try_run).
    pub fn try_run<T>(&self, work: impl FnOnce(PermitHeld) -> T) -> Result<Attempt<T>, Error> {
        self.try_run_many(1, work)
    }

    /// Runs `work` like [`Semaphore::run_many`] if the permits are free, and skips it otherwise.
    /// The [`Attempt`] says whether `work` ran.
    ///
    /// # Errors
    ///
    /// Same as [`fencelock::Semaphore::try_run_many`](crate::Semaphore::try_run_many).
    pub fn try_run_many<T>(
        &self,
        permits: u32,
        work: impl FnOnce(PermitHeld) -> T,
    ) -> Result<Attempt<T>, Error> {
        let mutex = self.inner.permits(permits);
        scope::try_run_under(&mutex, || self.try_acquire_many(permits), work)
    }

    /// Returns an iterator that holds `permits` permits until it ends. See
    /// [`Mutex::run_iter`](super::Mutex::run_iter).
    ///
    /// # Errors
    ///
    /// A failure to acquire or keep the lock is yielded as the last item.
    pub fn run_many_iter<F, I>(
        &self,
        permits: u32,
        work: F,
    ) -> impl Iterator<Item = Result<I::Item, Error>> + use<F, I>
    where
        F: FnOnce(PermitHeld) -> I,
        I: IntoIterator,
    {
        let semaphore = self.clone();
        iter::items(move || semaphore.acquire_many(permits), work)
    }
}

blocking! {
    /// One or more held permits, released on drop. The blocking version of
    /// [`fencelock::sync::Permit`](crate::sync::Permit).
    #[must_use = "dropping the permit releases it"]
    #[clippy::has_significant_drop]
    pub struct Permit of crate::primitives::Permit;
    gets {
        fn permits() -> u32;
        fn number() -> Option<u64>;
    }
}

guard_methods!(Permit);
shared_leak!(Permit);
impl_scope!(Permit: PermitHeld, |permit| {
    crate::primitives::PermitHeld::new(permit.inner.as_guard().held(), permit.permits())
});

blocking! {
    /// The view that [`Semaphore::run`] passes to its work. The blocking version of
    /// [`fencelock::sync::PermitHeld`](crate::sync::PermitHeld).
    #[derive(Clone)]
    pub struct PermitHeld of crate::primitives::PermitHeld;
    gets {
        fn name() -> &fencelock_core::LockName;
        fn permits() -> u32;
        fn number() -> Option<u64>;
    }
}

held_methods!(PermitHeld);
