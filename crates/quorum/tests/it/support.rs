//! The test fixture: a quorum of memory stores with a manual clock and fault injection.

use std::{
    fmt,
    sync::{Arc, Mutex},
    task::Poll,
    time::Duration,
};

use fencelock_quorum::{QuorumStore, QuorumStoreBuilder};
use fencelock_store::{
    BoxFuture, Capabilities, Clock, Fault, FaultyStore, ManualClock, MemoryStore, Store,
    StoreError, StoreErrorKind, Subscription, WakeupSink,
    core::{
        AcquireRequest, Acquired, Fence, FencingToken, Grant, InspectRequest, Inspection, LockName,
        Moment, ReleaseRequest, Released, RenewRequest, Renewed, Token, Ttl,
    },
    rt,
};

pub(crate) const TTL: Duration = Duration::from_secs(30);

pub(crate) const fn ms(count: u64) -> Duration {
    Duration::from_millis(count)
}

pub(crate) fn name() -> LockName {
    LockName::new("job").expect("a name")
}

pub(crate) fn request(token: Token) -> AcquireRequest {
    AcquireRequest::new(name(), token, Ttl::new(TTL).expect("a ttl"))
}

pub(crate) type Node = FaultyStore<VolatileStore>;

/// A set of nodes and one quorum client.
pub(crate) struct Fixture {
    pub(crate) clock: ManualClock,
    pub(crate) nodes: Vec<Node>,
    pub(crate) store: QuorumStore,
}

impl Fixture {
    pub(crate) fn new(count: usize) -> Self {
        let clock = ManualClock::new();
        let node = |_| FaultyStore::new(VolatileStore::new(&clock));
        let nodes: Vec<_> = (0..count).map(node).collect();
        let store = builder(&nodes).build().expect("valid settings");
        Self { clock, nodes, store }
    }

    pub(crate) fn by(&self) -> Moment {
        self.clock.now().saturating_add(Duration::from_secs(1))
    }

    /// Creates another client of the same nodes.
    pub(crate) fn another(&self) -> QuorumStore {
        builder(&self.nodes).build().expect("valid settings")
    }

    /// Injects `fault` into every call to `nodes` until [`Self::clear_faults`] is called.
    pub(crate) fn break_nodes(&self, nodes: impl IntoIterator<Item = usize>, fault: &Fault) {
        for node in nodes {
            self.nodes[node].inject_all(Some(fault.clone()));
        }
    }

    pub(crate) fn clear_faults(&self) {
        for node in &self.nodes {
            node.inject_all(None);
        }
    }

    pub(crate) async fn acquire(&self, token: Token) -> Result<Acquired, StoreError> {
        let request = request(token);
        self.store.acquire(&request, self.by()).await.map(|reply| reply.answer)
    }

    pub(crate) async fn take(&self, token: Token) -> Grant {
        granted(self.acquire(token).await.expect("a majority replies"))
    }

    /// Acquires the lock and discards the grant.
    pub(crate) async fn hold(&self, token: Token) {
        let _ = self.take(token).await;
    }

    pub(crate) async fn renew(&self, token: Token) -> Result<Renewed, StoreError> {
        let batch = [RenewRequest::new(name(), token, Ttl::new(TTL).expect("a ttl"))];
        let reply = self.store.renew(&batch, self.by()).await?;
        Ok(reply.answer.into_iter().next().expect("one result"))
    }

    pub(crate) async fn release(&self, token: Token) -> Result<Released, StoreError> {
        let request = ReleaseRequest::new(name(), token);
        self.store.release(&request, self.by()).await.map(|reply| reply.answer)
    }

    /// Acquires the lock on one node, bypassing the quorum.
    pub(crate) async fn occupy(&self, node: usize, token: Token) {
        let inner = self.nodes[node].inner();
        let reply = inner.acquire(&request(token), self.by()).await.expect("a reply");
        let _ = granted(reply.answer);
    }

    /// Returns the holder's token on one node.
    pub(crate) fn holder(&self, node: usize) -> Option<Token> {
        let store = self.nodes[node].inner().current();
        let now = store.store_now();
        let inspect = InspectRequest::new(name());
        match store.with_table(|table| table.inspect(&inspect, now)) {
            Inspection::Held(holder) => {
                let proof = holder.proof.expect("the holder's token");
                Token::from_hex(proof.reveal()).ok()
            }
            _ => None,
        }
    }

    /// Returns the nodes on which `token` holds the lock.
    pub(crate) fn held_on(&self, token: Token) -> Vec<usize> {
        (0..self.nodes.len()).filter(|node| self.holder(*node) == Some(token)).collect()
    }

    /// Waits for background work to satisfy a condition, and panics if it never does. The clock
    /// advances only enough for retries to run.
    pub(crate) async fn until(&self, what: &str, condition: impl Fn() -> bool) {
        for _ in 0..MAX_POLLS {
            if condition() {
                return;
            }
            // The sweeper sleeps on this clock. The total advance is shorter than any lease.
            self.clock.advance(Duration::from_micros(50));
            rt::yield_now().await;
            std::thread::yield_now();
        }
        panic!("timed out waiting until {what}");
    }
}

/// At 50 us per poll, this advances the clock by less than half a lease.
const MAX_POLLS: u32 = 200_000;

pub(crate) fn builder(nodes: &[Node]) -> QuorumStoreBuilder {
    QuorumStore::builder(nodes.iter().map(|node| Arc::new(node.clone()) as Arc<dyn Store>))
}

#[track_caller]
pub(crate) fn granted(answer: Acquired) -> Grant {
    match answer {
        Acquired::Granted(grant) => grant,
        other => panic!("the lock was not granted: {other:?}"),
    }
}

#[track_caller]
pub(crate) fn fencing_token(grant: &Grant) -> FencingToken {
    match grant.fence {
        Fence::Token(token) => token,
        other => panic!("there is no fencing token: {other:?}"),
    }
}

#[track_caller]
pub(crate) fn assert_no_quorum<A: fmt::Debug>(result: Result<A, StoreError>) -> StoreError {
    let error = result.expect_err("too few nodes reply");
    assert_eq!(error.kind(), StoreErrorKind::NoQuorum, "{error}");
    error
}

/// Polls `future` up to `times` times. Returns its output if it completes.
pub(crate) async fn poll_times<F: Future + Unpin>(future: &mut F, times: u32) -> Option<F::Output> {
    for _ in 0..times {
        let once =
            std::future::poll_fn(|context| match std::pin::Pin::new(&mut *future).poll(context) {
                Poll::Ready(output) => Poll::Ready(Some(output)),
                Poll::Pending => Poll::Ready(None),
            });
        if let Some(output) = once.await {
            return Some(output);
        }
        rt::yield_now().await;
    }
    None
}

/// A memory store that loses its data on restart.
#[derive(Clone, Debug)]
pub(crate) struct VolatileStore {
    clock: ManualClock,
    now: Arc<Mutex<MemoryStore>>,
}

impl VolatileStore {
    pub(crate) fn new(clock: &ManualClock) -> Self {
        let store = MemoryStore::manual(clock.clone());
        Self { clock: clock.clone(), now: Arc::new(Mutex::new(store)) }
    }

    pub(crate) fn current(&self) -> MemoryStore {
        self.now.lock().expect("an unpoisoned mutex").clone()
    }

    /// Starts a new incarnation with no records.
    pub(crate) fn restart(&self) {
        *self.now.lock().expect("an unpoisoned mutex") = MemoryStore::manual(self.clock.clone());
    }

    /// Deletes all records but keeps the incarnation, as `FLUSHALL` does.
    pub(crate) fn forget(&self) {
        self.current().with_table(|table| *table = fencelock_store::core::LockTable::default());
    }
}

impl fmt::Display for VolatileStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "node-{:x}", Arc::as_ptr(&self.now).addr() >> 4)
    }
}

macro_rules! forward {
    ($this:ident.$method:ident($($argument:ident),*)) => {{
        let store = $this.current();
        Box::pin(async move { store.$method($($argument),*).await })
    }};
}

impl Store for VolatileStore {
    fn capabilities(&self) -> Capabilities {
        self.current().capabilities()
    }

    fn clock(&self) -> Clock {
        Clock::Manual(self.clock.clone())
    }

    fencelock_store::forward_requests!(forward);

    fn listen(
        &self,
        sink: Arc<dyn WakeupSink>,
        by: Moment,
    ) -> BoxFuture<'_, Result<Subscription, StoreError>> {
        forward!(self.listen(sink, by))
    }

    fn close(&self) -> BoxFuture<'_, ()> {
        forward!(self.close())
    }
}
