//! The simulated fixture: memory stores with a manual clock and injected faults.

use std::{sync::Arc, time::Duration};

use fencelock::{
    Client, Mutex,
    store::{
        Store,
        core::{AcquireRequest, InspectRequest, Inspection, Names, Ttl},
    },
    testing::{FaultyStore, ManualClock, MemoryStore},
    token::Token,
};
use fencelock_quorum::QuorumStore;

use crate::support::{millis, name, secs};

/// One memory store, or a quorum of them, whose time moves only when the test advances it.
pub(crate) struct Simulation {
    pub(crate) clock: ManualClock,
    /// The store without fault injection. In a quorum, this is the first node.
    pub(crate) memory: MemoryStore,
    /// The same store with fault injection, as `client` sees it.
    pub(crate) faulty: FaultyStore<MemoryStore>,
    /// Every store, starting with `faulty`.
    pub(crate) nodes: Vec<FaultyStore<MemoryStore>>,
    pub(crate) client: Client,
}

impl Simulation {
    pub(crate) fn new() -> Self {
        Self::with_nodes(1, |nodes| Arc::new(nodes[0].clone()))
    }

    /// Creates a quorum of `count` nodes with the default node timeout.
    pub(crate) fn quorum(count: usize) -> Self {
        Self::with_nodes(count, |nodes| Arc::new(quorum_of(nodes, None)))
    }

    pub(crate) fn quorum_with_timeout(count: usize, node_timeout: Duration) -> Self {
        Self::with_nodes(count, |nodes| Arc::new(quorum_of(nodes, Some(node_timeout))))
    }

    fn with_nodes(
        count: usize,
        store_of: impl FnOnce(&[FaultyStore<MemoryStore>]) -> Arc<dyn Store>,
    ) -> Self {
        let clock = ManualClock::new();
        let node = |_| FaultyStore::new(MemoryStore::manual(clock.clone()));
        let nodes: Vec<_> = (0..count).map(node).collect();
        let client = Client::with_store(store_of(&nodes));
        Self { clock, memory: nodes[0].inner().clone(), faulty: nodes[0].clone(), nodes, client }
    }

    /// Creates another quorum store of the same nodes.
    pub(crate) fn quorum_store(&self) -> QuorumStore {
        quorum_of(&self.nodes, None)
    }

    /// Creates another quorum client of the same nodes.
    pub(crate) fn quorum_client(&self) -> Client {
        Client::with_store(Arc::new(self.quorum_store()))
    }

    /// Returns whether the lock is free on one node.
    pub(crate) fn is_free_on(&self, node: usize, text: &str) -> bool {
        let memory = self.nodes[node].inner();
        let (request, now) = (InspectRequest::new(name(text)), memory.store_now());
        matches!(memory.with_table(|table| table.inspect(&request, now)), Inspection::Free { .. })
    }

    /// Returns the length of the wait queue on each node.
    pub(crate) fn queue_lengths(&self, text: &str) -> Vec<u32> {
        self.nodes.iter().map(|node| queue_length(node.inner(), text)).collect()
    }

    /// Creates a fixture whose client has connected and knows the store's clock offset.
    pub(crate) async fn connected() -> Self {
        let sim = Self::new();
        sim.client.connect_now().await.expect("the call succeeds");
        sim
    }

    /// Creates another client of the same store, without fault injection.
    pub(crate) fn other(&self) -> Client {
        Client::with_store(Arc::new(self.memory.clone()) as Arc<dyn Store>)
    }

    pub(crate) fn mutex(&self, name: &str) -> Mutex {
        self.client.mutex(name)
    }

    pub(crate) fn inspect(&self, text: &str) -> Inspection {
        let now = self.memory.store_now();
        let request = InspectRequest::new(name(text));
        self.memory.with_table(|table| table.inspect(&request, now))
    }

    pub(crate) fn is_held(&self, name: &str) -> bool {
        matches!(self.inspect(name), Inspection::Held(_))
    }

    /// Returns the lease's remaining time in the store, or zero if the lock is free.
    pub(crate) fn ttl_left(&self, name: &str) -> Duration {
        match self.inspect(name) {
            Inspection::Held(holder) => holder.remaining.expect("the lease has a TTL"),
            _ => Duration::ZERO,
        }
    }

    /// Returns the length of the store's wait queue.
    pub(crate) fn waiting(&self, text: &str) -> u32 {
        queue_length(&self.memory, text)
    }

    /// Removes a record, as an operator or an eviction would.
    pub(crate) fn delete(&self, text: &str) {
        self.memory.with_table(|table| table.delete(&name(text)));
    }

    /// Acquires a free lock directly in the store, as another holder.
    pub(crate) fn hold_as_other(&self, text: &str) -> Token {
        let token = fencelock::store::rt::fresh_token();
        let ttl = Ttl::new(secs(3_600)).expect("a valid TTL");
        let request = AcquireRequest::new(Names::one(name(text)), token, ttl);
        let now = self.memory.store_now();
        let answer = self.memory.with_table(|table| table.acquire(&request, now));
        assert!(
            matches!(answer, fencelock::store::core::Acquired::Granted(_)),
            "expected a free lock: {answer:?}"
        );
        token
    }

    pub(crate) fn holder_token(&self, name: &str) -> Option<Vec<u8>> {
        match self.inspect(name) {
            Inspection::Held(holder) => holder.proof.map(|proof| proof.reveal().to_vec()),
            _ => None,
        }
    }

    /// Returns whether the first waiter is subscribed to wakeups.
    pub(crate) fn is_subscribed(&self, text: &str) -> bool {
        let at = name(text);
        self.memory.with_table(|table| table.wait_queue(&at).any(|place| place.listener.is_some()))
    }

    /// Returns the keeper's counts of leases and pending releases, from the client's `Debug`
    /// output.
    pub(crate) fn keeper_counts(&self) -> (u64, u64) {
        self.keeper_counts_of(&self.client)
    }

    /// Returns the counts of [`Self::keeper_counts`] for `client`.
    pub(crate) fn keeper_counts_of(&self, client: &Client) -> (u64, u64) {
        (debug_field(client, "leases: "), debug_field(client, "pending: "))
    }

    /// Returns the number of local queues: one per lock that the client holds or awaits.
    pub(crate) fn local_queues(&self) -> u64 {
        debug_field(&self.client, "queues: ")
    }

    /// Returns the number of tokens for which the client expects wakeups.
    pub(crate) fn routes(&self) -> u64 {
        debug_field(&self.client, "routes: ")
    }

    /// Advances the clock in short steps until `done` returns `true`, by at most `span`.
    pub(crate) async fn advance_until(&self, span: Duration, what: &str, done: impl Fn() -> bool) {
        self.advance_in_steps(millis(50), span, what, done).await;
    }

    /// Works like [`Self::advance_until`] with a custom step. Other threads run before each step.
    pub(crate) async fn advance_in_steps(
        &self,
        step: Duration,
        span: Duration,
        what: &str,
        done: impl Fn() -> bool,
    ) {
        let end = self.clock.now().saturating_add(span);
        while self.clock.now() < end {
            for _ in 0..10 {
                if done() {
                    return;
                }
                tokio::time::sleep(millis(1)).await;
            }
            self.clock.advance(step);
        }
        crate::support::until(&format!("{what}, after {span:?} of simulated time"), done).await;
    }
}

/// Parses a numeric field from the client's `Debug` output.
fn debug_field(client: &Client, field: &str) -> u64 {
    let debug_field = format!("{client:?}");
    let (_, rest) = debug_field.split_once(field).expect("the field is shown");
    let digits: String = rest.chars().take_while(char::is_ascii_digit).collect();
    digits.parse().expect("a number")
}

fn quorum_of(nodes: &[FaultyStore<MemoryStore>], node_timeout: Option<Duration>) -> QuorumStore {
    let stores = nodes.iter().map(|node| Arc::new(node.clone()) as Arc<dyn Store>);
    let mut builder = QuorumStore::builder(stores);
    if let Some(node_timeout) = node_timeout {
        builder = builder.node_timeout(node_timeout);
    }
    builder.build().expect("valid settings")
}

/// Returns the length of a memory store's wait queue.
pub(crate) fn queue_length(store: &MemoryStore, text: &str) -> u32 {
    store.with_table(|table| table.waiting(&name(text)))
}

/// Creates a memory store on the real clock, and two clients of it.
pub(crate) fn memory_clients() -> (MemoryStore, Client, Client) {
    let store = MemoryStore::new();
    let client = |store: MemoryStore| Client::with_store(Arc::new(store));
    (store.clone(), client(store.clone()), client(store.new_client()))
}
