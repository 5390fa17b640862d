//! Runs the store conformance suite on quorums of several sizes.

use std::{cell::RefCell, sync::Arc, time::Duration};

use fencelock_quorum::QuorumStore;
use fencelock_store::{
    Clock, ManualClock, MemoryStore, Store,
    conformance::{Harness, Timing},
    conformance_suite,
    core::{ForeignKind, InspectRequest, Inspection, LockName, StoreNow, Ttl},
};

/// A quorum of `count` memory stores, of which `needed` must hold a lock.
struct QuorumHarness {
    count: usize,
    needed: usize,
    /// The nodes of the most recently created store.
    nodes: RefCell<Vec<MemoryStore>>,
}

impl QuorumHarness {
    fn new(count: usize, needed: usize) -> Self {
        Self { count, needed, nodes: RefCell::default() }
    }

    fn quorum(&self, nodes: &[MemoryStore]) -> QuorumStore {
        let nodes = nodes.iter().map(|node| Arc::new(node.clone()) as Arc<dyn Store>);
        // The suite uses leases of up to a day.
        let builder = QuorumStore::builder(nodes).max_ttl(Ttl::MAX.into()).quorum(self.needed);
        builder.build().expect("valid settings")
    }
}

impl Harness for QuorumHarness {
    type Store = QuorumStore;

    fn timing(&self) -> Timing {
        Timing::MANUAL
    }

    async fn fresh(&self) -> QuorumStore {
        let clock = ManualClock::new();
        let node = |_| MemoryStore::manual(clock.clone());
        *self.nodes.borrow_mut() = (0..self.count).map(node).collect();
        self.quorum(&self.nodes.borrow())
    }

    async fn another(&self, _: &QuorumStore) -> QuorumStore {
        let nodes: Vec<_> = self.nodes.borrow().iter().map(MemoryStore::new_client).collect();
        self.quorum(&nodes)
    }

    async fn advance(&self, store: &QuorumStore, by: Duration) {
        let Clock::Manual(clock) = store.clock() else { panic!("expected a manual clock") };
        clock.advance(by);
    }

    async fn time(&self, _: &QuorumStore) -> StoreNow {
        self.nodes.borrow()[0].store_now()
    }

    async fn plant_foreign(&self, _: &QuorumStore, name: &LockName) -> bool {
        for node in self.nodes.borrow().iter() {
            node.with_table(|table| table.insert_foreign(name.clone(), ForeignKind::String));
        }
        true
    }

    async fn read_foreign(&self, _: &QuorumStore, name: &LockName) -> Option<Vec<u8>> {
        let mut seen = Vec::new();
        for node in self.nodes.borrow().iter() {
            let now = node.store_now();
            let request = InspectRequest::new(name.clone());
            match node.with_table(|table| table.inspect(&request, now)) {
                Inspection::Foreign(kind) => seen.extend(kind.to_string().into_bytes()),
                _ => return None,
            }
        }
        Some(seen)
    }
}

macro_rules! quorum_suite {
    ($harness:expr) => {
        conformance_suite!($harness, lacks: [
            store_time, queue, shared, downgrade, permits, latch, barrier, all_modes,
        ]);
    };
}

mod two_of_three {
    use super::*;

    quorum_suite!(QuorumHarness::new(3, 2));
}

mod three_of_five {
    use super::*;

    quorum_suite!(QuorumHarness::new(5, 3));
}

mod three_of_four {
    use super::*;

    quorum_suite!(QuorumHarness::new(4, 3));
}

mod three_of_three {
    use super::*;

    quorum_suite!(QuorumHarness::new(3, 3));
}

mod one_of_one {
    use super::*;

    quorum_suite!(QuorumHarness::new(1, 1));
}
