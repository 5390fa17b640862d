//! Gives the memory store cluster slots, and a latency during which a call can be cancelled.

use std::{fmt, sync::Arc, time::Duration};

use fencelock::{
    LockName,
    store::{
        BoxFuture, Capabilities, Clock, Store, StoreError, StoreResult, Subscription, WakeupSink,
    },
    sync::{Moment, Names},
    testing::{ManualClock, MemoryStore},
};

use crate::run::IS_TRACED;

#[derive(Clone, Debug)]
pub(super) struct Server {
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

    pub(super) fn connect(&self, index: usize, latency: Duration) -> Remote {
        let server = Self { memory: self.memory.new_client(), ..self.clone() };
        Remote { server, index, latency }
    }
}

/// One client's connection to a server.
#[derive(Debug)]
pub(super) struct Remote {
    server: Server,
    index: usize,
    latency: Duration,
}

impl Remote {
    /// Executes a request at once, which keeps requests in order, and delays its reply.
    async fn call<A: fmt::Debug>(
        &self,
        request: impl fmt::Debug,
        execute: BoxFuture<'_, StoreResult<A>>,
    ) -> StoreResult<A> {
        let Server { store_clock, clock, .. } = &self.server;
        store_clock.advance(clock.now().saturating_since(store_clock.now()));

        let result = execute.await;
        if *IS_TRACED {
            println!("  {self} {request:?} -> {:?}", result.as_ref().map(|reply| &reply.answer));
        }

        if !self.latency.is_zero() {
            tokio::time::sleep(self.latency).await;
        }
        result
    }
}

macro_rules! forward {
    ($this:ident.$method:ident($by:ident)) => {
        Box::pin($this.call(stringify!($method), $this.server.memory.$method($by)))
    };
    ($this:ident.$method:ident($request:ident, $by:ident)) => {
        Box::pin($this.call($request, $this.server.memory.$method($request, $by)))
    };
}

impl Store for Remote {
    fencelock_store::forward_requests!(forward);

    fn capabilities(&self) -> Capabilities {
        self.server.memory.capabilities()
    }

    fn parts(&self, names: &Names) -> Vec<Names> {
        let sorted: Vec<_> = names.iter().cloned().collect();
        let slots = sorted.chunk_by(|one, other| hash_tag(one) == hash_tag(other));
        slots.map(|names| Names::new(names.to_vec()).expect("valid names")).collect()
    }

    fn clock(&self) -> Clock {
        self.server.clock.clone()
    }

    fn listen(
        &self,
        sink: Arc<dyn WakeupSink>,
        by: Moment,
    ) -> BoxFuture<'_, Result<Subscription, StoreError>> {
        self.server.memory.listen(sink, by)
    }

    fn close(&self) -> BoxFuture<'_, ()> {
        self.server.memory.close()
    }
}

fn hash_tag(name: &LockName) -> Option<&[u8]> {
    name.as_bytes().split(|&byte| byte == b'}').next()
}

impl fmt::Display for Remote {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "server{}:", self.index)
    }
}
