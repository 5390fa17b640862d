//! The state of one waiting call: its deadline, callbacks and last observed result.

use std::{sync::Arc, time::Duration};

use fencelock_core::{Busy, Moment, Queued};

use super::{instrument::AcquireTrace, options::LockOptions, plan::Plan};
use crate::{
    engine::Context,
    lease::Subscriber,
    types::{BusyView, Error, ErrorKind, HolderView, Position, rounded},
};

/// Rejected grants this far apart count as separate incidents.
const INCIDENT_GAP: Duration = Duration::from_secs(30);

/// A request cut off sooner than this is no evidence of an outage.
const FAIR_TRY: Duration = Duration::from_millis(100);

/// A sleeping waiter repeats its request this long before its limit, so that it does not report a
/// store that has since failed as a busy lock.
pub(super) const LAST_CHECK: Duration = Duration::from_millis(250);

const MISSED_TURNS: &str = "this waiter missed several turns because grants were late or \
    unacknowledged, so use a longer ttl or check the store's latency";

pub(crate) struct WaitState<'a> {
    pub(super) context: &'a Arc<Context>,
    pub(super) options: &'a LockOptions,
    pub(super) plan: &'a Plan,
    pub(super) trace: &'a mut AcquireTrace,
    start: Moment,
    pub(super) end: Moment,
    seen: Option<BusyView>,
    /// Whether the caller waited in a queue, which shows that the lock is busy.
    pub(super) was_queued: bool,
    /// Whether the last request failed and `on_trouble` was called.
    reported_error: bool,
    /// The last failure since the store's last normal reply, ignoring requests that were cut off.
    pub(super) last_error: Option<Error>,
    /// The times of the first and latest rejected grant in the current incident.
    rejected: Option<(Moment, Moment)>,
    /// The attempts that were too late or unacknowledged. Each can cost the queue position.
    missed_turns: u32,
    /// The number of requests that a queue entry has sent during this wait.
    pub(super) requests: u32,
}

impl<'a> WaitState<'a> {
    pub(crate) fn new(
        context: &'a Arc<Context>,
        options: &'a LockOptions,
        plan: &'a Plan,
        trace: &'a mut AcquireTrace,
    ) -> Self {
        let start = context.clock.now();
        let limit = options.wait.unwrap_or_default().limit();
        let end = limit.map_or(Moment::NEVER, |wait| start.saturating_add(wait));
        Self {
            context,
            options,
            plan,
            trace,
            start,
            end,
            seen: None,
            was_queued: false,
            reported_error: false,
            last_error: None,
            rejected: None,
            missed_turns: 0,
            requests: 0,
        }
    }

    pub(super) fn queue_locally(&mut self) {
        self.trace.contended();
        self.was_queued = true;
    }

    pub(super) fn is_over(&self) -> bool {
        self.end != Moment::NEVER && self.context.clock.now() >= self.end
    }

    /// Returns `true` for a wait limit of zero, which allows one attempt.
    pub(super) fn is_single_attempt(&self) -> bool {
        self.end == self.start
    }

    /// Returns the deadline for a call that starts at `now` and should end by `limit`. A single
    /// attempt gets the whole request timeout.
    pub(super) fn call_limit(&self, now: Moment, limit: Moment) -> Moment {
        let limit = if self.is_single_attempt() { Moment::NEVER } else { limit };
        self.context.call_limit_from(now, limit)
    }

    /// Returns when to make the last check, or `NEVER` if the request at `previous` is recent enough.
    pub(super) fn last_check(&self, previous: Moment) -> Moment {
        let unchecked = self.end.saturating_since(previous.max(self.start));
        if self.end == Moment::NEVER || unchecked <= LAST_CHECK * 2 {
            return Moment::NEVER;
        }
        self.end.saturating_sub(LAST_CHECK)
    }

    /// Returns the deadline for a request.
    pub(super) fn limit(&self) -> Moment {
        let is_patient = self.options.wait.is_some() && self.context.was_answered();
        if is_patient || self.context.was_reached() {
            return self.end;
        }
        // The first DNS lookup and Sentinel discovery have their own limits.
        let mut since = self.start.max(self.context.last_pending());
        if self.context.was_answered() {
            since = since.saturating_add(self.context.settings.discovery);
        }
        self.give_up(since)
    }

    /// Subscribes on this runtime, or returns `None` on failure or timeout. The timeout is needed
    /// because a waiter with a later deadline may be opening the subscription.
    pub(super) async fn subscribe(&self) -> Option<Arc<Subscriber>> {
        let context = self.context;
        let by = self.call_limit(context.clock.now(), self.end);
        context.clock.until(by, context.subscriptions.open(context, by)).await.flatten()
    }

    fn give_up(&self, since: Moment) -> Moment {
        since.saturating_add(self.context.settings.connect_timeout).min(self.end)
    }

    pub(super) fn busy(&mut self, busy: &Busy) -> &BusyView {
        self.see(BusyView::of(busy))
    }

    pub(super) fn queued(&mut self, queued: &Queued) -> &BusyView {
        let position = Position { place: queued.position, waiting: queued.busy.holder.waiting };
        self.see(BusyView { position: Some(position), ..BusyView::of(&queued.busy) })
    }

    pub(super) fn see(&mut self, view: BusyView) -> &BusyView {
        self.trace.contended();
        self.last_error = None;
        if std::mem::take(&mut self.reported_error)
            && let Some(on_trouble) = &self.options.on_trouble
        {
            on_trouble(None);
        }
        let same = self.seen.as_ref().is_some_and(|last| is_same_holder(last, &view));
        if !same && let Some(on_busy) = &self.options.on_busy {
            on_busy(&view);
        }
        self.seen.insert(view)
    }

    /// Handles a transient error, returning `Ok` if it is worth retrying.
    pub(super) fn failed(&mut self, error: Error, tried_at: Moment) -> Result<Error, Error> {
        let now = self.context.clock.now();
        if now >= self.limit()
            && (error.is_unavailable() || error.is_no_quorum() || error.is_unknown())
        {
            // A request cut off by the limit says little about the store, and any grant is
            // released. Report the earlier failure or busy state instead.
            let took = now.saturating_since(tried_at);
            if took < self.context.settings.request_timeout
                && let Some(earlier) = self.last_error.take()
            {
                return Err(earlier);
            }
            let was_brief = took < FAIR_TRY || tried_at >= self.last_check(self.start);
            if now >= self.end && was_brief && (self.seen.is_some() || self.was_queued) {
                return Err(self.expired());
            }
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
        if now >= self.retry_limit(&error) {
            return Err(error);
        }
        if let Some(on_trouble) = &self.options.on_trouble {
            self.reported_error = true;
            on_trouble(Some(&error));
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
        let waited = rounded(context.clock.now().saturating_since(self.start));
        let Some(BusyView { name, holder, .. }) = self.seen.take() else {
            let what = format!("not granted within {waited}");
            return Error::new(ErrorKind::WaitExpired, what)
                .with_lock(plan.names(), &context.display);
        };
        let which = if plan.names().len() > 1 { format!("`{name}` is ") } else { String::new() };
        let own = context
            .keeper
            .leases()
            .into_iter()
            .filter(|_| holder.sharing.is_none())
            .find(|cell| cell.is_valid() && cell.info.names.iter().any(|own| *own == name));
        let by = match own {
            Some(cell) => {
                format!("held by this process itself for {}", rounded(cell.age()))
            }
            None => holder.situation(),
        };
        Error::new(ErrorKind::WaitExpired, format!("not granted within {waited}: {which}{by}"))
            .with_lock(plan.names(), &context.display)
            .with_holder(holder)
    }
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
