//! The blocking read-write lock.

use fencelock_core::FencingToken;

use super::{
    Held, Queued,
    common::{guard_methods, held_methods, options, shared_leak},
    in_child::InChild as _,
    iter,
    scope::{self, impl_scope},
    wrap::blocking,
};
use crate::types::{Error, SharedToken, Ticket};

blocking! {
    /// A lock that admits many readers or one writer. The blocking version of
    /// [`fencelock::RwLock`](crate::RwLock).
    ///
    /// # Examples
    ///
    /// ```
    /// let locks = fencelock::blocking::connect("memory:")?;
    /// let lock = locks.rwlock("catalogue");
    /// let (one, two) = (lock.read()?, lock.read()?);
    /// assert!(lock.try_write().is_err_and(|error| error.is_busy()));
    /// drop((one, two));
    /// let reader = lock.write()?.downgrade()?;
    /// assert_eq!(reader.release(), fencelock::Released::Held);
    /// # Ok::<(), fencelock::Error>(())
    /// ```
    #[derive(Clone)]
    #[must_use = "a read-write lock does nothing until you call a method such as `read` or `write`"]
    pub struct RwLock of crate::primitives::RwLock;
    grants {
        fn read() -> ReadGuard;
        fn write() -> WriteGuard;
        fn try_read() -> ReadGuard;
        fn try_write() -> WriteGuard;
    }
}

options!(RwLock: common, waiting, holding, fencing);

impl RwLock {
    /// Joins the store's wait queue as a reader.
    ///
    /// # Errors
    ///
    /// Same as [`fencelock::RwLock::enqueue_read`](crate::RwLock::enqueue_read).
    pub fn enqueue_read(&self) -> Result<Queued<ReadGuard>, Error> {
        Queued::begin(&self.inner.reader(), &self.driver, |guard, driver| {
            ReadGuard::of(crate::primitives::ReadGuard::new(guard), driver)
        })
    }

    /// Joins the store's wait queue as a writer.
    ///
    /// # Errors
    ///
    /// Same as [`fencelock::RwLock::enqueue_write`](crate::RwLock::enqueue_write).
    pub fn enqueue_write(&self) -> Result<Queued<WriteGuard>, Error> {
        Queued::begin(&self.inner.writer(), &self.driver, |guard, driver| {
            WriteGuard::of(crate::primitives::WriteGuard::new(guard), driver)
        })
    }

    /// Acquires a read lock, runs `work` on this thread and releases the lock. See
    /// [`Mutex::run`](super::Mutex::run).
    ///
    /// # Errors
    ///
    /// Same as [`fencelock::RwLock::run_read`](crate::RwLock::run_read).
    pub fn run_read<T>(&self, work: impl FnOnce(ReadHeld) -> T) -> Result<T, Error> {
        scope::run_under(&self.inner.reader(), || self.read(), work)
    }

    /// Acquires the write lock, runs `work` on this thread and releases the lock. See
    /// [`Mutex::run`](super::Mutex::run).
    ///
    /// # Errors
    ///
    /// Same as [`fencelock::RwLock::run_write`](crate::RwLock::run_write).
    pub fn run_write<T>(&self, work: impl FnOnce(Held) -> T) -> Result<T, Error> {
        scope::run_under(&self.inner.writer(), || self.write(), work)
    }

    /// Returns an iterator that holds a read lock until it ends. See
    /// [`Mutex::run_iter`](super::Mutex::run_iter).
    ///
    /// # Errors
    ///
    /// A failure to acquire or keep the lock is yielded as the last item.
    pub fn run_read_iter<F, I>(
        &self,
        work: F,
    ) -> impl Iterator<Item = Result<I::Item, Error>> + use<F, I>
    where
        F: FnOnce(ReadHeld) -> I,
        I: IntoIterator,
    {
        let lock = self.clone();
        iter::items(move || lock.read(), work)
    }

    /// Returns an iterator that holds the write lock until it ends. See
    /// [`Mutex::run_iter`](super::Mutex::run_iter).
    ///
    /// # Errors
    ///
    /// A failure to acquire or keep the lock is yielded as the last item.
    pub fn run_write_iter<F, I>(
        &self,
        work: F,
    ) -> impl Iterator<Item = Result<I::Item, Error>> + use<F, I>
    where
        F: FnOnce(Held) -> I,
        I: IntoIterator,
    {
        let lock = self.clone();
        iter::items(move || lock.write(), work)
    }
}

blocking! {
    /// A held read lock. The blocking version of [`fencelock::sync::ReadGuard`](crate::sync::ReadGuard).
    #[must_use = "dropping the guard releases the lock"]
    #[clippy::has_significant_drop]
    pub struct ReadGuard of crate::primitives::ReadGuard;
    gets {
        fn shared_token() -> Option<SharedToken>;
    }
}

guard_methods!(ReadGuard);
shared_leak!(ReadGuard);
impl_scope!(ReadGuard: ReadHeld, |guard| crate::primitives::ReadHeld::new(guard.inner.as_guard().held()));

blocking! {
    /// A held write lock. The blocking version of [`fencelock::sync::WriteGuard`](crate::sync::WriteGuard).
    #[must_use = "dropping the guard releases the lock"]
    #[clippy::has_significant_drop]
    pub struct WriteGuard of crate::primitives::WriteGuard;
    gets {
        fn fencing_token() -> Option<FencingToken>;
    }
    ends {
        fn leak() -> Result<Ticket, Error>;
        fn detach() -> Result<Ticket, Error>;
    }
}

guard_methods!(WriteGuard);
impl_scope!(WriteGuard: Held, |guard| guard.inner.as_guard().held());

impl WriteGuard {
    /// Atomically converts the write lock into a read lock. Finish all writes first.
    ///
    /// # Errors
    ///
    /// Same as [`fencelock::sync::WriteGuard::downgrade`](crate::sync::WriteGuard::downgrade).
    pub fn downgrade(self) -> Result<ReadGuard, Error> {
        let Self { inner, driver } = self;
        let reader = driver.wait(inner.downgrade()).unwrap_or_else(Result::in_child)?;
        Ok(ReadGuard::of(reader, &driver))
    }
}

blocking! {
    /// The view that [`RwLock::run_read`] passes to its work. The blocking version of
    /// [`fencelock::sync::ReadHeld`](crate::sync::ReadHeld).
    #[derive(Clone)]
    pub struct ReadHeld of crate::primitives::ReadHeld;
    gets {
        fn name() -> &fencelock_core::LockName;
        fn shared_token() -> Option<SharedToken>;
    }
}

held_methods!(ReadHeld);
