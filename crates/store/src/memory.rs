//! An in-memory store for tests: a [`LockTable`] with a mutex and a clock.
//!
//! Its locks are visible only within the process and do not outlive it.

use std::{
    collections::HashMap,
    fmt,
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
};

use fencelock_core::{
    AcquireRequest, Acquired, Details, DowngradeRequest, Downgraded, ExchangeRequest, Exchanged,
    ForceReleaseRequest, Forced, HealRequest, Healed, Incarnation, InspectRequest, Inspection,
    LimitSet, ListRequest, ListenerId, LockTable, Moment, Page, RaiseFenceRequest, Raised,
    ReleaseRequest, Released, RenewRequest, Renewed, RevokeRequest, Revoked, SetLimitRequest,
    ShortenRequest, Shortened, StoreNow, StoreTime, Wakeup,
};

use crate::{
    BoxFuture, Capabilities, Clock, Conditional, ConditionalRequest, ManualClock, Modes, Outcome,
    Reply, ShareRequest, Store, StoreError, StoreErrorKind, StoreResult, Subscription, WakeupSink,
    doctor::{DiagnoseRequest, Diagnosis},
    rt::{self, IgnorePoison},
};

/// The fewest operations between two sweeps for names whose retention has ended.
const SWEEP_INTERVAL: usize = 1_024;

/// A store that keeps locks in this process's memory. Clones share the locks and are closed
/// together.
#[derive(Clone, Debug)]
pub struct MemoryStore {
    inner: Arc<Inner>,
    closed: Arc<AtomicBool>,
}

struct Inner {
    table: Mutex<LockTable>,
    /// The operations left until the next sweep. It changes only while the table is locked.
    until_sweep: AtomicUsize,
    clock: Clock,
    incarnation: Incarnation,
    subscribers: Mutex<HashMap<ListenerId, Arc<dyn WakeupSink>>>,
}

impl MemoryStore {
    /// Creates an empty store that uses the system clock.
    ///
    /// If a client uses the store on a Tokio runtime whose clock is paused, the store and its
    /// clients follow that clock instead, until the runtime shuts down.
    #[must_use]
    pub fn new() -> Self {
        // Tests always unwind, and following a runtime may need to catch a panic.
        let is_test_build = rt::CAN_PAUSE && cfg!(panic = "unwind");
        let clock =
            if is_test_build { Clock::Tokio(rt::TokioClock::new()) } else { Clock::Monotonic };
        Self::on(clock)
    }

    /// Creates an empty store that uses a manual clock.
    #[must_use]
    pub fn manual(clock: ManualClock) -> Self {
        Self::on(Clock::Manual(clock))
    }

    fn on(clock: Clock) -> Self {
        Self {
            inner: Arc::new(Inner {
                table: Mutex::new(LockTable::default()),
                until_sweep: AtomicUsize::new(SWEEP_INTERVAL),
                clock,
                incarnation: Incarnation::new(&rt::fresh_token().reveal()),
                subscribers: Mutex::default(),
            }),
            closed: Arc::default(),
        }
    }

    /// Returns another client for the same locks, which can be closed independently.
    #[must_use]
    pub fn new_client(&self) -> Self {
        Self { inner: Arc::clone(&self.inner), closed: Arc::default() }
    }

    /// Gives direct access to the table, for example to read or delete a record or insert a foreign
    /// value.
    pub fn with_table<T>(&self, work: impl FnOnce(&mut LockTable) -> T) -> T {
        work(&mut self.inner.table())
    }

    /// Reads the store's clocks. With a manual clock, both show that clock's time.
    #[must_use]
    pub fn store_now(&self) -> StoreNow {
        self.inner.now()
    }

    fn check_asked(&self, by: Moment) -> Result<(), StoreError> {
        if self.closed.load(Ordering::Acquire) {
            let message = "the memory store was closed";
            return Err(StoreError::new(StoreErrorKind::Closed, Outcome::NotDone, message));
        }
        if self.inner.clock.now() >= by {
            return Err(StoreError::unavailable(
                "the request to the memory store timed out before it was sent",
            ));
        }
        Ok(())
    }

    fn step<'a, A: Send + 'a>(
        &'a self,
        by: Moment,
        step: impl FnOnce(&mut LockTable, StoreNow) -> A + Send + 'a,
    ) -> BoxFuture<'a, StoreResult<A>> {
        Box::pin(async move {
            self.check_asked(by)?;

            let inner = &self.inner;
            let mut table = inner.table();
            let now = inner.now();
            let answer = step(&mut table, now);
            inner.sweep_if_due(&mut table, now);

            let mail = table.take_wakeups();
            drop(table);
            inner.deliver(mail);

            Ok(Reply::new(answer)
                .at(now.lease)
                .with_incarnation(Some(inner.incarnation.clone()))
                .once(true))
        })
    }
}

impl Default for MemoryStore {
    fn default() -> Self {
        Self::new()
    }
}

impl Inner {
    fn table(&self) -> MutexGuard<'_, LockTable> {
        // Ignore poisoning, so that a second panic does not hide a test's original one.
        self.table.lock().ignore_poison()
    }

    /// Counts one operation, and sweeps the table if it was the last of its interval.
    fn sweep_if_due(&self, table: &mut LockTable, now: StoreNow) {
        let until_sweep = self.until_sweep.fetch_sub(1, Ordering::Relaxed);
        if until_sweep == 1 {
            let size = table.sweep(now);
            // A larger table is swept less often, so the cost for each operation is constant.
            self.until_sweep.store(size.max(SWEEP_INTERVAL), Ordering::Relaxed);
        }
    }

    fn now(&self) -> StoreNow {
        let now = self.clock.now();
        let lease = StoreTime::from_micros(now.as_nanos() / 1_000);
        match &self.clock {
            Clock::Manual(_) => StoreNow::same(lease),
            Clock::Tokio(clock) => StoreNow { lease, wall: clock.wall_at(now) },
            Clock::Boottime | Clock::Monotonic => StoreNow { lease, wall: rt::wall_now() },
        }
    }

    fn subscribers(&self) -> MutexGuard<'_, HashMap<ListenerId, Arc<dyn WakeupSink>>> {
        self.subscribers.lock().ignore_poison()
    }

    /// Delivers wakeups after the operation. No lock may be held, because a sink may call the
    /// store.
    fn deliver(&self, mail: Vec<(ListenerId, Wakeup)>) {
        for (listener, wakeup) in mail {
            let sink = self.subscribers().get(&listener).map(Arc::clone);
            if let Some(sink) = sink {
                sink.wake(wakeup);
            }
        }
    }
}

impl fmt::Debug for Inner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Inner")
            .field("table", &self.table())
            .field("clock", &self.clock)
            .field("incarnation", &self.incarnation)
            .finish_non_exhaustive()
    }
}

impl fmt::Display for MemoryStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "memory:")
    }
}

impl Store for MemoryStore {
    fn capabilities(&self) -> Capabilities {
        Capabilities {
            queue: true,
            modes: Modes::ALL,
            revoke: true,
            wakeups: true,
            chosen_tokens: true,
            conditional: true,
            ..Capabilities::full("native")
        }
    }

    fn clock(&self) -> Clock {
        self.inner.clock.clone()
    }

    fn connect(&self, by: Moment) -> BoxFuture<'_, StoreResult<()>> {
        self.step(by, |_, _| ())
    }

    fn acquire<'a>(
        &'a self,
        request: &'a AcquireRequest,
        by: Moment,
    ) -> BoxFuture<'a, StoreResult<Acquired>> {
        self.step(by, |table, now| table.acquire(request, now))
    }

    fn renew<'a>(
        &'a self,
        batch: &'a [RenewRequest],
        by: Moment,
    ) -> BoxFuture<'a, StoreResult<Vec<Renewed>>> {
        if batch.len() > RenewRequest::MAX_BATCH {
            return Box::pin(async {
                Err(StoreError::unsupported("too many leases in one renewal batch"))
            });
        }
        self.step(by, |table, now| table.renew(batch, now))
    }

    fn shorten<'a>(
        &'a self,
        request: &'a ShortenRequest,
        by: Moment,
    ) -> BoxFuture<'a, StoreResult<Shortened>> {
        self.step(by, |table, now| table.shorten(request, now))
    }

    fn release<'a>(
        &'a self,
        request: &'a ReleaseRequest,
        by: Moment,
    ) -> BoxFuture<'a, StoreResult<Released>> {
        self.step(by, |table, now| table.release(request, now))
    }

    fn exchange_token<'a>(
        &'a self,
        request: &'a ExchangeRequest,
        by: Moment,
    ) -> BoxFuture<'a, StoreResult<Exchanged>> {
        self.step(by, |table, now| table.exchange_token(request, now))
    }

    fn downgrade<'a>(
        &'a self,
        request: &'a DowngradeRequest,
        by: Moment,
    ) -> BoxFuture<'a, StoreResult<Downgraded>> {
        self.step(by, |table, now| table.downgrade(request, now))
    }

    fn set_limit<'a>(
        &'a self,
        request: &'a SetLimitRequest,
        by: Moment,
    ) -> BoxFuture<'a, StoreResult<LimitSet>> {
        self.step(by, |table, now| table.set_limit(request, now))
    }

    fn raise_fence<'a>(
        &'a self,
        request: &'a RaiseFenceRequest,
        by: Moment,
    ) -> BoxFuture<'a, StoreResult<Raised>> {
        self.step(by, |table, now| table.raise_fence(request, now))
    }

    fn heal<'a>(
        &'a self,
        request: &'a HealRequest,
        by: Moment,
    ) -> BoxFuture<'a, StoreResult<Healed>> {
        self.step(by, |table, now| table.heal(request, now))
    }

    fn inspect<'a>(
        &'a self,
        request: &'a InspectRequest,
        by: Moment,
    ) -> BoxFuture<'a, StoreResult<Inspection>> {
        self.step(by, |table, now| table.inspect(request, now))
    }

    fn list<'a>(
        &'a self,
        request: &'a ListRequest,
        by: Moment,
    ) -> BoxFuture<'a, StoreResult<Page>> {
        self.step(by, |table, now| table.list(request, now))
    }

    fn force_release<'a>(
        &'a self,
        request: &'a ForceReleaseRequest,
        by: Moment,
    ) -> BoxFuture<'a, StoreResult<Forced>> {
        self.step(by, |table, now| table.force_release(request, now))
    }

    fn revoke<'a>(
        &'a self,
        request: &'a RevokeRequest,
        by: Moment,
    ) -> BoxFuture<'a, StoreResult<Revoked>> {
        self.step(by, |table, now| table.revoke(request, now))
    }

    fn if_held<'a>(
        &'a self,
        request: &'a ConditionalRequest,
        by: Moment,
    ) -> BoxFuture<'a, StoreResult<Conditional>> {
        self.step(by, |table, now| request.apply_to(table, now))
    }

    fn details<'a>(
        &'a self,
        request: &'a InspectRequest,
        by: Moment,
    ) -> BoxFuture<'a, StoreResult<Details>> {
        self.step(by, |table, now| table.details(request, now))
    }

    fn if_shared<'a>(
        &'a self,
        request: &'a ShareRequest,
        by: Moment,
    ) -> BoxFuture<'a, StoreResult<Conditional>> {
        self.step(by, |table, now| request.apply_to(table, now))
    }

    fn diagnose<'a>(&'a self, _: &'a DiagnoseRequest, _: Moment) -> BoxFuture<'a, Diagnosis> {
        Box::pin(async { Diagnosis::new(Vec::new(), "within this process only") })
    }

    fn listen(
        &self,
        sink: Arc<dyn WakeupSink>,
        by: Moment,
    ) -> BoxFuture<'_, Result<Subscription, StoreError>> {
        Box::pin(async move {
            self.check_asked(by)?;
            let listener = rt::fresh_listener();
            let subscriber = Subscriber { inner: Arc::clone(&self.inner), listener };
            self.inner.subscribers().insert(listener, sink);
            Ok(Subscription::new(listener, subscriber))
        })
    }

    fn close(&self) -> BoxFuture<'_, ()> {
        self.closed.store(true, Ordering::Release);
        Box::pin(async {})
    }
}

/// Ends a subscription on drop.
struct Subscriber {
    inner: Arc<Inner>,
    listener: ListenerId,
}

impl Drop for Subscriber {
    fn drop(&mut self) {
        self.inner.subscribers().remove(&self.listener);
        self.inner.table().set_gone(self.listener);
    }
}
