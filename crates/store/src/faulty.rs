//! A store wrapper that injects network faults, for this project's tests and yours.
//!
//! Faults are queued per operation, and each call consumes one. Calls without a fault pass through.

use std::{
    collections::{HashMap, VecDeque},
    fmt,
    sync::{Arc, Mutex},
};

use fencelock_core::{
    AcquireRequest, Acquired, Details, DowngradeRequest, Downgraded, ExchangeRequest, Exchanged,
    ForceReleaseRequest, Forced, HealRequest, Healed, InspectRequest, Inspection, LimitSet,
    ListRequest, LockName, Moment, Names, Page, RaiseFenceRequest, Raised, ReleaseRequest,
    Released, RenewRequest, Renewed, RevokeRequest, Revoked, SetLimitRequest, ShortenRequest,
    Shortened,
};

use crate::{
    Action, BoxFuture, Capabilities, Clock, Conditional, ConditionalRequest, Failovers, Outcome,
    RestartState, ShareRequest, Store, StoreError, StoreErrorKind, StoreResult, Subscription,
    WakeupSink,
    doctor::{DiagnoseRequest, Diagnosis},
    rt::{self, IgnorePoison},
};

/// A fault to inject into one call.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum Fault {
    /// The request does not reach the store and fails with a definite error.
    Fail(StoreErrorKind),
    /// The request does not reach the store and times out with an unknown outcome.
    LostRequest,
    /// The request is executed, but its reply is lost.
    LostReply,
    /// The request is delayed until [`FaultyStore::resume`].
    HoldRequest,
    /// The request is executed, but its reply is delayed until [`FaultyStore::resume`].
    HoldReply,
    /// The call succeeds or fails as usual.
    Pass,
}

/// A [`Store`] operation that faults can target.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[allow(missing_docs)] // The variants are named after the methods of `Store`.
#[non_exhaustive]
pub enum Operation {
    Connect,
    Acquire,
    Renew,
    Shorten,
    Release,
    ExchangeToken,
    Downgrade,
    SetLimit,
    RaiseFence,
    Heal,
    Inspect,
    List,
    ForceRelease,
    Revoke,
    Listen,
}

impl Operation {
    const fn of(action: Action) -> Self {
        match action {
            Action::Revoke => Self::Revoke,
            Action::ForceRelease(_) => Self::ForceRelease,
        }
    }
}

/// A store wrapper that injects faults. Clones share the planned faults.
#[derive(Clone, Debug)]
pub struct FaultyStore<S> {
    store: S,
    plan: Arc<Plan>,
}

#[derive(Debug, Default)]
struct Plan {
    faults: Mutex<HashMap<Operation, VecDeque<Fault>>>,
    calls: Mutex<HashMap<Operation, u64>>,
    for_all: Mutex<Option<Fault>>,
    gate: rt::sync::Notify,
}

impl<S: Store> FaultyStore<S> {
    /// Wraps a store, with no faults planned.
    pub fn new(store: S) -> Self {
        Self { store, plan: Arc::default() }
    }

    /// Queues a fault for an operation, after any already planned.
    pub fn inject(&self, operation: Operation, fault: Fault) {
        self.plan.faults().entry(operation).or_default().push_back(fault);
    }

    /// Sets the fault for every call that has none queued. `None` clears it.
    pub fn inject_all(&self, fault: Option<Fault>) {
        *self.plan.for_all.lock().ignore_poison() = fault;
    }

    /// Resumes all delayed calls.
    pub fn resume(&self) {
        self.plan.gate.notify_waiters();
    }

    /// Returns how many times an operation was called.
    #[must_use]
    pub fn calls(&self, operation: Operation) -> u64 {
        let calls = self.plan.calls.lock().ignore_poison();
        calls.get(&operation).copied().unwrap_or(0)
    }

    /// Returns the wrapped store.
    pub const fn inner(&self) -> &S {
        &self.store
    }

    async fn call<A>(
        &self,
        operation: Operation,
        by: Moment,
        call: impl Future<Output = Result<A, StoreError>> + Send,
    ) -> Result<A, StoreError> {
        let clock = self.store.clock();
        // Register before counting the call, so that a test that sees the count can open the gate.
        let gate = self.plan.gate.notified();

        match self.plan.next(operation) {
            Fault::Pass => call.await,
            Fault::Fail(kind) => Err(StoreError::new(kind, Outcome::NotDone, "injected failure")),
            Fault::LostRequest => {
                clock.sleep_until(by).await;
                Err(StoreError::unknown("injected fault: the request was lost"))
            }
            Fault::LostReply => {
                let _answer = call.await?;
                clock.sleep_until(by).await;
                Err(StoreError::unknown("injected fault: the reply was lost"))
            }
            Fault::HoldRequest => match clock.timeout_at(by, gate).await {
                Some(()) => call.await,
                None => Err(StoreError::unknown(
                    "injected fault: the request was delayed past its deadline",
                )),
            },
            Fault::HoldReply => {
                let answer = call.await?;
                match clock.timeout_at(by, gate).await {
                    Some(()) => Ok(answer),
                    None => Err(StoreError::unknown(
                        "injected fault: the reply was delayed past its deadline",
                    )),
                }
            }
        }
    }
}

impl Plan {
    fn faults(&self) -> std::sync::MutexGuard<'_, HashMap<Operation, VecDeque<Fault>>> {
        self.faults.lock().ignore_poison()
    }

    fn next(&self, operation: Operation) -> Fault {
        let mut calls = self.calls.lock().ignore_poison();
        *calls.entry(operation).or_default() += 1;
        drop(calls);

        let planned = self.faults().get_mut(&operation).and_then(VecDeque::pop_front);
        let for_all = self.for_all.lock().ignore_poison().clone();
        planned.or(for_all).unwrap_or(Fault::Pass)
    }
}

impl<S: fmt::Display> fmt::Display for FaultyStore<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "faulty({})", self.store)
    }
}

impl<S: Store> Store for FaultyStore<S> {
    fn capabilities(&self) -> Capabilities {
        self.store.capabilities()
    }

    fn parts(&self, names: &Names) -> Vec<Names> {
        self.store.parts(names)
    }

    fn shard(&self, name: &LockName) -> u64 {
        self.store.shard(name)
    }

    fn must_reconnect(&self, name: &LockName) -> bool {
        self.store.must_reconnect(name)
    }

    fn failovers(&self) -> Option<Arc<Failovers>> {
        self.store.failovers()
    }

    fn clock(&self) -> Clock {
        self.store.clock()
    }

    fn connect(&self, by: Moment) -> BoxFuture<'_, StoreResult<()>> {
        Box::pin(self.call(Operation::Connect, by, self.store.connect(by)))
    }

    fn acquire<'a>(
        &'a self,
        request: &'a AcquireRequest,
        by: Moment,
    ) -> BoxFuture<'a, StoreResult<Acquired>> {
        Box::pin(self.call(Operation::Acquire, by, self.store.acquire(request, by)))
    }

    fn renew<'a>(
        &'a self,
        batch: &'a [RenewRequest],
        by: Moment,
    ) -> BoxFuture<'a, StoreResult<Vec<Renewed>>> {
        Box::pin(self.call(Operation::Renew, by, self.store.renew(batch, by)))
    }

    fn shorten<'a>(
        &'a self,
        request: &'a ShortenRequest,
        by: Moment,
    ) -> BoxFuture<'a, StoreResult<Shortened>> {
        Box::pin(self.call(Operation::Shorten, by, self.store.shorten(request, by)))
    }

    fn release<'a>(
        &'a self,
        request: &'a ReleaseRequest,
        by: Moment,
    ) -> BoxFuture<'a, StoreResult<Released>> {
        Box::pin(self.call(Operation::Release, by, self.store.release(request, by)))
    }

    fn exchange_token<'a>(
        &'a self,
        request: &'a ExchangeRequest,
        by: Moment,
    ) -> BoxFuture<'a, StoreResult<Exchanged>> {
        Box::pin(self.call(Operation::ExchangeToken, by, self.store.exchange_token(request, by)))
    }

    fn downgrade<'a>(
        &'a self,
        request: &'a DowngradeRequest,
        by: Moment,
    ) -> BoxFuture<'a, StoreResult<Downgraded>> {
        Box::pin(self.call(Operation::Downgrade, by, self.store.downgrade(request, by)))
    }

    fn set_limit<'a>(
        &'a self,
        request: &'a SetLimitRequest,
        by: Moment,
    ) -> BoxFuture<'a, StoreResult<LimitSet>> {
        Box::pin(self.call(Operation::SetLimit, by, self.store.set_limit(request, by)))
    }

    fn raise_fence<'a>(
        &'a self,
        request: &'a RaiseFenceRequest,
        by: Moment,
    ) -> BoxFuture<'a, StoreResult<Raised>> {
        Box::pin(self.call(Operation::RaiseFence, by, self.store.raise_fence(request, by)))
    }

    fn heal<'a>(
        &'a self,
        request: &'a HealRequest,
        by: Moment,
    ) -> BoxFuture<'a, StoreResult<Healed>> {
        Box::pin(self.call(Operation::Heal, by, self.store.heal(request, by)))
    }

    fn inspect<'a>(
        &'a self,
        request: &'a InspectRequest,
        by: Moment,
    ) -> BoxFuture<'a, StoreResult<Inspection>> {
        Box::pin(self.call(Operation::Inspect, by, self.store.inspect(request, by)))
    }

    fn list<'a>(
        &'a self,
        request: &'a ListRequest,
        by: Moment,
    ) -> BoxFuture<'a, StoreResult<Page>> {
        Box::pin(self.call(Operation::List, by, self.store.list(request, by)))
    }

    fn force_release<'a>(
        &'a self,
        request: &'a ForceReleaseRequest,
        by: Moment,
    ) -> BoxFuture<'a, StoreResult<Forced>> {
        Box::pin(self.call(Operation::ForceRelease, by, self.store.force_release(request, by)))
    }

    fn revoke<'a>(
        &'a self,
        request: &'a RevokeRequest,
        by: Moment,
    ) -> BoxFuture<'a, StoreResult<Revoked>> {
        Box::pin(self.call(Operation::Revoke, by, self.store.revoke(request, by)))
    }

    fn if_held<'a>(
        &'a self,
        request: &'a ConditionalRequest,
        by: Moment,
    ) -> BoxFuture<'a, StoreResult<Conditional>> {
        Box::pin(self.call(Operation::of(request.action), by, self.store.if_held(request, by)))
    }

    fn details<'a>(
        &'a self,
        request: &'a InspectRequest,
        by: Moment,
    ) -> BoxFuture<'a, StoreResult<Details>> {
        Box::pin(self.call(Operation::Inspect, by, self.store.details(request, by)))
    }

    fn if_shared<'a>(
        &'a self,
        request: &'a ShareRequest,
        by: Moment,
    ) -> BoxFuture<'a, StoreResult<Conditional>> {
        Box::pin(self.call(Operation::of(request.action), by, self.store.if_shared(request, by)))
    }

    fn diagnose<'a>(
        &'a self,
        request: &'a DiagnoseRequest,
        by: Moment,
    ) -> BoxFuture<'a, Diagnosis> {
        self.store.diagnose(request, by)
    }

    fn listen(
        &self,
        sink: Arc<dyn WakeupSink>,
        by: Moment,
    ) -> BoxFuture<'_, Result<Subscription, StoreError>> {
        Box::pin(self.call(Operation::Listen, by, self.store.listen(sink, by)))
    }

    fn restart_state(&self, by: Moment) -> BoxFuture<'_, StoreResult<Option<RestartState>>> {
        self.store.restart_state(by)
    }

    fn close(&self) -> BoxFuture<'_, ()> {
        self.store.close()
    }
}
