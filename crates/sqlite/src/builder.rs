//! Configures and builds a SQLite store.

use std::path::{Path, PathBuf};

use fencelock_store::{Clock, ManualClock, StoreError};

use crate::{SqliteStore, boot_identity::Surroundings, path};

/// The failures that a committed transaction survives.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Default)]
#[non_exhaustive]
pub enum Durability {
    /// Commits survive a process crash, but a power failure can lose the most recent ones.
    ///
    /// This puts only leases not bound to a process at risk. Bound leases end with their processes
    /// anyway, and fencing tokens are derived from the time.
    #[default]
    Process,
    /// Commits also survive a power failure. Each commit waits for the disk.
    Power,
}

/// Configures and builds a [`SqliteStore`].
#[derive(Clone, Debug)]
#[must_use]
pub struct Builder {
    path: PathBuf,
    options: Options,
}

#[derive(Clone, Debug)]
pub(crate) struct Options {
    pub(crate) durability: Durability,
    pub(crate) pages_max: Option<u32>,
    pub(crate) clock: Clock,
    pub(crate) surroundings: Option<Surroundings>,
}

impl Builder {
    pub(crate) fn new(path: impl AsRef<Path>) -> Self {
        let options = Options {
            durability: Durability::default(),
            pages_max: None,
            clock: Clock::Monotonic,
            surroundings: None,
        };
        Self { path: path.as_ref().to_owned(), options }
    }

    /// Sets the durability of commits. The default is [`Durability::Process`].
    pub fn durability(mut self, durability: Durability) -> Self {
        self.options.durability = durability;
        self
    }

    /// Limits the file to `pages` pages of 1 KiB. There is no limit by default.
    ///
    /// At the limit, new lock names are rejected as if the disk were full. Each process sets its
    /// own limit.
    pub fn pages_max(mut self, pages: u32) -> Self {
        self.options.pages_max = Some(pages);
        self
    }

    /// Uses `clock` as both the lease clock and the wall clock, for tests. All stores that use the
    /// file must share this clock.
    pub fn manual(mut self, clock: ManualClock) -> Self {
        self.options.clock = Clock::Manual(clock);
        self
    }

    /// Overrides the boot ID, namespaces and process liveness, for tests.
    pub fn surroundings(mut self, surroundings: Surroundings) -> Self {
        self.options.surroundings = Some(surroundings);
        self
    }

    /// Builds the store without opening the file.
    ///
    /// # Errors
    ///
    /// Fails if the path is not a valid file path, or if it does not exist and has a stray character,
    /// such as a trailing space or carriage return.
    pub fn build(self) -> Result<SqliteStore, StoreError> {
        let path = path::parse(&self.path)?;
        Ok(SqliteStore::made(path, self.options))
    }
}
