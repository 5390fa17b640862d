//! Combines locks of different kinds and stores into one.
//!
//! ```text
//!   part 1 --granted--> part 2 --granted--> ... --> guard
//!      \__ busy, error, timeout or cancellation: release the acquired parts in reverse order
//! ```
//!
//! All clients acquire parts in the same order, by store and then by name, and hold the earlier
//! parts while waiting for a later one. A mutex with several names is split into one part per name:
//! an atomic set has no single position in that order, so it could cause a deadlock.

mod guard;
mod part;

use std::{fmt, future::Future};

pub use self::{
    guard::{CompositeGuard, CompositeHeld},
    part::{HeldPart, Part},
};
use crate::{
    guard::scope,
    primitives::{
        Mutex,
        run_span::RunSpan,
        sequence::{lock_all, try_lock_all},
        stream::streams,
    },
    types::{Error, Wait},
};

/// Several locks that are acquired and released together.
///
/// Each part keeps its own options, such as TTL and renewal, except for the wait limit.
///
/// # Limits
///
/// Acquisition is not atomic: other clients can see the first parts as busy while the last is
/// awaited. Composites cannot deadlock provided all clients use the same URL for each store, and no
/// client waits for one part while holding another outside the composite. On a cluster,
/// [`across_slots`](Mutex::across_slots) does that, so do not use both for the same names.
///
/// Nothing reports progress until all parts are granted. If the wait for a later part outlasts an
/// earlier part's [`progress_within`](Mutex::progress_within), that part can be lost, and the call
/// then fails with `Lost`.
///
/// For mutexes in one store that are always acquired together, prefer
/// [`Client::mutexes`](crate::Client::mutexes), which is atomic and issues a single fencing token.
///
/// # Examples
///
/// ```
/// use fencelock::sync::Part;
///
/// # async fn example() -> Result<(), fencelock::Error> {
/// let locks = fencelock::connect("memory:").await?;
/// let job = locks.all_of([
///     Part::from(locks.mutex("job:42")),
///     Part::read(&locks.rwlock("catalogue")),
///     Part::permits(&locks.semaphore("gpu", 4), 2),
/// ]);
/// let guard = job.lock().await?;
/// assert!(guard.is_valid() && guard.parts().count() == 3);
/// assert_eq!(guard.release().await, fencelock::Released::Held);
/// # Ok(()) }
/// # tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(example()).unwrap();
/// ```
#[derive(Clone)]
#[must_use = "a composite lock does nothing until you call `lock`, `try_lock` or `run`"]
pub struct Composite {
    parts: Vec<Part>,
    wait: Option<Wait>,
}

streams!(Composite: run(CompositeHeld) as run_stream, run_try_stream);

impl Composite {
    /// The maximum number of names. Each costs one request and one lease to renew.
    pub const MAX_PARTS: usize = 64;

    pub(crate) fn new(parts: Vec<Part>) -> Self {
        Self { parts, wait: None }
    }

    /// Sets the total time that [`Composite::lock`] and [`Composite::run`] may wait.
    ///
    /// The default is no limit. The wait limits of the parts are ignored.
    pub fn wait(self, wait: impl Into<Wait>) -> Self {
        Self { wait: Some(wait.into()), ..self }
    }

    /// Acquires all parts, waiting for each if it is busy.
    ///
    /// # Errors
    ///
    /// Returns any error from acquiring a part, `Config` if there are no parts, too many or a
    /// duplicate name, or `Lost` if one part is lost while waiting for another. Acquired parts are
    /// then released.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future releases the acquired parts in reverse order, as described for
    /// [`Mutex::lock`].
    ///
    /// # Examples
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), fencelock::Error> {
    /// # let locks = fencelock::connect("memory:").await?;
    /// use fencelock::sync::Part;
    ///
    /// let job = locks.all_of([locks.mutex("job").into(), Part::read(&locks.rwlock("prices"))]);
    /// let guard = job.lock().await?;
    /// for part in guard.parts() {
    ///     println!("holding {}", part.name());
    /// }
    /// # Ok(()) }
    /// ```
    pub async fn lock(&self) -> Result<CompositeGuard, Error> {
        let mutexes = self.mutexes()?;
        let taken = lock_all(mutexes, self.wait).await?;
        CompositeGuard::of(taken)
    }

    /// Makes one attempt to acquire each part. If any is busy, the others are released.
    ///
    /// # Errors
    ///
    /// Same as [`Composite::lock`], except that a busy part returns `Busy`.
    ///
    /// # Cancel safety
    ///
    /// Same as [`Composite::lock`].
    ///
    /// # Examples
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), fencelock::Error> {
    /// # let locks = fencelock::connect("memory:").await?;
    /// let both = locks.all_of([locks.mutex("a").into(), locks.mutex("b").into()]);
    /// let _b = locks.mutex("b").lock().await?;
    /// assert!(both.try_lock().await.is_err_and(|error| error.is_busy()));
    /// # Ok(()) }
    /// ```
    pub async fn try_lock(&self) -> Result<CompositeGuard, Error> {
        let mutexes = self.mutexes()?;
        let taken = try_lock_all(mutexes).await?;
        CompositeGuard::of(taken)
    }

    /// Acquires all parts, runs `work` and releases them. See [`Mutex::run`].
    ///
    /// # Errors
    ///
    /// Same as [`Composite::lock`] and [`Mutex::run`].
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
    /// use fencelock::sync::Part;
    ///
    /// let gpus = Part::permits(&locks.semaphore("gpu", 4), 2);
    /// let job = locks.all_of([locks.mutex("job").into(), gpus]);
    /// job.run(|_held| async { println!("training") }).await?;
    /// # Ok(()) }
    /// ```
    pub async fn run<F, Fut, T>(&self, work: F) -> Result<T, Error>
    where
        F: FnOnce(CompositeHeld) -> Fut,
        Fut: Future<Output = T>,
    {
        let running = self.running();
        let result = running.span().within(self.run_held(work)).await;
        running.ended(result)
    }

    async fn run_held<F, Fut, T>(&self, work: F) -> Result<T, Error>
    where
        F: FnOnce(CompositeHeld) -> Fut,
        Fut: Future<Output = T>,
    {
        let guard = self.lock().await?;

        let held = guard.held();
        let work = || work(held.clone());
        let done = scope::scoped(guard.begin_work(), work, || held.loss(), held.lost()).await;

        let output = done.map_err(|reason| guard.error(reason))?;
        guard.finish(output).await
    }

    /// Starts one span for all acquires and the work.
    pub(crate) fn running(&self) -> RunSpan {
        RunSpan::of_all(self.parts.iter().map(Part::mutex))
    }

    /// Returns one mutex per name, in acquisition order.
    fn mutexes(&self) -> Result<Vec<Mutex>, Error> {
        let mut mutexes = Vec::new();
        for part in &self.parts {
            mutexes.extend(part.mutexes()?);
        }

        let count = mutexes.len();
        let most = Self::MAX_PARTS;
        if count == 0 || count > most {
            let what = format!("a composite lock must have 1 to {most} names, not {count}");
            return Err(Error::config(what));
        }

        mutexes.sort_by(|one, other| part::sort_key(one).cmp(&part::sort_key(other)));
        for pair in mutexes.windows(2) {
            let is_duplicate = part::sort_key(&pair[0]) == part::sort_key(&pair[1]);
            if is_duplicate && let Ok(names) = &pair[0].options.names {
                let what = "the name appears in two parts, which would deadlock";
                return Err(Error::config(what).with_names(names));
            }
        }

        Ok(mutexes)
    }
}

impl fmt::Debug for Composite {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Composite").field("parts", &self.parts).field("wait", &self.wait).finish()
    }
}
