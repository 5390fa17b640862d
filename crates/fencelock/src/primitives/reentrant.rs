//! A mutex that the same owner can acquire repeatedly.

use std::{fmt, future::Future, time::Duration};

use fencelock_core::{FencingToken, Mode, Owner, Token};

use super::{
    Mutex, Queued,
    macros::{guard_methods, options},
    stream::streams,
};
use crate::{
    guard::{Guard, Held},
    types::{Error, Inspection},
};

/// A mutex that the same owner can acquire repeatedly.
///
/// The owner is an identifier of 1 to 64 bytes that you choose, such as a job, order or request ID.
/// It is not tied to a thread or process: any caller that presents the current owner enters
/// immediately, ahead of the queue. Use distinct owners for distinct jobs, and unguessable ones if
/// callers do not trust each other. The owner is visible to any client that inspects the lock.
///
/// Other owners wait in the same queue as the mutexes and read-write locks of that name. When an
/// owner acquires the lock, its other waiters in the same client enter at once. In the native
/// format, one in another process that is queued behind a different owner enters at its next
/// heartbeat.
///
/// Each hold has its own lease, but all share *one fencing token*, because the owner counts as a
/// single writer. Only on a quorum can they differ, if its nodes are slow or see requests in
/// different orders. Another owner can acquire the lock when the hold count reaches zero. Holds of
/// a dead process expire with their TTL.
///
/// At a fenced resource, perform the [first operation](crate::fenced#the-rule) in the outermost
/// hold, and pass that hold's token to the inner work. If the outer hold was lost, an inner one gets
/// a new token, whose writes could overwrite those of the owner that came in between.
///
/// # Examples
///
/// ```
/// # async fn example() -> Result<(), fencelock::Error> {
/// let locks = fencelock::connect("memory:").await?;
/// let order = locks.reentrant("order:42", "job-7");
/// let outer = order.lock().await?;
/// let inner = order.lock().await?;
/// assert_eq!(inner.fencing_token(), outer.fencing_token());
/// assert_eq!(order.hold_count().await?, 2);
/// let other = locks.reentrant("order:42", "job-8");
/// assert!(other.try_lock().await.is_err_and(|error| error.is_busy()));
/// # Ok(()) }
/// # tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(example()).unwrap();
/// ```
#[derive(Clone)]
#[must_use = "a mutex does nothing until you call `lock`, `try_lock` or `run`"]
pub struct Reentrant {
    base: Mutex,
    owner: Result<Owner, String>,
}

options!(Reentrant: common, waiting, holding, fencing);
streams!(Reentrant: run(Held) as run_stream, run_try_stream);

impl Reentrant {
    pub(crate) fn new(base: Mutex, owner: Result<Owner, String>) -> Self {
        Self { base, owner }
    }

    /// Adds a hold, waiting while another owner has the lock.
    ///
    /// # Errors
    ///
    /// Same as [`Mutex::lock`], and:
    ///
    /// - `Config` if the owner is empty or too long.
    /// - `Unsupported` if the store has no re-entrant mutexes.
    /// - `ForeignValue` if the name is in use as another kind of lock.
    /// - `FenceAhead` if the owner already holds a fencing token below the [`floor`](Self::floor).
    /// - `AlreadyHeld` inside `run` for the same name only if the owner is *different*.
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
    /// let order = locks.reentrant("order:42", "job-7");
    /// let _outer = order.lock().await?;
    /// let _inner = order.lock().await?;
    /// assert_eq!(order.hold_count().await?, 2);
    /// # Ok(()) }
    /// ```
    pub async fn lock(&self) -> Result<ReentrantGuard, Error> {
        self.mutex().lock().await.map(ReentrantGuard::new)
    }

    /// Makes one attempt to add a hold.
    ///
    /// # Errors
    ///
    /// Same as [`Reentrant::lock`], except that a busy lock returns `Busy`. Returns
    /// `QueueFull` if the owner has the maximum number of holds.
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
    /// let _guard = locks.reentrant("order:42", "job-7").lock().await?;
    /// assert!(locks.reentrant("order:42", "job-7").try_lock().await.is_ok());
    /// let other = locks.reentrant("order:42", "job-8");
    /// assert!(other.try_lock().await.is_err_and(|error| error.is_busy()));
    /// # Ok(()) }
    /// ```
    pub async fn try_lock(&self) -> Result<ReentrantGuard, Error> {
        self.mutex().try_lock().await.map(ReentrantGuard::new)
    }

    /// Joins the store's wait queue. See [`Mutex::enqueue`].
    ///
    /// # Errors
    ///
    /// Same as [`Reentrant::lock`], or `Unsupported` if the store has no queue.
    ///
    /// # Cancel safety
    ///
    /// Same as [`Mutex::lock`].
    pub async fn enqueue(&self) -> Result<Queued<ReentrantGuard>, Error> {
        Queued::begin(&self.mutex(), ReentrantGuard::new).await
    }

    /// Adds a hold, runs `work` and releases that hold. See [`Mutex::run`].
    ///
    /// `work` may lock the same name again with the same owner.
    ///
    /// # Errors
    ///
    /// Same as [`Reentrant::lock`] and [`Mutex::run`].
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
    /// let order = locks.reentrant("order:42", "job-7");
    /// order.run(|_outer| order.run(|_inner| async { println!("nested") })).await??;
    /// # Ok(()) }
    /// ```
    pub async fn run<F, Fut, T>(&self, work: F) -> Result<T, Error>
    where
        F: FnOnce(Held) -> Fut,
        Fut: Future<Output = T>,
    {
        self.mutex().run(work).await
    }

    /// Reads this owner's hold count from the store. It is zero if the lock is free or has another
    /// owner.
    ///
    /// # Errors
    ///
    /// Returns `Config` for an invalid name or owner, or the store's error if the request fails.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    pub async fn hold_count(&self) -> Result<u32, Error> {
        let owner = self.owner.clone().map_err(Error::config)?;
        let names = self.base.options.names.clone().map_err(Error::config)?;

        let inspection = self.base.client().inspect(names.first().clone()).await?;
        let Inspection::Held(holder) = inspection else {
            return Ok(0);
        };

        match holder.sharing {
            Some(sharing) if sharing.owner == Some(owner) => Ok(sharing.holders),
            _ => Ok(0),
        }
    }

    pub(crate) fn mutex(&self) -> Mutex {
        self.base.in_mode(self.owner.clone().map(Mode::Owned))
    }
}

impl fmt::Debug for Reentrant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Reentrant").field("base", &self.base).field("owner", &self.owner).finish()
    }
}

/// One hold of a re-entrant mutex, released on drop. Releasing the last hold frees the lock.
///
/// It cannot be leaked or detached, because that can create a new grant with a higher fencing token
/// than the owner's other holds.
#[derive(Debug)]
#[must_use = "dropping the guard releases the lock"]
#[clippy::has_significant_drop]
pub struct ReentrantGuard {
    guard: Guard,
}

guard_methods!(ReentrantGuard);

impl ReentrantGuard {
    pub(crate) fn new(guard: Guard) -> Self {
        Self { guard }
    }

    /// Returns the fencing token that the owner's holds [share](Reentrant), or `None` if the dialect
    /// has none.
    ///
    /// The lock gets a new [token](Guard::fencing_token) whenever any owner acquires it from a hold
    /// count of zero.
    #[must_use]
    pub fn fencing_token(&self) -> Option<FencingToken> {
        self.guard.fencing_token()
    }

    /// Returns this hold's secret token, which is sufficient to renew or release it.
    #[must_use]
    pub fn token(&self) -> Token {
        self.guard.token()
    }

    /// Asks the store for this hold's remaining TTL. Returns `None`, and marks the guard as lost, if
    /// the hold has ended. See [`Guard::ttl`].
    ///
    /// # Errors
    ///
    /// Same as [`Guard::ttl`].
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    pub async fn ttl(&self) -> Result<Option<Duration>, Error> {
        self.guard.ttl().await
    }

    /// Asks the store whether this hold still exists. [`is_valid`](Self::is_valid) checks only the
    /// local clock.
    ///
    /// # Errors
    ///
    /// Same as [`ReentrantGuard::ttl`].
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    pub async fn is_owned(&self) -> Result<bool, Error> {
        self.guard.is_owned().await
    }
}
