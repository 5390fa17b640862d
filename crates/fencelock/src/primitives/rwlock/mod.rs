//! A fair read-write lock.
//!
//! ```text
//!   wait queue   W1 | R2 R3 R4 | W5 | R6      W1 releases: R2 R3 R4 are granted together.
//!                                             W5 waits for them, and R6 waits for W5.
//! ```
//!
//! Waiters are served in arrival order, so neither side starves. A new reader queues behind a
//! waiting writer, and consecutive readers are admitted together. The dialects `redisson-rw` and
//! `symfony` have no queue, so their readers can starve a writer.

mod guards;

use std::{fmt, future::Future};

use fencelock_core::Mode;

pub use self::guards::{ReadGuard, ReadHeld, WriteGuard};
use crate::{
    guard::Held,
    primitives::{Mutex, Queued, macros::options, stream::streams},
    types::Error,
};

/// A lock that admits many readers or one writer.
///
/// Each reader has its own automatically renewed lease. A dead reader blocks writers for at most
/// its TTL and does not affect other readers. A [mutex](crate::Mutex) of the same name is
/// equivalent to the write lock.
///
/// # Fencing
///
/// Every grant has its own number, but a resource stores only the highest *writer's* token.
/// [`fenced::check_read`](crate::fenced::check_read) rejects a reader whose
/// [`SharedToken`](crate::token::SharedToken) is lower, and never raises the stored token.
///
/// # Examples
///
/// ```
/// # async fn example() -> Result<(), fencelock::Error> {
/// let locks = fencelock::connect("memory:").await?;
/// let lock = locks.rwlock("catalogue");
/// let (one, two) = (lock.read().await?, lock.read().await?);
/// assert!(lock.try_write().await.is_err_and(|error| error.is_busy()));
/// drop((one, two));
/// let writer = lock.write().await?;
/// let reader = writer.downgrade().await?;
/// assert_eq!(reader.release().await, fencelock::Released::Held);
/// # Ok(()) }
/// # tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(example()).unwrap();
/// ```
#[derive(Clone)]
#[must_use = "a read-write lock does nothing until you call a method such as `read` or `write`"]
pub struct RwLock {
    base: Mutex,
}

options!(RwLock: common, waiting, holding, fencing);
streams!(RwLock: run_read(ReadHeld) as run_read_stream, run_read_try_stream);
streams!(RwLock: run_write(Held) as run_write_stream, run_write_try_stream);

impl RwLock {
    pub(crate) fn new(base: Mutex) -> Self {
        Self { base }
    }

    /// Creates a read-write lock with the name and options of a mutex.
    ///
    /// Use this when the lock mode is chosen after the options.
    ///
    /// # Examples
    ///
    /// ```
    /// use fencelock::RwLock;
    /// # async fn example() -> Result<(), fencelock::Error> {
    /// let locks = fencelock::connect("memory:").await?;
    /// let job = locks.mutex("job").metadata("team", "ops");
    /// let reader = RwLock::from_mutex(job.clone()).read().await?;
    /// assert!(job.try_lock().await.is_err_and(|error| error.is_busy()));
    /// # drop(reader); Ok(()) }
    /// # tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(example()).unwrap();
    /// ```
    pub fn from_mutex(mutex: Mutex) -> Self {
        Self::new(mutex.of_one_name("a read-write lock"))
    }

    /// Acquires a shared read lock, waiting for earlier writers.
    ///
    /// # Errors
    ///
    /// Same as [`Mutex::lock`], and:
    ///
    /// - `Unsupported` if the store has no read-write locks.
    /// - `ForeignValue` if the name is in use as another kind of lock.
    /// - `AlreadyHeld` inside [`RwLock::run_read`] for the same name, because a writer queued
    ///   between the two reads would cause a deadlock.
    ///
    /// # Cancel safety
    ///
    /// Same as [`Mutex::lock`].
    ///
    /// # Examples
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), fencelock::Error> {
    /// # let locks = fencelock::connect("memory:").await?;
    /// let prices = locks.rwlock("prices");
    /// let (first, second) = (prices.read().await?, prices.read().await?);
    /// assert!(first.is_valid() && second.is_valid());
    /// # Ok(()) }
    /// ```
    pub async fn read(&self) -> Result<ReadGuard, Error> {
        self.reader().lock().await.map(ReadGuard::new)
    }

    /// Makes one attempt to acquire a read lock.
    ///
    /// The lock is busy if a writer holds it or is waiting.
    ///
    /// # Errors
    ///
    /// Same as [`RwLock::read`], except that a busy lock returns `Busy`. Returns
    /// `QueueFull` at the maximum number of readers.
    ///
    /// # Cancel safety
    ///
    /// Same as [`Mutex::lock`].
    ///
    /// # Examples
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), fencelock::Error> {
    /// # let locks = fencelock::connect("memory:").await?;
    /// let prices = locks.rwlock("prices");
    /// let _writer = prices.write().await?;
    /// assert!(prices.try_read().await.is_err_and(|error| error.is_busy()));
    /// # Ok(()) }
    /// ```
    pub async fn try_read(&self) -> Result<ReadGuard, Error> {
        self.reader().try_lock().await.map(ReadGuard::new)
    }

    /// Acquires the exclusive write lock, waiting for all readers and writers.
    ///
    /// # Errors
    ///
    /// Same as [`RwLock::read`], including `AlreadyHeld` inside [`RwLock::run_read`]. A read lock
    /// cannot be upgraded, because two upgrading readers would deadlock.
    ///
    /// # Cancel safety
    ///
    /// Same as [`Mutex::lock`].
    ///
    /// # Examples
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), fencelock::Error> {
    /// # let locks = fencelock::connect("memory:").await?;
    /// let writer = locks.rwlock("prices").write().await?;
    /// println!("writing with token {:?}", writer.fencing_token());
    /// writer.release().await;
    /// # Ok(()) }
    /// ```
    pub async fn write(&self) -> Result<WriteGuard, Error> {
        self.writer().lock().await.map(WriteGuard::new)
    }

    /// Makes one attempt to acquire the write lock.
    ///
    /// # Errors
    ///
    /// Same as [`RwLock::write`], except that a busy lock returns `Busy`.
    ///
    /// # Cancel safety
    ///
    /// Same as [`Mutex::lock`].
    ///
    /// # Examples
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), fencelock::Error> {
    /// # let locks = fencelock::connect("memory:").await?;
    /// let prices = locks.rwlock("prices");
    /// let _reader = prices.read().await?;
    /// assert!(prices.try_write().await.is_err_and(|error| error.is_busy()));
    /// # Ok(()) }
    /// ```
    pub async fn try_write(&self) -> Result<WriteGuard, Error> {
        self.writer().try_lock().await.map(WriteGuard::new)
    }

    /// Joins the store's wait queue as a reader. See [`Mutex::enqueue`].
    ///
    /// # Errors
    ///
    /// Same as [`RwLock::read`], or `Unsupported` if the store has no queue.
    ///
    /// # Cancel safety
    ///
    /// Same as [`Mutex::lock`].
    pub async fn enqueue_read(&self) -> Result<Queued<ReadGuard>, Error> {
        Queued::begin(&self.reader(), ReadGuard::new).await
    }

    /// Joins the store's wait queue as a writer. See [`Mutex::enqueue`].
    ///
    /// # Errors
    ///
    /// Same as [`RwLock::write`], or `Unsupported` if the store has no queue.
    ///
    /// # Cancel safety
    ///
    /// Same as [`Mutex::lock`].
    pub async fn enqueue_write(&self) -> Result<Queued<WriteGuard>, Error> {
        Queued::begin(&self.writer(), WriteGuard::new).await
    }

    /// Acquires a read lock, runs `work` and releases the lock. See [`Mutex::run`].
    ///
    /// # Errors
    ///
    /// Same as [`RwLock::read`] and [`Mutex::run`].
    ///
    /// # Cancel safety
    ///
    /// Same as [`Mutex::run`].
    ///
    /// # Examples
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), fencelock::Error> {
    /// # let locks = fencelock::connect("memory:").await?;
    /// let prices = locks.rwlock("prices");
    /// prices.run_read(|held| async move { println!("token {:?}", held.shared_token()) }).await?;
    /// # Ok(()) }
    /// ```
    pub async fn run_read<F, Fut, T>(&self, work: F) -> Result<T, Error>
    where
        F: FnOnce(ReadHeld) -> Fut,
        Fut: Future<Output = T>,
    {
        self.reader().run(|held| work(ReadHeld::new(held))).await
    }

    /// Acquires the write lock, runs `work` and releases the lock. See [`Mutex::run`].
    ///
    /// # Errors
    ///
    /// Same as [`RwLock::write`] and [`Mutex::run`].
    ///
    /// # Cancel safety
    ///
    /// Same as [`Mutex::run`].
    ///
    /// # Examples
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), fencelock::Error> {
    /// # let locks = fencelock::connect("memory:").await?;
    /// let prices = locks.rwlock("prices");
    /// prices.run_write(|held| async move { println!("token {:?}", held.fencing_token()) }).await?;
    /// # Ok(()) }
    /// ```
    pub async fn run_write<F, Fut, T>(&self, work: F) -> Result<T, Error>
    where
        F: FnOnce(Held) -> Fut,
        Fut: Future<Output = T>,
    {
        self.writer().run(work).await
    }

    pub(crate) fn reader(&self) -> Mutex {
        self.base.in_mode(Ok(Mode::Shared))
    }

    pub(crate) fn writer(&self) -> Mutex {
        self.base.in_mode(Ok(Mode::Exclusive))
    }
}

impl fmt::Debug for RwLock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RwLock").field("base", &self.base).finish()
    }
}
