//! A lock obtained from a registry.

use std::{fmt, future::Future, sync::Arc, time::Duration};

use fencelock_core::{LockName, Names, RetryStrategy};

use super::{
    RegistryGuard, RegistrySettings,
    queue::{BACK_OFF, Place, Queue},
};
use crate::{
    client::Client,
    engine::ExpectedTimeout,
    guard::{Held, scope},
    primitives::{Mutex, recoverable::recoverable, streams},
    types::{Error, Wait},
};

/// The state that all handles of one lock share.
pub(super) struct Shared {
    /// The name and its mutex, or the reason why the name is invalid.
    lock: Result<(Names, Mutex), String>,
    queue: Queue,
}

impl Shared {
    pub(super) fn new(
        client: &Client,
        name: Result<LockName, String>,
        settings: &RegistrySettings,
    ) -> Self {
        let lock = name.map(|name| {
            let mutex = client
                .mutexes([name.clone()])
                .ttl(settings.expire_after)
                .renewal(settings.renewal)
                .hold_after_cancel(settings.hold_after_cancel)
                .retry(RetryStrategy::fixed(BACK_OFF));
            (Names::one(name), mutex)
        });
        Self { lock, queue: Queue::new() }
    }

    fn checked(&self) -> Result<&(Names, Mutex), Error> {
        self.lock.as_ref().map_err(|reason| Error::config(reason.clone()))
    }
}

impl fmt::Debug for Shared {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.lock.as_ref().map(|(names, _)| names).fmt(f)
    }
}

/// A lock obtained from a [`Registry`](super::Registry).
///
/// Clones refer to the same lock. The lock is not re-entrant: requesting it inside its own
/// [`run`](Self::run) fails at once with [`AlreadyHeld`](crate::ErrorKind::AlreadyHeld).
#[derive(Clone, Debug)]
#[must_use = "a lock does nothing until you call `lock`, `try_lock` or `run`"]
pub struct RegistryLock {
    shared: Arc<Shared>,
    settings: RegistrySettings,
}

streams!(RegistryLock: run(Held) as run_stream, run_try_stream);
streams!(RegistryLock: run_within(Held, wait: Duration) as run_stream_within, run_try_stream_within);
recoverable!(RegistryLock: run(Held) as run_recoverable);
recoverable!(RegistryLock: run_within(Held, wait: Duration) as run_within_recoverable);

impl RegistryLock {
    pub(super) fn new(shared: Arc<Shared>, settings: RegistrySettings) -> Self {
        Self { shared, settings }
    }

    /// Returns the lock's name, including the registry's prefix.
    ///
    /// # Errors
    /// Fails if the name given to [`Registry::obtain`](super::Registry::obtain) is invalid.
    #[doc(alias = "getLockKey")]
    pub fn name(&self) -> Result<&LockName, Error> {
        self.shared.checked().map(|(names, _)| names.first())
    }

    /// Tries to acquire the lock once, without waiting.
    ///
    /// # Errors
    /// See [`Mutex::try_lock`].
    ///
    /// # Cancel safety
    /// See [`Mutex::try_lock`].
    #[doc(alias = "acquireOnce")]
    pub async fn try_lock(&self) -> Result<RegistryGuard, Error> {
        let (_, mutex) = self.shared.checked()?;
        let guard = mutex.try_lock().await?;
        Ok(RegistryGuard::new(guard, None, &self.shared))
    }

    /// Acquires the lock, polling every 100 ms for up to [`RegistrySettings::expire_after`].
    ///
    /// # Errors
    /// Returns `WaitExpired` if the lock stays busy. See [`Mutex::lock`] for other errors.
    ///
    /// # Cancel safety
    /// See [`Mutex::lock`].
    ///
    /// # Examples
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), fencelock::Error> {
    /// let order = fencelock::connect("memory:").await?.registry("orders").obtain("42");
    /// let guard = order.lock().await?;
    /// assert!(order.try_lock().await.is_err_and(|error| error.is_busy()));
    /// guard.release().await;
    /// # Ok(()) }
    /// ```
    #[doc(alias = "acquire")]
    pub async fn lock(&self) -> Result<RegistryGuard, Error> {
        self.lock_within(self.settings.expire_after).await
    }

    /// Acquires the lock, waiting for up to `wait`.
    ///
    /// # Errors
    /// See [`RegistryLock::lock`].
    ///
    /// # Cancel safety
    /// See [`Mutex::lock`].
    #[doc(alias = "acquire")]
    pub async fn lock_within(&self, wait: Duration) -> Result<RegistryGuard, Error> {
        let (mutex, place) = self.queue_up(wait).await?;
        let guard = place.keep_during(mutex.lock()).await?;
        let signal = place.granted(guard.held());
        Ok(RegistryGuard::new(guard, Some(signal), &self.shared))
    }

    /// Acquires the lock as [`lock`](Self::lock) does, runs `work` and releases the lock.
    ///
    /// # Errors
    /// See [`Mutex::run`].
    ///
    /// # Cancel safety
    /// See [`Mutex::run`].
    ///
    /// # Examples
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), fencelock::Error> {
    /// let order = fencelock::connect("memory:").await?.registry("orders").obtain("42");
    /// assert_eq!(order.run(|_held| async { "paid" }).await?, "paid");
    /// # Ok(()) }
    /// ```
    #[doc(alias = "acquireAndExecute")]
    pub async fn run<F, Fut, T>(&self, work: F) -> Result<T, Error>
    where
        F: FnOnce(Held) -> Fut,
        Fut: Future<Output = T>,
    {
        self.run_within(self.settings.expire_after, work).await
    }

    /// Runs `work` under the lock, waiting for up to `wait` to acquire it.
    ///
    /// # Errors
    /// See [`Mutex::run`].
    ///
    /// # Cancel safety
    /// See [`Mutex::run`].
    pub async fn run_within<F, Fut, T>(&self, wait: Duration, work: F) -> Result<T, Error>
    where
        F: FnOnce(Held) -> Fut,
        Fut: Future<Output = T>,
    {
        let (mutex, place) = self.queue_up(wait).await?;

        // The signal outlives `run`, so that the next task wakes after the release.
        let mut signal = None;
        let work = |held: Held| {
            signal = Some(place.granted(held.clone()));
            work(held)
        };
        place.keep_during(mutex.run(work)).await
    }

    /// Runs `work` under the lock if it is free. Returns `None` if it is busy.
    ///
    /// # Errors
    /// See [`Mutex::run`].
    ///
    /// # Cancel safety
    /// See [`Mutex::run`].
    #[doc(alias = "acquireOnceAndExecute")]
    pub async fn try_run<F, Fut, T>(&self, work: F) -> Result<Option<T>, Error>
    where
        F: FnOnce(Held) -> Fut,
        Fut: Future<Output = T>,
    {
        let (_, mutex) = self.shared.checked()?;
        match mutex.clone().wait(Wait::Never).run(work).await {
            Ok(output) => Ok(Some(output)),
            Err(error) if error.is_wait_expired() => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Waits in the local queue and returns a mutex that waits for the rest of `wait`.
    ///
    /// A task that does not reach the head still tries once, so that its error names the holder.
    async fn queue_up(&self, wait: Duration) -> Result<(Mutex, Place), Error> {
        let (names, mutex) = self.shared.checked()?;
        let context = mutex.context();
        let clock = &context.clock;

        scope::check_nesting(context, names)?;
        context.check_open().map_err(|error| error.with_names(names))?;
        context.keeper.start()?;

        let start = clock.now();
        let end = start.saturating_add(wait);
        let mut place = self.shared.queue.head(context, names, end).await?;

        if let Some(timeout) = ExpectedTimeout::of(context, names, start, Some(wait))
            && timeout.contains(clock.now())
        {
            drop(place);
            timeout.outlive(context, names).await?;
            place = self.shared.queue.head(context, names, end).await?;
        }

        let mut mutex = mutex.clone().wait(wait);
        mutex.options.waited = clock.now().saturating_since(start);
        Ok((mutex, place))
    }
}
