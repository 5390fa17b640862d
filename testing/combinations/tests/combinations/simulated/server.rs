//! A memory store that follows the paused clock.

use fencelock::{
    LockName,
    store::{
        Clock,
        core::{Record, StoreNow},
    },
    testing::{ManualClock, MemoryStore},
};

#[derive(Clone, Debug)]
pub(crate) struct Server {
    memory: MemoryStore,
    /// Follows `clock`. By default, the store would take its fencing tokens from the real time.
    store_clock: ManualClock,
    clock: Clock,
}

impl Server {
    pub(super) fn new(clock: &Clock) -> Self {
        let store_clock = ManualClock::new();
        Self { memory: MemoryStore::manual(store_clock.clone()), store_clock, clock: clock.clone() }
    }

    /// Returns a handle to the same locks, which can be closed independently.
    pub(super) fn new_client(&self) -> Self {
        Self { memory: self.memory.new_client(), ..self.clone() }
    }

    pub(super) fn clock(&self) -> &Clock {
        &self.clock
    }

    /// Returns the store, after bringing its clock up to date.
    pub(super) fn memory(&self) -> &MemoryStore {
        let lag = self.clock.now().saturating_since(self.store_clock.now());
        if !lag.is_zero() {
            self.store_clock.advance(lag);
        }
        &self.memory
    }

    /// Reads the record of `name` from the table. Unlike a request, this has no side effects.
    pub(crate) fn record(&self, name: &LockName) -> Option<(Record, StoreNow)> {
        let memory = self.memory();
        let record = memory.with_table(|table| table.record(name).cloned())?;
        Some((record, memory.store_now()))
    }
}
