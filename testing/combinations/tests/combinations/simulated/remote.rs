//! Gives the memory store cluster slots, and a latency during which a call can be cancelled.

use std::{fmt, sync::Arc, time::Duration};

use fencelock::{
    LockName,
    store::{
        BoxFuture, Capabilities, Clock, Store, StoreError, StoreResult, Subscription, WakeupSink,
    },
    sync::{Moment, Names},
    testing::MemoryStore,
};
use futures_util::FutureExt as _;

use super::Server;
use crate::{
    faulty_link::{Link, Network, Request},
    run::IS_TRACED,
};

/// One client's connection to a server.
#[derive(Debug)]
pub(super) struct Remote {
    server: Server,
    index: usize,
    latency: Duration,
    /// Carries the messages, if they are subject to faults.
    link: Option<Link>,
}

type Execute<R, A> = for<'a> fn(&'a MemoryStore, &'a R, Moment) -> BoxFuture<'a, StoreResult<A>>;

impl Remote {
    pub(super) fn new(server: &Server, index: usize, latency: Duration) -> Self {
        Self { server: server.new_client(), index, latency, link: None }
    }

    /// Sends this connection's messages over a faulty `network`.
    pub(super) fn over(self, network: &Arc<Network>) -> Self {
        let link = Link::new(network, self.server.clock(), self.latency);
        Self { link: Some(link), ..self }
    }

    /// Sends a request over the link. Without one, it executes the request at once, which keeps
    /// requests in order, and delays the reply.
    async fn call<A: Send + 'static>(&self, request: Request<A>, by: Moment) -> StoreResult<A> {
        if let Some(link) = &self.link {
            return link.call(request, by).await;
        }

        let result = (request.execute)(by);
        if !self.latency.is_zero() {
            tokio::time::sleep(self.latency).await;
        }
        result
    }

    /// Returns a request that the server can execute even after its call has ended.
    fn request<R, A>(&self, method: &'static str, fields: R, execute: Execute<R, A>) -> Request<A>
    where
        R: fmt::Debug + Send + Sync + 'static,
        A: fmt::Debug + 'static,
    {
        let server = self.server.clone();
        let index = self.index;
        let execute = move |by| {
            let result = execute(server.memory(), &fields, by).now_or_never();
            let result = result.expect("a memory store never waits");
            if *IS_TRACED {
                let answer = result.as_ref().map(|reply| &reply.answer);
                println!("  server{index}: {method} {fields:?} -> {answer:?}");
            }
            result
        };
        Request { method, execute: Arc::new(execute) }
    }
}

macro_rules! forward {
    ($this:ident.$method:ident($by:ident)) => {{
        let request = $this.request(stringify!($method), (), |memory, (), by| memory.$method(by));
        Box::pin($this.call(request, $by))
    }};
    ($this:ident.$method:ident($fields:ident, $by:ident)) => {{
        let request =
            $this.request(stringify!($method), $fields.to_owned(), |memory, fields, by| {
                memory.$method(fields, by)
            });
        Box::pin($this.call(request, $by))
    }};
}

impl Store for Remote {
    fencelock_store::forward_requests!(forward);

    fn capabilities(&self) -> Capabilities {
        self.server.memory().capabilities()
    }

    fn parts(&self, names: &Names) -> Vec<Names> {
        let sorted: Vec<_> = names.iter().cloned().collect();
        let slots = sorted.chunk_by(|one, other| hash_tag(one) == hash_tag(other));
        slots.map(|names| Names::new(names.to_vec()).expect("valid names")).collect()
    }

    fn clock(&self) -> Clock {
        self.server.clock().clone()
    }

    fn listen(
        &self,
        sink: Arc<dyn WakeupSink>,
        by: Moment,
    ) -> BoxFuture<'_, Result<Subscription, StoreError>> {
        let Some(link) = &self.link else { return self.server.memory().listen(sink, by) };

        Box::pin(async move {
            // Subscribing takes a round trip, which can fail like any other.
            let _ = self.connect(by).await?;

            let relay = link.relay_to(sink);
            let subscription = self.server.memory().listen(relay.clone(), by).await?;
            Ok(relay.until_dropped(subscription))
        })
    }

    fn close(&self) -> BoxFuture<'_, ()> {
        self.server.memory().close()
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
