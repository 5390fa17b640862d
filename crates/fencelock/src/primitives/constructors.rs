//! The methods of [`Client`] that create primitives.

use std::fmt;

use fencelock_core::{LockName, Names, Owner};

use super::{Barrier, Composite, Election, Latch, Mutex, Part, Reentrant, RwLock, Semaphore};
use crate::client::{Client, parse_name};

impl Client {
    /// Creates an exclusive lock. The name is validated on first use.
    pub fn mutex<N>(&self, name: N) -> Mutex
    where
        N: TryInto<LockName>,
        N::Error: fmt::Display,
    {
        Mutex::new(self.clone(), parse_name(name).map(Names::one))
    }

    /// Creates a mutex that acquires all of `names` or none, with a single fencing token.
    ///
    /// Names are sorted and deduplicated, so callers that list them in different orders cannot
    /// deadlock. A mutex takes at most 64 names, and acquiring one with more fails with `Config`.
    ///
    /// The set is granted only when all of its names are free, so it can wait for ever behind names
    /// that are always busy. [`Client::all_of`] cannot starve in a wait queue, but holds each name
    /// while it waits for the next.
    ///
    /// In a wait queue, a name is *reserved* for a set whose turn has come. If a later name is
    /// reserved for another set, the set keeps its own for 25 ms or four round trips, so that one of
    /// the two is granted. If a later name has a holder, it gives them up at once.
    ///
    /// # Examples
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), fencelock::Error> {
    /// # let locks = fencelock::connect("memory:").await?;
    /// let guard = locks.mutexes(["account:7", "account:3"]).lock().await?;
    /// assert_eq!(guard.names().len(), 2);
    /// # Ok(()) }
    /// ```
    pub fn mutexes<I, N>(&self, names: I) -> Mutex
    where
        I: IntoIterator<Item = N>,
        N: TryInto<LockName>,
        N::Error: fmt::Display,
    {
        let names: Result<Vec<LockName>, String> = names.into_iter().map(parse_name).collect();
        let names = names.and_then(|names| Names::new(names).map_err(|error| error.to_string()));
        Mutex::new(self.clone(), names)
    }

    /// Creates a read-write lock. The name is validated on first use.
    pub fn rwlock<N>(&self, name: N) -> RwLock
    where
        N: TryInto<LockName>,
        N::Error: fmt::Display,
    {
        RwLock::new(self.mutex(name))
    }

    /// Creates a semaphore with `limit` permits. The arguments are validated on first use.
    pub fn semaphore<N>(&self, name: N, limit: u32) -> Semaphore
    where
        N: TryInto<LockName>,
        N::Error: fmt::Display,
    {
        Semaphore::new(self.mutex(name), limit)
    }

    /// Creates a mutex that `owner` can acquire repeatedly.
    ///
    /// The owner is an identifier of 1 to 64 bytes that you choose. The arguments are validated on
    /// first use.
    pub fn reentrant<N>(&self, name: N, owner: impl Into<Vec<u8>>) -> Reentrant
    where
        N: TryInto<LockName>,
        N::Error: fmt::Display,
    {
        let base = self.mutex(name);
        let owner = Owner::new(owner).map_err(|error| error.to_string());
        Reentrant::new(base, owner)
    }

    /// Creates a latch that opens after `count` steps. The arguments are validated on first use.
    pub fn latch<N>(&self, name: N, count: u32) -> Latch
    where
        N: TryInto<LockName>,
        N::Error: fmt::Display,
    {
        Latch::new(self.mutex(name), count)
    }

    /// Creates a barrier for `parties` participants. The arguments are validated on first use.
    pub fn barrier<N>(&self, name: N, parties: u32) -> Barrier
    where
        N: TryInto<LockName>,
        N::Error: fmt::Display,
    {
        Barrier::new(self.mutex(name), parties)
    }

    /// Combines several locks into one. They may be of different kinds and belong to other clients.
    ///
    /// The parts are validated on first use.
    pub fn all_of(&self, parts: impl IntoIterator<Item = Part>) -> Composite {
        Composite::new(parts.into_iter().collect())
    }

    /// Creates a leader election. The name is validated on first use.
    pub fn election<N>(&self, name: N) -> Election
    where
        N: TryInto<LockName>,
        N::Error: fmt::Display,
    {
        Election::new(self.clone(), self.mutex(name))
    }
}
