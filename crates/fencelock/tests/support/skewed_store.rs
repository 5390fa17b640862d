//! A store wrapper that can step its clock and delay requests until after the caller times out.

use std::{
    fmt,
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use fencelock::{
    store::{
        BoxFuture, Capabilities, Clock, Store, StoreError, StoreResult, Subscription, WakeupSink,
        core::{AcquireRequest, Acquired, Names, RenewRequest, Renewed},
    },
    sync::Moment,
    testing::MemoryStore,
};

#[derive(Clone, Debug)]
pub(crate) struct SkewedStore {
    memory: MemoryStore,
    state: Arc<State>,
}

#[derive(Debug, Default)]
struct State {
    ahead_micros: AtomicU64,
    late: Mutex<Option<Vec<AcquireRequest>>>,
    binding: AtomicBool,
    hints: AtomicBool,
    renewals: Mutex<Vec<Batch>>,
    /// The number of leases in the next batch that get a reply.
    answers: Mutex<Option<usize>>,
}

/// A recorded batch of renewals.
#[derive(Clone, Debug)]
pub(crate) struct Batch {
    pub(crate) at: Moment,
    pub(crate) names: Vec<Names>,
}

impl SkewedStore {
    pub(crate) fn new(memory: MemoryStore) -> Self {
        Self { memory, state: Arc::default() }
    }

    /// Advertises process-bound leases, so that leaking or detaching one exchanges its token.
    pub(crate) fn with_binding(self) -> Self {
        self.state.binding.store(true, Ordering::SeqCst);
        self
    }

    /// Advertises notifications without a queue, as the Redisson dialect does.
    pub(crate) fn with_hints(self) -> Self {
        self.state.hints.store(true, Ordering::SeqCst);
        self
    }

    /// Steps the store's reported time forward.
    pub(crate) fn step_forward(&self, by: Duration) {
        let micros = u64::try_from(by.as_micros()).expect("a short step");
        self.state.ahead_micros.fetch_add(micros, Ordering::SeqCst);
    }

    /// Undoes all forward steps.
    pub(crate) fn step_back(&self) {
        self.state.ahead_micros.store(0, Ordering::SeqCst);
    }

    /// Holds back subsequent acquire requests without replying.
    pub(crate) fn delay_acquires(&self) {
        *self.state.late.lock().unwrap_or_else(PoisonError::into_inner) = Some(Vec::new());
    }

    /// Stops delaying acquire requests and returns the delayed ones in order.
    pub(crate) fn take_delayed(&self) -> Vec<AcquireRequest> {
        self.state.late.lock().unwrap_or_else(PoisonError::into_inner).take().unwrap_or_default()
    }

    /// Returns the renewal batches recorded since the last call.
    pub(crate) fn renewals(&self) -> Vec<Batch> {
        std::mem::take(&mut self.state.renewals.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Makes the next batch execute in full but reply for only `leases` of its leases.
    pub(crate) fn truncate_next_reply(&self, leases: usize) {
        *self.state.answers.lock().unwrap_or_else(PoisonError::into_inner) = Some(leases);
    }

    fn acquire_or_delay<'a>(
        &'a self,
        request: &'a AcquireRequest,
        by: Moment,
    ) -> BoxFuture<'a, StoreResult<Acquired>> {
        let mut late = self.state.late.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(late) = late.as_mut() {
            late.push(request.clone());
            return Box::pin(async move {
                self.memory.clock().sleep_until(by).await;
                Err(StoreError::unknown("the request is delayed"))
            });
        }
        drop(late);
        self.skew(self.memory.acquire(request, by))
    }

    fn record_and_renew<'a>(
        &'a self,
        batch: &'a [RenewRequest],
        by: Moment,
    ) -> BoxFuture<'a, StoreResult<Vec<Renewed>>> {
        let names = batch.iter().map(|request| request.names.clone()).collect();
        let batch_seen = Batch { at: self.memory.clock().now(), names };
        self.state.renewals.lock().unwrap_or_else(PoisonError::into_inner).push(batch_seen);
        let answers = self.state.answers.lock().unwrap_or_else(PoisonError::into_inner).take();
        let call = self.skew(self.memory.renew(batch, by));
        Box::pin(async move {
            let reply = call.await?;
            Ok(reply.map(|all| match answers {
                Some(count) => all.into_iter().take(count).collect(),
                None => all,
            }))
        })
    }

    fn skew<'a, A: Send + 'a>(
        &'a self,
        call: BoxFuture<'a, StoreResult<A>>,
    ) -> BoxFuture<'a, StoreResult<A>> {
        Box::pin(async move {
            let reply = call.await?;
            let ahead = Duration::from_micros(self.state.ahead_micros.load(Ordering::SeqCst));
            match reply.at {
                Some(at) => Ok(reply.at(at.saturating_add(ahead))),
                None => Ok(reply),
            }
        })
    }
}

impl fmt::Display for SkewedStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "warped({})", self.memory)
    }
}

macro_rules! forward {
    ($this:ident.acquire $arguments:tt) => { $this.acquire_or_delay $arguments };
    ($this:ident.renew $arguments:tt) => { $this.record_and_renew $arguments };
    ($this:ident.$method:ident $arguments:tt) => { $this.skew($this.memory.$method $arguments) };
}

impl Store for SkewedStore {
    fn capabilities(&self) -> Capabilities {
        let mut capabilities = self.memory.capabilities();
        capabilities.binding |= self.state.binding.load(Ordering::SeqCst);
        if self.state.hints.load(Ordering::SeqCst) {
            (capabilities.queue, capabilities.hints) = (false, fencelock_store::Hints::All);
        }
        capabilities
    }

    fn clock(&self) -> Clock {
        self.memory.clock()
    }

    fencelock_store::forward_requests!(forward);

    fn listen(
        &self,
        sink: Arc<dyn WakeupSink>,
        by: Moment,
    ) -> BoxFuture<'_, Result<Subscription, StoreError>> {
        self.memory.listen(sink, by)
    }

    fn close(&self) -> BoxFuture<'_, ()> {
        self.memory.close()
    }
}
