//! The blocking re-entrant mutex.

use std::time::Duration;

use fencelock_core::FencingToken;

use super::{
    Held, Queued,
    common::{guard_methods, options},
    iter,
    scope::{self, impl_scope},
    wrap::blocking,
};
use crate::types::Error;

blocking! {
    /// A mutex that the same owner can acquire repeatedly. The blocking version of
    /// [`fencelock::sync::Reentrant`](crate::sync::Reentrant).
    ///
    /// The owner is an identifier that you choose, not the calling thread.
    ///
    /// # Examples
    ///
    /// ```
    /// let locks = fencelock::blocking::connect("memory:")?;
    /// let order = locks.reentrant("order:42", "job-7");
    /// let holds = order.run(|_held| order.run(|_held| order.hold_count()))???;
    /// assert_eq!(holds, 2);
    /// # Ok::<(), fencelock::Error>(())
    /// ```
    #[derive(Clone)]
    #[must_use = "a mutex does nothing until you call `lock`, `try_lock` or `run`"]
    pub struct Reentrant of crate::primitives::Reentrant;
    waits {
        fn hold_count() -> Result<u32, Error>;
    }
    grants {
        fn lock() -> ReentrantGuard;
        fn try_lock() -> ReentrantGuard;
    }
}

options!(Reentrant: common, waiting, holding, fencing);

impl Reentrant {
    /// Joins the store's wait queue.
    ///
    /// # Errors
    ///
    /// Same as [`fencelock::sync::Reentrant::enqueue`](crate::sync::Reentrant::enqueue).
    pub fn enqueue(&self) -> Result<Queued<ReentrantGuard>, Error> {
        Queued::begin(&self.inner.mutex(), &self.driver, |guard, driver| {
            ReentrantGuard::of(crate::primitives::ReentrantGuard::new(guard), driver)
        })
    }

    /// Adds a hold, runs `work` on this thread and releases that hold. See
    /// [`Mutex::run`](super::Mutex::run).
    ///
    /// `work` may lock the same name again with the same owner.
    ///
    /// # Errors
    ///
    /// Same as [`fencelock::sync::Reentrant::run`](crate::sync::Reentrant::run).
    pub fn run<T>(&self, work: impl FnOnce(Held) -> T) -> Result<T, Error> {
        scope::run_under(&self.inner.mutex(), || self.lock(), work)
    }

    /// Returns an iterator that keeps one hold until it ends. See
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
        F: FnOnce(Held) -> I,
        I: IntoIterator,
    {
        let lock = self.clone();
        iter::items(move || lock.lock(), work)
    }
}

blocking! {
    /// One hold of a re-entrant mutex, released on drop. The blocking version of
    /// [`fencelock::sync::ReentrantGuard`](crate::sync::ReentrantGuard).
    #[must_use = "dropping the guard releases the lock"]
    #[clippy::has_significant_drop]
    pub struct ReentrantGuard of crate::primitives::ReentrantGuard;
    gets {
        fn fencing_token() -> Option<FencingToken>;
    }
    waits {
        fn ttl() -> Result<Option<Duration>, Error>;
        fn is_owned() -> Result<bool, Error>;
    }
}

guard_methods!(ReentrantGuard);
impl_scope!(ReentrantGuard: Held, |guard| guard.inner.as_guard().held());
