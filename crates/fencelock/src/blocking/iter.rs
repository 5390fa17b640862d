//! Runs an iterator under a lock, as `run_stream` does for a stream.

use std::mem;

use super::{
    Held, Mutex,
    scope::{Scope, scoped},
};
use crate::types::Error;

impl Mutex {
    /// Returns an iterator that acquires the lock, yields the items of `work`, and releases the
    /// lock at the end.
    ///
    /// This is the blocking version of [`fencelock::Mutex::run_stream`](crate::Mutex::run_stream).
    /// The lock is acquired by the first `next` and stays held between items, so drop the iterator
    /// if you stop early.
    ///
    /// Locking the same name from the inner iterator fails with `AlreadyHeld`. Locking it from the
    /// consumer is not detected and deadlocks.
    ///
    /// # Errors
    ///
    /// The last item is an error if [`Mutex::lock`] fails. It is `Lost` if the lock is lost before
    /// the iterator ends or the release finds another holder. On loss, the inner iterator is
    /// dropped first, and any item it was producing is discarded.
    ///
    /// # Panics
    ///
    /// A panic in `work` or the inner iterator propagates, releases the lock and ends the iterator.
    ///
    /// # Examples
    ///
    /// ```
    /// let locks = fencelock::blocking::connect("memory:")?;
    /// let lock = locks.mutex("import");
    /// for row in lock.run_iter(|_held| ["old 1", "old 2"].into_iter().chain(["new 1"])) {
    ///     println!("{}", row?);
    ///     assert!(lock.try_lock().is_err_and(|error| error.is_busy()));
    /// }
    /// assert!(lock.try_lock().is_ok());
    /// # Ok::<(), fencelock::Error>(())
    /// ```
    pub fn run_iter<F, I>(
        &self,
        work: F,
    ) -> impl Iterator<Item = Result<I::Item, Error>> + use<F, I>
    where
        F: FnOnce(Held) -> I,
        I: IntoIterator,
    {
        let lock = self.clone();
        items(move || lock.lock(), work)
    }
}

/// Returns an iterator that acquires the lock and calls `work` on the first `next`.
pub(super) fn items<G, I, L, F>(lock: L, work: F) -> impl Iterator<Item = Result<I::Item, Error>>
where
    G: Scope,
    I: IntoIterator,
    L: FnOnce() -> Result<G, Error>,
    F: FnOnce(G::Held) -> I,
{
    Scoped::Waiting(move || {
        let guard = lock().map_err(End::Failed)?;
        let held = guard.held();
        let items = scoped(&guard, || work(held).into_iter()).map_err(End::Failed)?;
        Ok(Running { items, guard })
    })
}

/// The iterator that the consumer sees.
enum Scoped<S, I, G> {
    Waiting(S),
    Running(Running<I, G>),
    /// Also set while producing an item, so that a panic ends the iterator.
    Over,
}

/// The iterator is declared first, so that it is dropped before the lock is released.
struct Running<I, G> {
    items: I,
    guard: G,
}

impl<S, I, G> Iterator for Scoped<S, I, G>
where
    S: FnOnce() -> Result<Running<I, G>, End>,
    I: Iterator,
    G: Scope,
{
    type Item = Result<I::Item, Error>;

    fn next(&mut self) -> Option<Self::Item> {
        let running = match mem::replace(self, Self::Over) {
            Self::Waiting(start) => start(),
            Self::Running(running) => Ok(running),
            Self::Over => return None,
        };

        match running.and_then(Running::step) {
            Ok((item, running)) => {
                *self = Self::Running(running);
                Some(Ok(item))
            }
            Err(End::Done) => None,
            Err(End::Failed(error)) => Some(Err(error)),
        }
    }
}

/// The reason that the iterator ended.
enum End {
    Done,
    Failed(Error),
}

impl<I: Iterator, G: Scope> Running<I, G> {
    /// Returns the next item if the lock was held throughout its production.
    fn step(mut self) -> Result<(I::Item, Self), End> {
        let next = scoped(&self.guard, || self.items.next()).map_err(End::Failed)?;
        if let Some(item) = next {
            self.guard.check_live().map_err(End::Failed)?;
            return Ok((item, self));
        }

        let Self { items, guard } = self;
        drop(items);
        guard.finish(()).map_err(End::Failed)?;
        Err(End::Done)
    }
}
