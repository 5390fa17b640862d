//! State shared by all parts of a client: the store, clock, clock offset, settings and keeper.

use std::{
    fmt,
    future::Future,
    panic::{self, AssertUnwindSafe},
    sync::{
        Arc, Mutex, OnceLock, Weak,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use fencelock_core::{
    Binding, ClockStep, Drift, LossReason, Mode, Moment, Names, NotHeld, ProcessId, RenewRequest,
    RenewalSchedule, Renewed, Retain, RetryStrategy, StoreOffset, StoreTime, Ttl, min_validity,
};
use fencelock_store::{
    Capabilities, Clock, Failovers, Reply, RoundTrip, Store, StoreError, StoreResult,
    rt::{self, IgnorePoison},
};

use super::{
    caller_timeouts::CallerTimeouts,
    contested::Contested,
    grant_time::GrantTime,
    keeper::Keeper,
    owners::Owners,
    reused::ReusedValues,
    stalls::{Host, Monitored, StallMonitor},
    subscriptions::Subscriptions,
    window::Windows,
};
use crate::{
    lease::LeaseCell,
    sys,
    telemetry::Meter,
    types::{
        BestContact, Contact, Error, ErrorKind, MAX_STRETCH, RequestTimeouts, StoreHistory,
        TimeoutSettings, Wait, metadata,
    },
};

/// The settings of a client.
#[derive(Clone, Debug)]
pub(crate) struct Settings {
    pub(crate) drift: Drift,
    pub(crate) request_timeout: Duration,
    /// The extra time for requests until the store is reached, to discover its primary.
    pub(crate) discovery: Duration,
    pub(crate) connect_timeout: Duration,
    /// Whether a first connection to a healthy store can outlast one request.
    pub(crate) needs_warm_up: bool,
    /// Zero disables the warning.
    pub(crate) warn_after: Duration,
    pub(crate) retain: Retain,
    pub(crate) label: Option<String>,
    /// The default polling strategy for stores without a queue.
    pub(crate) retry: RetryStrategy,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            drift: Drift::DEFAULT,
            request_timeout: Duration::from_secs(1),
            connect_timeout: Duration::from_secs(2),
            discovery: Duration::ZERO,
            needs_warm_up: false,
            warn_after: Wait::WARN_AFTER,
            retain: Retain::DEFAULT,
            label: None,
            retry: RetryStrategy::default(),
        }
    }
}

pub(crate) struct Context {
    pub(crate) store: Arc<dyn Store>,
    pub(crate) clock: Clock,
    pub(crate) failovers: Option<Arc<Failovers>>,
    pub(crate) settings: Settings,
    pub(crate) keeper: Keeper,
    pub(crate) stalls: StallMonitor,
    pub(super) windows: Windows,
    pub(crate) subscriptions: Subscriptions,
    pub(crate) round_trip: RoundTrip,
    pub(crate) grant_time: GrantTime,
    /// The names of a quorum that were contended at their last grant.
    pub(crate) contested: Contested<()>,
    /// Until when barging waiters request hand-offs, by name.
    pub(crate) hand_offs_until: Contested<Moment>,
    /// Until when a long wait is not reported again, by name.
    pub(super) silent_until: Contested<Moment>,
    pub(crate) caller_timeouts: CallerTimeouts,
    pub(crate) owners: Owners,
    /// The store's address for messages, without its password.
    pub(crate) display: Arc<str>,
    /// Records metrics that belong to no lock class.
    pub(crate) meter: Meter,
    /// Identifies the store in nesting checks and composite locks. It may contain a secret.
    pub(crate) identity: Arc<str>,
    /// The lines of metadata that describe this process.
    pub(crate) own_metadata: String,
    pub(crate) process: u32,
    /// The identity used for process binding. It is read lazily and cached, because reading `/proc`
    /// costs more than a lock.
    this_process: OnceLock<Option<ProcessId>>,
    offset: Mutex<StoreOffset>,
    /// When the request that revealed the last forward clock step was sent, in nanoseconds.
    /// `stepped` is the total of all steps, in microseconds.
    step_seen: AtomicU64,
    stepped: AtomicU64,
    capabilities: Capabilities,
    pub(crate) contact: BestContact,
    /// Whether a warm-up has connected the client, and no request has ended since.
    is_just_warmed_up: AtomicBool,
    /// When a request last failed as [pending](StoreError::pending), in nanoseconds.
    last_pending: AtomicU64,
    closed: AtomicBool,
    pub(crate) reused: ReusedValues,
}

/// The result of a request, and when it was sent.
pub(crate) struct Response<A> {
    pub(crate) sent: Moment,
    pub(crate) received: Moment,
    pub(crate) result: Result<Reply<A>, StoreError>,
}

impl Context {
    pub(crate) fn new(store: Arc<dyn Store>, settings: Settings, identity: Option<&str>) -> Self {
        let display = store.to_string();
        let identity = match identity {
            Some(identity) => identity.to_owned(),
            // Memory stores all have the same display name, so use the pointer.
            None => format!("{:p}", Arc::as_ptr(&store).cast::<()>()),
        };
        let process = rt::process_id();

        Self {
            clock: store.clock(),
            failovers: store.failovers(),
            capabilities: store.capabilities(),
            store,
            settings,
            keeper: Keeper::default(),
            stalls: StallMonitor::default(),
            windows: Windows::default(),
            subscriptions: Subscriptions::default(),
            meter: Meter::of_store(&display),
            round_trip: RoundTrip::default(),
            grant_time: GrantTime::default(),
            contested: Contested::default(),
            hand_offs_until: Contested::default(),
            silent_until: Contested::default(),
            caller_timeouts: CallerTimeouts::default(),
            owners: Owners::default(),
            display: Arc::from(display),
            identity: Arc::from(identity),
            own_metadata: metadata::own(sys::host_name().as_deref(), process),
            process,
            this_process: OnceLock::new(),
            offset: Mutex::new(StoreOffset::new()),
            step_seen: AtomicU64::new(0),
            stepped: AtomicU64::new(0),
            contact: BestContact::default(),
            is_just_warmed_up: AtomicBool::new(false),
            last_pending: AtomicU64::new(0),
            closed: AtomicBool::new(false),
            reused: ReusedValues::default(),
        }
    }

    /// Sends a request and updates the clock offset from its reply.
    pub(crate) async fn call<A>(&self, call: impl Future<Output = StoreResult<A>>) -> Response<A> {
        self.call_at(self.clock.now(), call).await
    }

    /// Works like [`Context::call`], reusing the caller's clock reading.
    pub(crate) async fn call_at<A>(
        &self,
        sent: Moment,
        call: impl Future<Output = StoreResult<A>>,
    ) -> Response<A> {
        // Validity counts from `sent`, which must precede the request.
        let result = call.await;
        let received = self.clock.now();
        if self.is_just_warmed_up.load(Ordering::Relaxed) {
            self.is_just_warmed_up.store(false, Ordering::Relaxed);
        }

        // A longer time shows a stall or a paused process rather than a slow store.
        let took = received.saturating_since(sent).min(self.settings.request_timeout * MAX_STRETCH);
        match &result {
            Ok(reply) => {
                self.contact.raise(Contact::Served);
                self.round_trip.measured(sent, took);
                // Clocks of several servers differ without any of them having stepped.
                if self.capabilities.one_clock
                    && let Some(at) = reply.at
                {
                    self.learn_offset(at, sent, received);
                }
            }
            Err(error) => self.note_failure(error, took, received),
        }

        Response { sent, received, result }
    }

    /// Records what a failed request shows about the store's speed, and whether it can be reached.
    fn note_failure(&self, error: &StoreError, took: Duration, received: Moment) {
        if error.is_pending() {
            self.last_pending.store(received.as_nanos(), Ordering::Relaxed);
        } else if took >= self.settings.request_timeout {
            self.round_trip.timed_out(took);
        }

        self.contact.raise(Contact::of_failure(error));
    }

    /// Returns when a first DNS lookup or credentials fetch was last seen running.
    pub(crate) fn last_pending(&self) -> Moment {
        Moment::from_nanos(self.last_pending.load(Ordering::Relaxed))
    }

    /// Sends a single renewal. A missing result counts as [`Renewed::Unknown`].
    pub(crate) async fn renew(&self, request: &RenewRequest, by: Moment) -> Response<Renewed> {
        let renewal = async {
            let reply = self.store.renew(std::slice::from_ref(request), by).await?;
            Ok(reply.map(|answers| answers.into_iter().next().unwrap_or(Renewed::Unknown)))
        };
        self.call(renewal).await
    }

    /// Sends a renewal for `cell`, limited by its deadline. Returns `None` if the lease has ended.
    pub(crate) async fn renew_lease(
        &self,
        cell: &LeaseCell,
        request: &RenewRequest,
    ) -> Option<Response<Renewed>> {
        let by = self.timeouts().for_lease(cell.deadline());
        let is_live = cell.renewal_sent(request.ttl, by);
        if !is_live {
            return None;
        }
        Some(self.renew(request, by).await)
    }

    fn learn_offset(&self, at: StoreTime, sent: Moment, received: Moment) {
        // An overtaken reply may show the clock before a step. It would look like a step back, and
        // the next reply like another step forward.
        if sent.as_nanos() < self.step_seen.load(Ordering::SeqCst) {
            return;
        }

        let step = self.offset.lock().ignore_poison().handle_reply(at, sent, received);
        let Some(step) = step else { return };

        self.meter.clock_stepped(step);
        match step {
            ClockStep::Forward(by) => {
                tracing::warn!(store = %self.display, ?by, "the store's clock stepped forward");
                self.shorten_leases(by, sent);
            }
            ClockStep::Back(by) => {
                tracing::warn!(store = %self.display, ?by, "the store's clock stepped back");
            }
            _ => {}
        }
    }

    /// Applies a forward step of the store's clock, which the request sent at `sent` revealed.
    fn shorten_leases(&self, by: Duration, sent: Moment) {
        // Publish the step first, so that a new lease is either listed below or catches up.
        let micros = u64::try_from(by.as_micros()).unwrap_or(u64::MAX);
        self.stepped.fetch_add(micros, Ordering::SeqCst);
        self.step_seen.fetch_max(sent.as_nanos(), Ordering::SeqCst);

        for cell in self.keeper.leases() {
            let has_ended = cell.clock_stepped(by, sent);
            if has_ended {
                self.lose(&cell, LossReason::ClockStep);
            }
        }
        self.keeper.reschedule_all();
    }

    /// Applies known clock steps to a newly registered lease, whose grant may predate them.
    pub(crate) fn catch_up(&self, cell: &Arc<LeaseCell>) {
        let seen = self.step_seen.load(Ordering::SeqCst);
        if seen == 0 {
            return;
        }

        let by = Duration::from_micros(self.stepped.load(Ordering::SeqCst));
        let end = cell.deadline();
        let has_ended = cell.clock_stepped(by, Moment::from_nanos(seen));
        if has_ended {
            self.lose(cell, LossReason::ClockStep);
        } else if cell.deadline() < end {
            self.keeper.reschedule(cell);
        }
    }

    /// Converts `by` to the store time after which a request must be refused. Returns `None` while
    /// the offset is unknown.
    pub(crate) fn store_deadline(&self, by: Moment) -> Option<StoreTime> {
        let offset = self.offset.lock().ignore_poison();
        // The offset may be wrong by up to the step threshold.
        offset.latest_at(by.saturating_add(StoreOffset::STEP))
    }

    /// Returns the time limits of requests that start now.
    pub(crate) fn timeouts(&self) -> RequestTimeouts {
        self.timeouts_at(self.clock.now())
    }

    /// Works like [`Context::timeouts`], reusing the caller's clock reading.
    pub(crate) fn timeouts_at(&self, now: Moment) -> RequestTimeouts {
        let settings = TimeoutSettings {
            request_timeout: self.settings.request_timeout,
            connect_timeout: self.settings.connect_timeout,
            discovery: self.settings.discovery,
            acknowledgement: self.capabilities.acknowledgement,
        };
        let store = StoreHistory {
            contact: self.contact.get(),
            last_pending: self.last_pending(),
            round_trip: &self.round_trip,
            shortest_grant: self.grant_time.shortest(),
        };
        RequestTimeouts::new(now, settings, store)
    }

    pub(crate) fn schedule(&self) -> RenewalSchedule {
        RenewalSchedule::new(self.settings.request_timeout)
    }

    /// Returns `true` if the client has ever reached a server that can grant locks, or soon will.
    pub(crate) fn was_reached(&self) -> bool {
        self.contact.get() >= Contact::Reached
    }

    /// Records that a warm-up has connected. That does not show how long a grant takes.
    pub(crate) fn note_warmed_up(&self) {
        self.is_just_warmed_up.store(true, Ordering::Relaxed);
    }

    /// Returns `true` if a request for `names` would be the first on its connection, although the
    /// client has had a reply before.
    pub(crate) fn starts_afresh(&self, names: &Names) -> bool {
        self.is_just_warmed_up.load(Ordering::Relaxed) || self.store.must_reconnect(names.first())
    }

    /// Returns the default binding, which is this process.
    pub(crate) fn own_binding(&self) -> Binding {
        match self.this_process.get_or_init(sys::this_process) {
            Some(process) => Binding::Processes(vec![*process]),
            None => Binding::Unbound,
        }
    }

    /// Marks the client as closed. Returns `false` if it already was.
    pub(crate) fn close(&self) -> bool {
        let was_closed = self.closed.swap(true, Ordering::AcqRel);
        !was_closed
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.closed.load(Ordering::Acquire)
    }

    pub(crate) fn is_forked(&self) -> bool {
        self.process != rt::process_id()
    }

    /// Fails if the client is closed or forked. Every operation starts with this, so it also calls
    /// [`Context::follow_runtime`].
    pub(crate) fn check_open(&self) -> Result<(), Error> {
        if self.is_forked() {
            let what =
                "the client belongs to the parent of this forked process; create a new client";
            return Err(self.closed_error(what));
        }
        if self.is_closed() {
            return Err(self.closed_error("the client was closed; create a new client"));
        }

        self.follow_runtime();
        Ok(())
    }

    fn closed_error(&self, what: &str) -> Error {
        Error::new(ErrorKind::Closed, what).with_store(&self.display)
    }

    /// Fails if a call that must wait for `names` has no runtime to wait on. A manual clock needs
    /// none.
    pub(crate) fn check_can_wait(&self, names: &Names) -> Result<(), Error> {
        if matches!(self.clock, Clock::Manual(_)) || rt::has_timers() {
            return Ok(());
        }

        let error = if rt::runtime_id().is_some() {
            Error::config("cannot wait on a tokio runtime without timers")
                .with_hint("build the runtime with `enable_all`")
        } else {
            Error::config("cannot wait outside a tokio runtime")
                .with_hint("call this inside a runtime, or use `fencelock::blocking`")
        };
        Err(error.with_lock(names, &self.display))
    }

    /// Returns the clock if a test may pause it.
    pub(super) fn tokio_clock(&self) -> Option<&rt::TokioClock> {
        match &self.clock {
            Clock::Tokio(clock) => Some(clock),
            _ => None,
        }
    }

    /// Makes such a clock and the keeper follow the caller's runtime.
    pub(crate) fn follow_runtime(&self) {
        if let Some(clock) = self.tokio_clock()
            && !self.is_forked()
        {
            clock.follow_current_runtime();
            self.keeper.ensure_task(clock);
        }
    }

    /// Chooses the error that ends a retry loop. A request that `end` cut off reveals nothing, so
    /// the previous failure supplies the cause.
    pub(crate) fn last_cause(
        &self,
        last: StoreError,
        previous: Option<StoreError>,
        end: Moment,
    ) -> StoreError {
        match previous {
            Some(previous) if last.is_transient() && self.clock.now() >= end => {
                previous.with_outcome(last.outcome())
            }
            _ => last,
        }
    }

    pub(crate) fn store_error(&self, error: StoreError) -> Error {
        Error::from_store(error).with_store(&self.display)
    }

    /// Ends validity, queues the release of any remaining lease, and reports the loss. The
    /// release waits until scoped work has ended.
    pub(crate) fn lose(&self, cell: &Arc<LeaseCell>, reason: LossReason) {
        let was_live = cell.lose(reason);
        if !was_live {
            return;
        }

        // An expiry may have a more specific reason.
        let reason = cell.loss();
        if needs_release(cell, reason) {
            self.keeper.release_lost(cell);
        }
        self.keeper.remove(cell);
        self.report_loss(cell, reason);

        // Advance the local queue, although the guard may live on. This runs user wakers, which may
        // panic.
        let turn = AssertUnwindSafe(cell.end_turn());
        let _panicked = panic::catch_unwind(|| drop(turn));
    }

    /// Logs and counts a loss that the store's reply to a release is the first to show.
    pub(crate) fn report_late_loss(&self, cell: &LeaseCell, reason: LossReason) {
        // The lease of a latch or barrier protects no work.
        if cell.info.mode.kind().is_held() {
            self.report_loss(cell, reason);
        }
    }

    /// Logs and counts a loss. Call this once per lease.
    pub(crate) fn report_loss(&self, cell: &LeaseCell, reason: LossReason) {
        cell.local.meter.get().lost(reason);
        // The program asked for this, and `close` reports the locks that it cannot release.
        if reason == LossReason::Closed {
            return;
        }

        // A subscriber is the user's code: its panic must not stop the renewal of other leases.
        let report = AssertUnwindSafe(|| {
            tracing::warn!(
                lock = %cell.info.names,
                store = %self.display,
                fencing = cell.fencing_token().map(u64::from),
                held = ?cell.age(),
                cause = cell.renewal_error().map(tracing::field::display),
                %reason,
                "a lock was lost"
            );
        });
        let _panicked = panic::catch_unwind(report);
    }
}

impl Host for Context {
    fn clock(&self) -> &Clock {
        &self.clock
    }

    fn is_closed(&self) -> bool {
        Self::is_closed(self)
    }

    fn monitor(&self, gate: Weak<dyn Monitored>) {
        let is_first = self.stalls.add(gate);
        if is_first {
            self.keeper.schedule_stall_check(self.clock.now());
        }
    }
}

/// Returns `true` if the store may still have some of a lost lease, and should give it up.
fn needs_release(cell: &LeaseCell, reason: LossReason) -> bool {
    // A latch step is never undone, because waiters may have proceeded.
    if matches!(cell.info.mode, Mode::CountDown { .. }) {
        return false;
    }

    // A single name that the store reports as gone needs no release. Part of a set may still be held.
    let is_gone = matches!(
        reason,
        LossReason::Disappeared
            | LossReason::ExpiredAtStore
            | LossReason::Released
            | LossReason::Taken
            | LossReason::Foreign
    );
    !is_gone || cell.info.names.len() > 1
}

/// Converts the store's reason into the holder's.
pub(crate) fn loss_reason(why: &NotHeld) -> LossReason {
    match why {
        NotHeld::Taken => LossReason::Taken,
        NotHeld::Foreign(_) => LossReason::Foreign,
        NotHeld::Expired => LossReason::ExpiredAtStore,
        NotHeld::Released => LossReason::Released,
        _ => LossReason::Disappeared,
    }
}

impl fmt::Debug for Context {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Context")
            .field("store", &self.display)
            .field("settings", &self.settings)
            .field("keeper", &self.keeper)
            .field("subscriptions", &self.subscriptions)
            .field("closed", &self.is_closed())
            .finish_non_exhaustive()
    }
}

/// Checks a ttl against its own limits and the drift.
pub(crate) fn checked_ttl(context: &Context, span: Duration) -> Result<Ttl, Error> {
    let ttl = Ttl::new(span).map_err(|error| Error::config(error.to_string()))?;

    let validity = context.settings.drift.validity(ttl.as_duration());
    if validity <= min_validity(ttl) {
        let what = format!(
            "a ttl of {ttl} is valid for only {validity:?} after allowing for clock drift; use a \
             longer ttl or a smaller drift"
        );
        return Err(Error::config(what));
    }
    Ok(ttl)
}
