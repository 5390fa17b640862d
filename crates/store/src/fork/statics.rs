//! Statics that a fork cannot leave locked.

use std::{iter, ops::Deref};

use once_cell::race::OnceBox;

use crate::rt;

/// A value that is computed on first use. Concurrent threads may each compute it, and one wins.
#[derive(Debug)]
pub struct Lazy<T> {
    value: OnceBox<T>,
    compute: fn() -> T,
}

impl<T> Lazy<T> {
    /// Creates a value that `compute` will provide.
    pub const fn new(compute: fn() -> T) -> Self {
        Self { value: OnceBox::new(), compute }
    }
}

impl<T> Deref for Lazy<T> {
    type Target = T;

    fn deref(&self) -> &T {
        self.value.get_or_init(|| Box::new((self.compute)()))
    }
}

/// A value of which each process has its own. A child never uses its parent's.
#[derive(Debug, Default)]
pub struct PerProcess<T>(OnceBox<Link<T>>);

/// One in a chain of processes, each descended from the one before.
#[derive(Debug)]
struct Link<T> {
    process: u32,
    value: T,
    next: OnceBox<Self>,
}

impl<T> PerProcess<T> {
    /// Creates a value that starts as `T::default()` in each process.
    #[must_use]
    pub const fn new() -> Self {
        Self(OnceBox::new())
    }

    /// Returns the value of this process.
    pub fn get(&self) -> &T
    where
        T: Default,
    {
        let process = rt::process_id();
        let slot = match self.last() {
            Some(link) if link.process == process => return &link.value,
            Some(link) => &link.next,
            None => &self.0,
        };

        let new = || Box::new(Link { process, value: T::default(), next: OnceBox::new() });
        &slot.get_or_init(new).value
    }

    /// Returns the newest value if it belongs to `process`. Does not allocate.
    pub(super) fn of(&self, process: u32) -> Option<&T> {
        self.last().filter(|link| link.process == process).map(|link| &link.value)
    }

    /// Earlier links are ignored, because the ID of an ancestor may have been reused.
    fn last(&self) -> Option<&Link<T>> {
        iter::successors(self.0.get(), |link| link.next.get()).last()
    }
}
