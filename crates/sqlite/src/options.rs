//! The settings of a store.

use fencelock_store::Clock;

use crate::boot_identity::Surroundings;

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

/// The values that the builder collects.
#[derive(Clone, Debug)]
pub(crate) struct Options {
    pub(crate) durability: Durability,
    pub(crate) pages_max: Option<u32>,
    pub(crate) clock: Clock,
    pub(crate) surroundings: Option<Surroundings>,
}
