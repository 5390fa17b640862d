//! Released method names that have a newer spelling. Each one forwards to its replacement.

use fencelock_core::{Incarnation, Mode, Moment};

use crate::{
    Capabilities, Clock, Fault, FaultyStore, MemoryStore, Modes, Operation, Reply, Store,
    StoreError,
};

impl StoreError {
    #[doc(hidden)]
    pub fn of_a_part(self) -> Self {
        self.partial()
    }

    #[doc(hidden)]
    pub const fn is_of_a_part(&self) -> bool {
        self.is_partial()
    }

    #[doc(hidden)]
    pub fn answered(self) -> Self {
        self.reachable()
    }

    #[doc(hidden)]
    pub const fn is_answered(&self) -> bool {
        self.is_reachable()
    }

    #[doc(hidden)]
    pub const fn is_passing(&self) -> bool {
        self.is_transient()
    }
}

impl<S: Store> FaultyStore<S> {
    #[doc(hidden)]
    pub fn plan(&self, operation: Operation, fault: Fault) {
        self.inject(operation, fault);
    }

    #[doc(hidden)]
    pub fn plan_for_all(&self, fault: Option<Fault>) {
        self.inject_all(fault);
    }

    #[doc(hidden)]
    pub fn let_go(&self) {
        self.resume();
    }
}

impl MemoryStore {
    #[doc(hidden)]
    pub fn another_client(&self) -> Self {
        self.new_client()
    }
}

impl Modes {
    #[doc(hidden)]
    pub const fn has(&self, mode: &Mode) -> bool {
        self.supports(mode)
    }

    #[doc(hidden)]
    pub const fn are_shared(&self) -> bool {
        self.any_shared()
    }
}

impl Capabilities {
    #[doc(hidden)]
    pub const fn bare(dialect: &'static str) -> Self {
        Self::minimal(dialect)
    }
}

impl<A> Reply<A> {
    #[doc(hidden)]
    pub fn of(self, incarnation: Option<Incarnation>) -> Self {
        self.with_incarnation(incarnation)
    }
}

impl Clock {
    #[doc(hidden)]
    pub async fn until<F: Future>(&self, moment: Moment, future: F) -> Option<F::Output> {
        self.timeout_at(moment, future).await
    }
}
