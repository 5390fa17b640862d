//! The blocking mutex.

use fencelock_core::ChosenToken;

use super::{Attempt, Guard, Held, Queued, common::options, scope, wrap::blocking};
use crate::types::Error;

blocking! {
    /// An exclusive lock. The blocking version of [`fencelock::Mutex`](crate::Mutex).
    ///
    /// # Examples
    ///
    /// ```
    /// use std::time::Duration;
    ///
    /// let locks = fencelock::blocking::connect("memory:")?;
    /// let invoice = locks.mutex("invoice:42").ttl(Duration::from_secs(10)).wait(Duration::from_secs(3));
    /// let receipt = invoice.run(|held| format!("paid once, as {:?}", held.fencing_token()))?;
    /// assert!(receipt.starts_with("paid once"));
    /// # Ok::<(), fencelock::Error>(())
    /// ```
    #[derive(Clone)]
    #[must_use = "a mutex does nothing until you call `lock`, `try_lock` or `run`"]
    pub struct Mutex of crate::primitives::Mutex;
    settings {
        fn strict_fifo();
        fn raw_metadata(bytes: impl Into<Vec<u8>>);
        fn chosen_token(token: ChosenToken);
    }
    waits {
        fn is_locked() -> Result<bool, Error>;
    }
    grants {
        fn lock() -> Guard;
        fn try_lock() -> Guard;
    }
}

options!(Mutex: common, waiting, holding, fencing);

impl Mutex {
    /// Joins the store's wait queue and returns a handle that keeps the position.
    ///
    /// # Errors
    ///
    /// Same as [`fencelock::Mutex::enqueue`](crate::Mutex::enqueue).
    pub fn enqueue(&self) -> Result<Queued, Error> {
        Queued::begin(&self.inner, &self.driver, Guard::of)
    }

    /// Acquires the lock, runs `work` on this thread and releases the lock, even if `work` panics.
    ///
    /// Blocking work cannot be cancelled. If the lock is lost, `work` keeps running and this call
    /// returns `Lost` afterwards, so long work should check [`Held::is_valid`] between steps.
    /// Locking the same name inside `work` fails with `AlreadyHeld`.
    ///
    /// If `work` commits a database transaction, check [`Held::is_valid`] just before the commit, and
    /// roll back if the lock is lost. Only a [fencing token](crate::fenced::sql) closes the gap
    /// between that check and the commit.
    ///
    /// # Errors
    ///
    /// Same as [`fencelock::Mutex::run`](crate::Mutex::run).
    ///
    /// # Examples
    ///
    /// ```
    /// # let locks = fencelock::blocking::connect("memory:")?;
    /// locks.mutex("import").run(|held| {
    ///     for page in (1..=3).take_while(|_| held.is_valid()) {
    ///         println!("importing page {page}");
    ///     }
    /// })?;
    /// # Ok::<(), fencelock::Error>(())
    /// ```
    pub fn run<T>(&self, work: impl FnOnce(Held) -> T) -> Result<T, Error> {
        scope::run_under(&self.inner, || self.lock(), work)
    }

    /// Runs `work` like [`Mutex::run`] if the lock is free, and skips it otherwise. The [`Attempt`]
    /// says whether `work` ran.
    ///
    /// # Errors
    ///
    /// Same as [`fencelock::Mutex::try_run`](crate::Mutex::try_run).
    ///
    /// # Examples
    ///
    /// ```
    /// use fencelock::Attempt;
    ///
    /// # let locks = fencelock::blocking::connect("memory:")?;
    /// match locks.mutex("nightly-report").try_run(|_held| 3)? {
    ///     Attempt::Granted(sent) => println!("sent {sent} reports"),
    ///     Attempt::Busy(_) => println!("skipped: another machine has the job"),
    /// }
    /// # Ok::<(), fencelock::Error>(())
    /// ```
    pub fn try_run<T>(&self, work: impl FnOnce(Held) -> T) -> Result<Attempt<T>, Error> {
        scope::try_run_under(&self.inner, || self.try_lock(), work)
    }
}
