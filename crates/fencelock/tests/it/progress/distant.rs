//! A memory store whose replies take time, for tests on Tokio's paused clock.

use std::{
    fmt,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use fencelock::{
    Client,
    store::{
        BoxFuture, Capabilities, Clock, Store, StoreError, Subscription, WakeupSink,
        core::{Acquired, Names},
    },
    sync::Moment,
    testing::{FaultyStore, MemoryStore},
};
use fencelock_quorum::QuorumStore;

pub(super) type Node = FaultyStore<Distant>;

#[derive(Clone, Debug)]
pub(super) struct Distant {
    pub(super) memory: MemoryStore,
    /// The clock of all deadlines. A quorum follows a paused runtime only if its nodes share one.
    clock: Clock,
    route: Arc<Mutex<Route>>,
}

#[derive(Debug)]
pub(super) struct Route {
    /// The delay of each reply. The request itself runs at once.
    pub(super) delay: Duration,
    /// The additional delay of each acquire that writes, like that of a slow commit.
    pub(super) acquire_delay: Duration,
    pub(super) capabilities: Capabilities,
    /// Whether the store declines to queue waiters, as a crowded PostgreSQL server does.
    pub(super) is_crowded: bool,
    /// The number of requests that ended without their reply.
    pub(super) timeouts: u32,
}

fn node(clock: Clock) -> Node {
    let memory = MemoryStore::new();
    if let Clock::Tokio(own) = memory.clock() {
        own.follow_current_runtime();
    }
    let capabilities = memory.capabilities();
    let route = Route {
        delay: Duration::ZERO,
        acquire_delay: Duration::ZERO,
        capabilities,
        is_crowded: false,
        timeouts: 0,
    };
    FaultyStore::new(Distant { memory, clock, route: Arc::new(Mutex::new(route)) })
}

/// Returns a store without any delay yet, its connected client, and a client that bypasses faults.
pub(super) async fn connected() -> (Node, Client, Client) {
    let store = node(MemoryStore::new().clock());
    let client = Client::with_store(Arc::new(store.clone()));
    let other = Client::with_store(Arc::new(store.inner().memory.new_client()));
    client.connect_now().await.unwrap();
    (store, client, other)
}

/// Returns three nodes without any delay yet, and two clients of their quorum.
pub(super) fn quorum() -> ([Node; 3], Client, Client) {
    let clock = MemoryStore::new().clock();
    let nodes = [(); 3].map(|()| node(clock.clone()));
    let [client, other] = [(); 2].map(|()| {
        let stores = nodes.iter().map(|node| Arc::new(node.clone()) as Arc<dyn Store>);
        Client::with_store(Arc::new(QuorumStore::builder(stores).build().unwrap()))
    });
    (nodes, client, other)
}

pub(super) fn route(node: &Node) -> MutexGuard<'_, Route> {
    node.inner().route.lock().unwrap()
}

/// Lets the client measure the current round trip.
pub(super) async fn measure(client: &Client) {
    for _ in 0..2 {
        client.mutex("measure").wait(Duration::from_secs(60)).run(|_| async {}).await.unwrap();
    }
}

impl Distant {
    async fn call<A>(
        &self,
        by: Moment,
        call: BoxFuture<'_, Result<A, StoreError>>,
    ) -> Result<A, StoreError> {
        self.delayed_call(Duration::ZERO, by, call).await
    }

    async fn delayed_call<A>(
        &self,
        extra: Duration,
        by: Moment,
        call: BoxFuture<'_, Result<A, StoreError>>,
    ) -> Result<A, StoreError> {
        let delay = self.route.lock().unwrap().delay + extra;
        let due = self.clock().now().saturating_add(delay);
        let result = call.await;
        self.clock().sleep_until(due.min(by)).await;
        if due > by {
            self.route.lock().unwrap().timeouts += 1;
            return Err(StoreError::unknown("the request timed out"));
        }
        result
    }
}

macro_rules! forward {
    ($this:ident.acquire($request:ident, $by:ident)) => {{
        let mut request = $request.clone();
        request.place.take_if(|_| $this.route.lock().unwrap().is_crowded);
        Box::pin(async move {
            let result = $this.memory.acquire(&request, Moment::NEVER).await;
            let extra = match &result {
                Ok(reply) if matches!(reply.answer, Acquired::Busy(_)) => Duration::ZERO,
                _ => $this.route.lock().unwrap().acquire_delay,
            };
            $this.delayed_call(extra, $by, Box::pin(async { result })).await
        })
    }};
    ($this:ident.$method:ident($by:ident)) => {
        Box::pin($this.call($by, $this.memory.$method(Moment::NEVER)))
    };
    ($this:ident.$method:ident($request:ident, $by:ident)) => {
        Box::pin($this.call($by, $this.memory.$method($request, Moment::NEVER)))
    };
}

impl Store for Distant {
    fn capabilities(&self) -> Capabilities {
        self.route.lock().unwrap().capabilities
    }

    /// Puts each name in its own slot.
    fn parts(&self, names: &Names) -> Vec<Names> {
        names.iter().cloned().map(Names::one).collect()
    }

    fn clock(&self) -> Clock {
        self.clock.clone()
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
        self.memory.close()
    }
}

impl fmt::Display for Distant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "distant-{:p}", self.route)
    }
}
