//! The state of one waiting call: its deadline, callbacks and last observed result.

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use fencelock_core::{Busy, Mode, Moment, Queued};

use super::{instrument::AcquireTrace, options::LockOptions, plan::Plan};
use crate::{
    engine::{Context, Failures, LongWait},
    lease::{Mailbox, Subscriber},
    types::{BusyView, Error, ErrorKind, HolderView, Position, rounded},
};

/// Rejected grants this far apart count as separate incidents.
const INCIDENT_GAP: Duration = Duration::from_secs(30);

/// A sleeping waiter repeats its request this long before its limit, so that it does not report a
/// store that has since failed as a busy lock.
pub(super) const LAST_CHECK: Duration = Duration::from_millis(250);

/// An error states the age of its information about the holder if it is older than this.
const STALE_AFTER: Duration = Duration::from_secs(1);

const MISSED_TURNS: &str = "this waiter missed several turns because grants were late or \
    unacknowledged, so use a longer ttl or check the store's latency";

/// The tasks of this client that wait behind a call, and learn what it sees.
pub(super) trait Followers: Send + Sync {
    /// Reports a busy reply. `checker` makes the call ask the store again.
    fn saw(&self, view: &BusyView, at: Moment, checker: &Weak<Mailbox>);

    /// Returns the last busy reply to any of the tasks and its time, unless a request has failed since.
    fn last_reply(&self) -> Option<(BusyView, Moment)>;

    /// Reports the current outage, if there is one.
    fn failed(&self, error: Option<&Error>);

    /// Lets one more task wait at the store, because the lock did not refuse this call.
    fn add_slot(&self);

    /// Reports a resized semaphore. Later calls get a new queue, so that they do not adopt the limit.
    fn resized(&self);

    /// Returns how many more fencing tokens to reserve, or `None` if the lease cannot be passed on.
    fn tokens_wanted(&self) -> Option<u32>;
}

pub(crate) struct WaitState<'a> {
    pub(super) context: &'a Arc<Context>,
    pub(super) options: &'a LockOptions,
    pub(super) plan: &'a Plan,
    pub(super) trace: &'a mut AcquireTrace,
    pub(super) start: Moment,
    pub(super) end: Moment,
    /// Whether the caller asked for one attempt, rather than for a wait.
    is_try: bool,
    /// The last known holder, and when the store reported it.
    seen: Option<(BusyView, Moment)>,
    /// Whether the store has replied to this caller that the lock is busy.
    pub(super) was_refused: bool,
    /// Whether it has said so to this caller or one ahead of it, and so accepted their limit.
    pub(super) has_waited: bool,
    /// See [`WaitingCall::has_turn`](crate::engine::WaitingCall::has_turn).
    pub(super) has_turn: Option<&'a mut bool>,
    /// A re-entrant call has two local queues, and others have at most one.
    followers: [Option<Arc<dyn Followers>>; 2],
    /// The mailbox that makes this waiter repeat its request.
    mailbox: Weak<Mailbox>,
    /// The deadline of a single attempt, once it has begun.
    attempt_end: Option<Moment>,
    delay: Delay,
    long_wait: LongWait,
    /// Whether the caller waited in a queue, which shows that the lock is busy.
    pub(super) was_queued: bool,
    /// Whether the last request failed and `on_store_error` was called.
    reported_error: bool,
    /// The last failure since the store's last normal reply, ignoring requests that were cut off.
    pub(super) last_error: Option<Error>,
    /// All failures since that reply.
    pub(super) failures: Failures,
    /// The times of the first and latest rejected grant in the current incident.
    rejected: Option<(Moment, Moment)>,
    /// The attempts that were too late or unacknowledged. Each can cost the queue position.
    missed_turns: u32,
    /// The number of requests that a queue entry has sent during this wait.
    pub(super) requests: u32,
}

/// Makes sure that a call has one real attempt, even if it reaches the store or resumes late.
#[derive(Default)]
struct Delay {
    /// How late the caller was for the last request.
    late: Option<Duration>,
    /// When the caller last resumed after a delay.
    resumed: Moment,
    /// The deadline of one further attempt, which may be after the wait limit.
    extension: Option<Moment>,
    /// Whether the caller has had a real attempt or an extension.
    has_tried: bool,
}

impl<'a> WaitState<'a> {
    pub(crate) fn new(
        context: &'a Arc<Context>,
        options: &'a LockOptions,
        plan: &'a Plan,
        trace: &'a mut AcquireTrace,
    ) -> Self {
        let start = context.clock.now();
        let limit = options.wait_limit();
        let left = limit.map(|limit| limit.saturating_sub(options.waited));
        let end = left.map_or(Moment::NEVER, |left| start.saturating_add(left));
        // A wait that is too short for a reply gets a real attempt, which may have to connect.
        let is_brief = left.is_some_and(|left| !left.is_zero() && left < context.fair_try());
        let extension = is_brief.then(|| match context.round_trip.shortest() {
            Some(_) => start.saturating_add(context.fair_try()),
            None => context.call_limit_from(start, Moment::NEVER),
        });
        let long_wait = match plan.mode().kind().is_held() && !options.is_standby {
            true => LongWait::new(context, start.saturating_sub(options.waited)),
            false => LongWait::EXEMPT,
        };
        Self {
            long_wait,
            context,
            options,
            plan,
            trace,
            start,
            end,
            is_try: limit == Some(Duration::ZERO),
            seen: None,
            was_refused: false,
            has_waited: false,
            has_turn: None,
            followers: [None, None],
            mailbox: Weak::new(),
            attempt_end: None,
            delay: Delay { extension, ..Delay::default() },
            was_queued: false,
            reported_error: false,
            last_error: None,
            failures: Failures::default(),
            rejected: None,
            missed_turns: 0,
            requests: 0,
        }
    }

    /// Creates the state of `try_lock`, which ignores the wait limit.
    pub(super) fn single_attempt(
        context: &'a Arc<Context>,
        options: &'a LockOptions,
        plan: &'a Plan,
        trace: &'a mut AcquireTrace,
    ) -> Self {
        let wait = Self::new(context, options, plan, trace);
        Self { end: wait.start, is_try: true, delay: Delay::default(), ..wait }
    }

    /// Prepares to wait again until `end`, after the call has left every queue.
    pub(super) fn restart(&mut self, end: Moment) {
        (self.end, self.followers, self.was_refused) = (end, [None, None], false);
    }

    pub(super) fn set_has_turn(&mut self, has_turn: bool) {
        if let Some(flag) = &mut self.has_turn {
            **flag = has_turn;
        }
    }

    /// Reports later replies and errors to `followers`.
    pub(super) fn share_with(&mut self, followers: Arc<impl Followers + 'static>) {
        self.followers[usize::from(self.followers[0].is_some())] = Some(followers);
    }

    /// Lets those tasks ask for a fresh reply through `mailbox`.
    pub(super) fn listen_at(&mut self, mailbox: &Arc<Mailbox>) {
        self.mailbox = Arc::downgrade(mailbox);
    }

    pub(super) fn followers(&self) -> impl Iterator<Item = &dyn Followers> {
        // In a forked child, a thread of the parent may have held their mutex.
        self.followers.iter().flatten().filter(|_| !self.context.is_forked()).map(Arc::as_ref)
    }

    pub(super) fn tokens_wanted(&self) -> Option<u32> {
        self.followers().find_map(Followers::tokens_wanted)
    }

    pub(super) fn queue_locally(&mut self) {
        self.trace.contended();
        self.was_queued = true;
    }

    pub(super) fn is_over(&self) -> bool {
        self.end != Moment::NEVER && self.context.clock.now() >= self.end
    }

    /// Fails if the wait has time left, but no runtime to wait on.
    pub(super) fn check_can_wait(&self) -> Result<(), Error> {
        if self.is_over() { Ok(()) } else { self.context.check_can_wait(self.plan.names()) }
    }

    /// Returns `true` for a wait limit of zero, which allows one attempt.
    pub(super) fn is_single_attempt(&self) -> bool {
        self.end == self.start
    }

    /// Returns `true` if the store serves this call in its order of arrival.
    pub(super) fn is_ordered(&self) -> bool {
        let is_queued = !self.is_single_attempt() && self.options.retry.is_none();
        is_queued && !self.plan.is_barging() && self.context.store.capabilities().queue
    }

    /// Returns a function that tells how long a request may wait to be sent.
    pub(super) fn admission_limit(&self) -> impl Fn() -> Moment {
        let single =
            self.is_single_attempt().then(|| self.context.call_limit(self.request_limit()));
        move || single.unwrap_or_else(|| self.limit())
    }

    /// Starts the timeout of a single attempt, which covers its resends, and returns the
    /// [`request_limit`](Self::request_limit).
    pub(super) fn begin_attempt(&mut self) -> Moment {
        self.attempt_end = self.is_single_attempt().then(|| self.context.call_limit(Moment::NEVER));
        self.request_limit()
    }

    /// Returns the latest deadline for a request. A single attempt gets the whole request timeout.
    pub(super) fn request_limit(&self) -> Moment {
        if self.is_single_attempt() {
            self.attempt_end.unwrap_or(Moment::NEVER).min(self.cutoff())
        } else {
            self.limit()
        }
    }

    /// Returns the deadline of a request that is sent at `now`.
    pub(super) fn begin_request(&mut self, now: Moment) -> Moment {
        if self.is_single_attempt() {
            return self.context.call_limit_from(now, self.request_limit());
        }
        // After a backlog, each call gets its turn just before its limit. If that cut off its
        // request, each grant would be wasted, and no call would ever succeed again.
        let allowance = match self.delay.has_tried {
            false => Some(self.context.fair_try()),
            true if now < self.end && self.last_error.is_none() => {
                Some(self.context.expected_reply())
            }
            true => None,
        };
        self.delay.extension = self.delay.extension.max(allowance.map(|it| now.saturating_add(it)));
        self.context.patient_limit(now, self.limit())
    }

    /// Records the end of a request whose deadline was `by`.
    pub(super) fn request_ended(&mut self, by: Moment, has_failed: bool) {
        (self.delay.late, self.delay.extension) = (None, None);
        if has_failed {
            self.note_delay(by);
        }
        self.delay.has_tried = true;
    }

    /// Checks whether the caller was too late for a timer set to `due`. If so, the time does not
    /// count against the store, and a caller that has had no real attempt gets one.
    pub(super) fn note_delay(&mut self, due: Moment) {
        let Some(late) = self.context.overdue(due) else { return };
        (self.delay.late, self.delay.resumed) = (Some(late), self.context.clock.now());
        if !std::mem::replace(&mut self.delay.has_tried, true) {
            self.delay.extension = Some(self.context.call_limit(Moment::NEVER));
        }
    }

    /// Ends a single attempt, and returns `true` if the caller is owed another.
    pub(super) fn end_attempt(&mut self) -> bool {
        self.attempt_end = None;
        self.delay.extension.is_some()
    }

    /// Names the caller's delay as the cause of a timeout, if it was.
    pub(super) fn explain(&self, error: Error) -> Error {
        match self.delay.late {
            Some(late) if is_outage(&error) => error.blocked(late),
            _ => error,
        }
    }

    /// Returns when to make the last check, or `NEVER` if the request at `previous` is recent enough.
    pub(super) fn last_check(&self, previous: Moment) -> Moment {
        let unchecked = self.end.saturating_since(previous.max(self.start));
        if self.end == Moment::NEVER || unchecked <= LAST_CHECK * 2 {
            return Moment::NEVER;
        }
        self.end.saturating_sub(LAST_CHECK)
    }

    /// Returns when a sleeping waiter must ask again: for its last check, or to report its wait.
    pub(super) fn next_check(&self, previous: Moment) -> Moment {
        let report = Some(self.long_wait.due()).filter(|due| previous < *due);
        let checked = self.seen.as_ref().map_or(previous, |(_, at)| previous.max(*at));
        self.last_check(checked).min(report.unwrap_or(Moment::NEVER))
    }

    /// Returns when the wait gives up on a failing store.
    pub(super) fn limit(&self) -> Moment {
        let context = self.context;
        let is_patient = self.options.wait.is_some() && context.was_answered();
        let limit = if is_patient || context.was_reached() {
            self.end
        } else {
            // The first DNS lookup and Sentinel discovery have their own limits.
            let since = self.start.max(context.last_pending()).max(self.delay.resumed);
            let discovery = context.was_answered().then_some(context.settings.discovery);
            self.give_up(since.saturating_add(discovery.unwrap_or_default()))
        };
        self.delay.extension.map_or(limit, |extension| limit.max(extension.min(self.cutoff())))
    }

    /// Returns when the call must return, whatever it is doing.
    pub(super) fn cutoff(&self) -> Moment {
        let is_connected = self.context.round_trip.shortest().is_some();
        match is_connected && !self.is_try && self.delay.resumed <= self.end {
            true => self.end.saturating_add(self.context.fair_try()),
            false => Moment::NEVER,
        }
    }

    /// Subscribes on this runtime. Returns `None` if that fails or the wait ends first.
    pub(super) async fn subscribe(&self) -> Option<Arc<Subscriber>> {
        let context = self.context;
        let end = if self.is_single_attempt() { Moment::NEVER } else { self.end };
        let by = context.patient_limit(context.clock.now(), end);
        context.clock.timeout_at(by, context.subscriptions.open(context)).await.flatten()
    }

    /// Takes a recent reply to another task in place of a last check that is due. In a long queue,
    /// each waiter would otherwise be busy with its check just as its turn comes.
    pub(super) fn share_last_check(&mut self, previous: Moment) {
        if self.last_check(previous) <= self.context.clock.now() {
            let shared = self.followers().find_map(Followers::last_reply);
            self.seen = shared.into_iter().chain(self.seen.take()).max_by_key(|(_, at)| *at);
        }
    }

    fn give_up(&self, since: Moment) -> Moment {
        since.saturating_add(self.context.settings.connect_timeout).min(self.end)
    }

    pub(super) fn busy(&mut self, busy: &Busy) {
        self.refused(busy, None);
    }

    pub(super) fn queued(&mut self, queued: &Queued) {
        let position = Position { place: queued.position, waiting: queued.busy.holder.waiting };
        self.refused(&queued.busy, Some(position));
    }

    fn refused(&mut self, busy: &Busy, position: Option<Position>) {
        let (view, now) = (BusyView { position, ..BusyView::of(busy) }, self.context.clock.now());
        (self.was_refused, self.has_waited, self.failures) = (true, true, Failures::default());
        // The release of a set does not tell whether it ended a reservation. A set that finds one
        // instead of a holder has seen the turn of an earlier set, which serves as well.
        self.set_has_turn(self.plan.names().len() > 1 && busy.holder.reserved);
        self.followers().for_each(|followers| followers.saw(&view, now, &self.mailbox));
        // The holder's own tasks may be waiting behind this one.
        if let Some(owner) = busy.holder.sharing.as_ref().and_then(|it| it.owner.as_ref())
            && !matches!(self.plan.mode(), Mode::Owned(own) if own == owner)
        {
            self.context.owners.wake(&busy.name, owner);
        }
        self.long_wait.check(self.context, self.plan.names(), || situation(self.plan, &view));
        self.see(view, now);
    }

    /// Records the holder that the store reported at `at`.
    pub(super) fn see(&mut self, view: BusyView, at: Moment) {
        self.trace.contended();
        self.last_error = None;
        if std::mem::take(&mut self.reported_error)
            && let Some(on_store_error) = &self.options.on_store_error
        {
            on_store_error(None);
        }
        let same = self.seen.as_ref().is_some_and(|(last, _)| is_same_holder(last, &view));
        if !same && let Some(on_busy) = &self.options.on_busy {
            on_busy(&view);
        }
        self.seen = Some((view, at));
    }

    /// Handles a transient error, returning `Ok` if it is worth retrying.
    pub(super) fn failed(&mut self, error: Error, tried_at: Moment) -> Result<Error, Error> {
        let (now, error) = (self.context.clock.now(), self.explain(error));
        if now >= self.limit() && is_outage(&error) {
            // A request cut off by the limit says little about the store, and any grant is
            // released. Report the earlier failure or busy state instead.
            let took = now.saturating_since(tried_at);
            if took < self.context.settings.request_timeout
                && let Some(earlier) = self.last_error.take()
            {
                return Err(earlier);
            }
            let was_brief =
                took < self.context.fair_try() || tried_at >= self.last_check(self.start);
            if now >= self.end && was_brief && (self.seen.is_some() || self.was_queued) {
                return Err(self.expired());
            }
            // If every wait is shorter than the request timeout, no other failure is ever seen.
            self.followers().for_each(|followers| followers.failed(Some(&error)));
            return Err(error);
        }
        if is_rejected_grant(&error) {
            let incident =
                self.rejected.filter(|(_, last)| now.saturating_since(*last) < INCIDENT_GAP);
            self.rejected = Some((incident.map_or(now, |(first, _)| first), now));
        }
        if matches!(error.kind(), ErrorKind::TooLate | ErrorKind::NotAcknowledged) {
            self.missed_turns = self.missed_turns.saturating_add(1);
        }
        // A missed turn is not an outage.
        self.last_error = (error.kind() != ErrorKind::TooLate).then(|| error.clone());
        self.followers().for_each(|followers| followers.failed(self.last_error.as_ref()));
        if now >= self.retry_limit(&error) {
            return Err(error);
        }
        self.long_wait.check(self.context, self.plan.names(), || error.to_string());
        if let Some(on_store_error) = &self.options.on_store_error {
            self.reported_error = true;
            on_store_error(Some(&error));
        }
        Ok(error)
    }

    /// Returns when to stop retrying after `error`.
    pub(super) fn retry_limit(&self, error: &Error) -> Moment {
        match self.rejected {
            Some((first, _)) if self.options.wait.is_none() && is_rejected_grant(error) => {
                self.give_up(first).min(self.limit())
            }
            _ => self.limit(),
        }
    }

    /// Builds the error for the end of the wait: the current outage, or else `WaitExpired`.
    pub(super) fn expired(&mut self) -> Error {
        if let Some(error) = self.last_error.take() {
            return error;
        }
        let error = self.still_busy();
        if self.missed_turns > 1 { error.with_hint(MISSED_TURNS) } else { error }
    }

    /// Builds a `WaitExpired` error that names the last holder seen.
    fn still_busy(&mut self) -> Error {
        let (context, plan) = (self.context, self.plan);
        let waited = context.clock.now().saturating_since(self.start);
        let waited = rounded(waited.saturating_add(self.options.waited));
        let Some((BusyView { name, holder, .. }, at)) = self.seen.take() else {
            let why =
                if self.was_queued { ": earlier tasks of this client were waiting" } else { "" };
            let what = format!("not granted within {waited}{why}");
            return Error::new(ErrorKind::WaitExpired, what)
                .with_lock(plan.names(), &context.display);
        };
        let which = if plan.names().len() > 1 { format!("`{name}` is ") } else { String::new() };
        // The store's view prevails over a local lease that it may have ended.
        let is_local =
            holder.sharing.is_none() && holder.pid.is_none_or(|pid| pid == context.process);
        let leases = if is_local { context.keeper.leases() } else { Vec::new() };
        let own = leases
            .into_iter()
            .find(|cell| cell.is_valid() && cell.info.names.iter().any(|own| *own == name));
        let by = match own {
            Some(cell) => {
                format!("held by this process itself for {}", rounded(cell.age()))
            }
            None => holder.situation(),
        };
        let age = context.clock.now().saturating_since(at);
        let stale = (age > STALE_AFTER).then(|| format!(" (last confirmed {} ago)", rounded(age)));
        let what = format!("not granted within {waited}: {which}{by}{}", stale.unwrap_or_default());
        Error::new(ErrorKind::WaitExpired, what)
            .with_lock(plan.names(), &context.display)
            .with_holder(holder)
    }
}

fn situation(plan: &Plan, view: &BusyView) -> String {
    let situation = view.holder.situation();
    if plan.names().len() > 1 { format!("`{}` is {situation}", view.name) } else { situation }
}

fn is_outage(error: &Error) -> bool {
    error.is_unavailable() || error.is_no_quorum() || error.is_unknown()
}

/// A full store or missing replica may never recover unaided, and an unlimited wait would hide it.
fn is_rejected_grant(error: &Error) -> bool {
    matches!(error.kind(), ErrorKind::Full | ErrorKind::NotAcknowledged)
}

/// Compares holder and queue position, ignoring the remaining time.
fn is_same_holder(a: &BusyView, b: &BusyView) -> bool {
    let (x, y) = (&a.holder, &b.holder);
    let same_process = x.host == y.host && x.pid == y.pid && x.label == y.label;
    let same_hold = a.name == b.name && same_process && x.fencing_token == y.fencing_token;
    let taken = |view: &HolderView| view.sharing.as_ref().map(|s| (s.holders, s.used));
    same_hold && a.position == b.position && taken(x) == taken(y)
}
