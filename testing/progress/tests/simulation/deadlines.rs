//! Records how late each call is for the deadline of its first request.
//!
//! This wraps a client's whole store, because a quorum refuses an overdue request before any of its
//! servers sees it.

use std::{fmt, sync::Arc};

use fencelock_core::{AcquireRequest, LockName, Moment};
use fencelock_store::{
    BoxFuture, Capabilities, Clock, Store, StoreError, Subscription, WakeupSink,
};

use crate::{network::Network, traffic::CALL};

pub(crate) struct WatchedStore {
    inner: Arc<dyn Store>,
    network: Arc<Network>,
}

impl WatchedStore {
    pub(crate) fn new(inner: Arc<dyn Store>, network: &Arc<Network>) -> Self {
        Self { inner, network: Arc::clone(network) }
    }

    fn record(&self, request: &AcquireRequest, by: Moment) {
        let Ok(call) = CALL.try_get() else { return };
        let overdue = self.network.clock.now().saturating_since(by);
        self.network.state().traffic.record_request(call, request.names.first(), overdue);
    }
}

macro_rules! forward {
    ($this:ident.acquire($request:ident, $by:ident)) => {{
        $this.record($request, $by);
        $this.inner.acquire($request, $by)
    }};
    ($this:ident.$method:ident($($argument:ident),*)) => { $this.inner.$method($($argument),*) };
}

impl Store for WatchedStore {
    fn capabilities(&self) -> Capabilities {
        self.inner.capabilities()
    }

    fn must_reconnect(&self, name: &LockName) -> bool {
        self.inner.must_reconnect(name)
    }

    fn clock(&self) -> Clock {
        self.inner.clock()
    }

    fencelock_store::forward_requests!(forward);

    fn listen(
        &self,
        sink: Arc<dyn WakeupSink>,
        by: Moment,
    ) -> BoxFuture<'_, Result<Subscription, StoreError>> {
        self.inner.listen(sink, by)
    }

    fn close(&self) -> BoxFuture<'_, ()> {
        self.inner.close()
    }
}

impl fmt::Display for WatchedStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.inner, f)
    }
}

impl fmt::Debug for WatchedStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.inner, f)
    }
}
