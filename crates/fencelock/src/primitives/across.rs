//! Locks a set of names that spans several cluster slots.
//!
//! ```text
//!   part 1 --granted--> part 2 --granted--> ... write the highest fencing token to all --> guard
//!      \__ error, timeout or cancellation: release the acquired parts
//! ```
//!
//! A part is the names of one slot, which the store acquires atomically. All clients acquire parts
//! in the same order, so two sets cannot deadlock. Earlier parts stay held while a later one is
//! awaited. Each part has its own guard, lease and renewal, and losing one loses the set.

mod fencing;
mod guard;

use std::{future::Future, sync::Arc};

use fencelock_core::{Moment, Names};

pub use self::guard::{AcrossGuard, AcrossHeld};
use super::{
    Mutex,
    run_span::RunSpan,
    sequence::{end_of, lock_all, try_lock_all},
};
use crate::{
    engine::Context,
    guard::{Guard, GuardSet, scope},
    types::{Error, ErrorKind},
};

impl Mutex {
    /// Allows the names to span cluster slots by acquiring one slot at a time.
    ///
    /// The result is all or nothing, but not atomic: other clients see the earlier slots as busy
    /// while a later one is awaited. Unlike names that share a hash tag, each slot costs one
    /// request to acquire it and another to write back the fencing token. If you use this for a
    /// set, use it in every client. In particular, [`all_of`](crate::Client::all_of) acquires names in
    /// another order, so on a cluster the two can deadlock over the same names.
    ///
    /// Nothing reports progress until all slots are granted. If the wait for a later slot outlasts
    /// [`progress_within`](Self::progress_within), an earlier one can be lost, and the call then
    /// fails with `Lost`.
    ///
    /// On a store without slots, the set is still acquired atomically.
    ///
    /// # Examples
    ///
    /// ```
    /// # async fn example() -> Result<(), fencelock::Error> {
    /// let locks = fencelock::connect("memory:").await?;
    /// let guard = locks.mutexes(["account:1", "account:2"]).across_slots().lock().await?;
    /// assert!(guard.is_valid() && guard.fencing_token().is_some());
    /// assert_eq!(guard.release().await, fencelock::Released::Held);
    /// # Ok(()) }
    /// # tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(example()).unwrap();
    /// ```
    pub fn across_slots(self) -> AcrossSlots {
        AcrossSlots { mutex: self }
    }
}

/// A lock on names in different cluster slots. See [`Mutex::across_slots`].
#[derive(Clone, Debug)]
#[must_use = "a mutex does nothing until you call `lock`, `try_lock` or `run`"]
pub struct AcrossSlots {
    mutex: Mutex,
}

impl AcrossSlots {
    /// Acquires all names. The wait limit applies to the whole set.
    ///
    /// # Errors
    ///
    /// Same as [`Mutex::lock`], or `Lost` if one slot is lost while waiting for another.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future releases every slot, as described for [`Mutex::lock`].
    ///
    /// # Examples
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), fencelock::Error> {
    /// # let locks = fencelock::connect("memory:").await?;
    /// let accounts = locks.mutexes(["account:1", "account:2"]).across_slots();
    /// let guard = accounts.lock().await?;
    /// assert!(accounts.try_lock().await.is_err_and(|error| error.is_busy()));
    /// guard.release().await;
    /// # Ok(()) }
    /// ```
    pub async fn lock(&self) -> Result<AcrossGuard, Error> {
        let wait = self.mutex.options.wait;
        let end = end_of(self.context().clock.now(), wait);
        let taken = self.with_parts(|parts| lock_all(parts, wait)).await?;
        self.joined(taken, end).await
    }

    /// Makes one attempt to acquire all names.
    ///
    /// # Errors
    ///
    /// Same as [`Mutex::try_lock`] and [`AcrossSlots::lock`].
    ///
    /// # Cancel safety
    ///
    /// Same as [`AcrossSlots::lock`].
    pub async fn try_lock(&self) -> Result<AcrossGuard, Error> {
        let taken = self.with_parts(try_lock_all).await?;
        // `START` disables retries when writing back the fencing token.
        self.joined(taken, Moment::START).await
    }

    /// Acquires all names, runs `work` and releases them.
    ///
    /// `work` receives the fencing token and validity of the whole set.
    ///
    /// # Errors
    ///
    /// Same as [`Mutex::run`].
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
    /// let accounts = locks.mutexes(["account:1", "account:2"]).across_slots();
    /// accounts.run(|held| async move { println!("token {:?}", held.fencing_token()) }).await?;
    /// # Ok(()) }
    /// ```
    pub async fn run<F, Fut, T>(&self, work: F) -> Result<T, Error>
    where
        F: FnOnce(AcrossHeld) -> Fut,
        Fut: Future<Output = T>,
    {
        let running = RunSpan::begin(&self.mutex);
        let result = running.span().within(self.run_held(&running, work)).await;
        running.ended(result)
    }

    async fn run_held<F, Fut, T>(&self, running: &RunSpan, work: F) -> Result<T, Error>
    where
        F: FnOnce(AcrossHeld) -> Fut,
        Fut: Future<Output = T>,
    {
        let guard = self.lock().await?;
        running.granted(guard.fencing_token());

        let held = guard.held();
        let work = || work(held.clone());
        let done = scope::scoped(guard.begin_work(), work, || held.loss(), held.lost()).await;
        match done {
            Ok(output) => guard.finish(output).await,
            Err(reason) => Err(held.error(reason, guard.age())),
        }
    }

    #[cfg(feature = "blocking")]
    pub(crate) const fn mutex(&self) -> &Mutex {
        &self.mutex
    }

    fn context(&self) -> &Arc<Context> {
        self.mutex.context()
    }

    /// Acquires the parts. An endpoint in front of shards reveals its slots only by rejecting a
    /// request, after which the store splits the names.
    async fn with_parts<T, F>(&self, acquire: impl Fn(Vec<Mutex>) -> F) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        let parts = self.parts()?;
        match acquire(parts).await {
            Err(error) if error.kind() == ErrorKind::CrossSlot => {}
            result => return result,
        }

        let parts = self.parts()?;
        acquire(parts).await
    }

    /// Returns one mutex per part, in acquisition order.
    fn parts(&self) -> Result<Vec<Mutex>, Error> {
        let context = self.context();
        let names = self.mutex.options.names.clone().map_err(Error::config)?;
        context.check_open()?;
        scope::check_nesting(context, &names)?;

        let parts: Vec<_> =
            context.store.parts(&names).into_iter().map(|names| self.part(names)).collect();

        let capabilities = context.store.capabilities();
        let needs_common_token = parts.len() > 1 && capabilities.fencing;
        if needs_common_token && !capabilities.writes_fences {
            let what = "this dialect cannot issue one fencing token for names in several slots";
            let error = Error::new(ErrorKind::Unsupported, what);
            return Err(error.with_lock(&names, &context.display));
        }
        Ok(parts)
    }

    fn part(&self, names: Names) -> Mutex {
        let mut part = self.mutex.clone();
        part.options.names = Ok(names);
        part
    }

    /// Combines the parts into one grant. On an error, all are released.
    async fn joined(&self, taken: GuardSet, end: Moment) -> Result<AcrossGuard, Error> {
        let names = self.mutex.options.names.clone().map_err(Error::config)?;
        let store = Arc::clone(&self.context().display);

        let mut fencing_token = taken.guards().iter().filter_map(Guard::fencing_token).max();
        if taken.guards().len() > 1
            && let Some(largest) = fencing_token
        {
            let agreed = fencing::raise_all(taken.guards(), largest, end).await?;
            fencing_token = Some(agreed);
        }

        taken.commit()?;
        Ok(AcrossGuard::new(names, store, taken, fencing_token))
    }
}
