//! The parts of a composite lock, before and after acquisition.

use std::fmt;

use fencelock_core::{FencingToken, LockName, Mode, Names};

use crate::{
    guard::Held,
    primitives::{Mutex, Reentrant, RwLock, Semaphore},
    types::{Error, SharedToken},
};

/// One lock in a [`Composite`](crate::sync::Composite).
///
/// A part is a mutex with one or more names, a read or write lock, semaphore permits, or a
/// re-entrant mutex. Latches and barriers cannot be parts because they are never held.
#[derive(Clone)]
#[must_use = "a part does nothing until you pass it to `all_of`"]
pub struct Part(Mutex);

impl Part {
    /// Creates a part that acquires `lock` for reading.
    pub fn read(lock: &RwLock) -> Self {
        Self(lock.reader())
    }

    /// Creates a part that acquires `lock` for writing.
    pub fn write(lock: &RwLock) -> Self {
        Self(lock.writer())
    }

    /// Creates a part that acquires `permits` permits of `semaphore`.
    pub fn permits(semaphore: &Semaphore, permits: u32) -> Self {
        Self(semaphore.permits(permits))
    }

    pub(super) const fn mutex(&self) -> &Mutex {
        &self.0
    }

    /// Returns one mutex per name, or an error for an invalid name or count.
    pub(super) fn mutexes(&self) -> Result<Vec<Mutex>, Error> {
        let options = &self.0.options;
        let names = options.names.clone().map_err(Error::config)?;
        if let Err(what) = &options.mode {
            return Err(Error::config(what.clone()).with_names(&names));
        }

        let mut mutexes = Vec::with_capacity(names.len());
        for name in &names {
            let mut mutex = self.0.clone();
            mutex.options.names = Ok(Names::one(name.clone()));
            mutexes.push(mutex);
        }
        Ok(mutexes)
    }
}

impl From<Mutex> for Part {
    fn from(mutex: Mutex) -> Self {
        Self(mutex)
    }
}

impl From<&Mutex> for Part {
    fn from(mutex: &Mutex) -> Self {
        Self(mutex.clone())
    }
}

impl From<&Reentrant> for Part {
    fn from(mutex: &Reentrant) -> Self {
        Self(mutex.mutex())
    }
}

impl From<Reentrant> for Part {
    fn from(mutex: Reentrant) -> Self {
        Self::from(&mutex)
    }
}

impl fmt::Debug for Part {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Part")
            .field("names", &self.0.options.names)
            .field("mode", &self.0.options.mode)
            .finish()
    }
}

/// Returns the position of a single-name mutex in the global acquisition order.
pub(super) fn sort_key(mutex: &Mutex) -> (&str, Option<&LockName>) {
    let name = mutex.options.names.as_ref().ok().map(Names::first);
    (&mutex.context().identity, name)
}

/// One held part of a composite lock.
#[derive(Debug)]
pub struct HeldPart<'a>(pub(super) &'a Held);

impl HeldPart<'_> {
    /// Returns the lock name.
    #[must_use]
    pub fn name(&self) -> &LockName {
        self.0.names().first()
    }

    /// Returns the store's address as shown in messages.
    #[must_use]
    pub fn store(&self) -> &str {
        self.0.store()
    }

    /// Returns the fencing token of an exclusive or re-entrant part, if the dialect has one.
    #[must_use]
    pub fn fencing_token(&self) -> Option<FencingToken> {
        match self.0.mode() {
            Mode::Exclusive | Mode::Owned(_) => self.0.fencing_token(),
            _ => None,
        }
    }

    /// Returns the shared token if the part is a read lock.
    #[must_use]
    pub fn shared_token(&self) -> Option<SharedToken> {
        match self.0.mode() {
            Mode::Shared => self.0.fencing_token().map(SharedToken::new),
            _ => None,
        }
    }

    /// Returns the number of permits, or zero if the part is not a semaphore.
    #[must_use]
    pub fn permits(&self) -> u32 {
        match self.0.mode() {
            Mode::Permits { permits, .. } => *permits,
            _ => 0,
        }
    }

    /// Returns `true` if this part's lease is still valid.
    #[must_use]
    pub fn is_valid(&self) -> bool {
        self.0.is_valid()
    }
}
