//! One acquire attempt: a single token, resent until the store gives a definite reply.
//!
//! A clean-up guard is armed before the request is first polled. Unless the attempt yields a lock
//! guard or a reply that rules out a lease, its `Drop` sends a release on the same runtime, which
//! rule 6 of the store contract orders after the request. It also passes the token to the keeper
//! for retries.
//!
//! After a lost reply, the request is resent with the *same* token to learn whether it was granted.
//! After a definite reply, the token is never reused.

mod predecessors;
mod single;

use std::{sync::Arc, time::Duration};

use fencelock_core::{
    AcquireRequest, Acquired, ChosenToken, EnqueueRequest, Fence, Grant, HandOff, Mode, Moment,
    Proof, Refusal, ReleaseRequest, Token, min_validity,
};
use fencelock_store::{Outcome, Reply, StoreError, rt};

pub(super) use self::single::{attempt, once};
use super::{
    plan::LeaseOptions, result::AttemptResult, wait_state::WaitState, withdrawal::TokenOffer,
};
use crate::{
    engine::{
        Context, InFlight, Job, REQUEST_IN_FLIGHT, Response, Traffic, WindowSlot,
        release_unconfirmed,
    },
    guard::Guard,
    lease::{Copies, Granted, LeaseCell, LeaseInfo, Mailbox, StrayCopies, Subscriber},
    types::{Error, ErrorKind, limits, metadata, sync::try_spawn},
};

/// An acquire request that releases its lease or queue entry, if any, on drop.
pub(crate) struct PendingAcquire {
    context: Arc<Context>,
    request: AcquireRequest,
    lease_options: LeaseOptions,
    subscriber: Option<Arc<Subscriber>>,
    in_flight: InFlight,
    /// Kept until the store has certainly read the request.
    slot: Option<WindowSlot>,
    /// Set if the keeper may release the token of a stalled task.
    offer: Option<TokenOffer>,
    /// Whether the token is in the store's queue.
    queued: bool,
    /// The value that the request writes, if the store compares whole values.
    value: Option<Arc<Proof>>,
    /// The token that may release `value`, if other attempts write the same value.
    latest: Option<rt::sync::OwnedMutexGuard<Token>>,
}

impl PendingAcquire {
    pub(crate) fn new(
        context: &Arc<Context>,
        request: AcquireRequest,
        lease_options: LeaseOptions,
    ) -> Self {
        Self {
            context: Arc::clone(context),
            value: context.store.capabilities().whole_values.then(|| Arc::new(request.value())),
            request,
            lease_options,
            subscriber: None,
            in_flight: InFlight::default(),
            slot: None,
            offer: None,
            queued: false,
            latest: None,
        }
    }

    /// Adds this attempt's token to a value that starts with a chosen token.
    fn make_value_unique(&mut self) -> Result<(), Error> {
        let metadata = metadata::with_attempt(&self.request.metadata, self.request.token);
        self.request.metadata = metadata.map_err(|error| self.named(error))?;
        self.value = Some(Arc::new(self.request.value()));
        Ok(())
    }

    /// Makes the request replace the holders that carry `chosen`.
    async fn prepare_retake(
        &mut self,
        chosen: &ChosenToken,
        is_raw: bool,
        limit: Moment,
    ) -> Result<(), StoreError> {
        let context = &self.context;
        if is_raw {
            let claimed =
                context.clock.timeout_at(limit, context.reused.claim(&self.request)).await;
            let (value, latest) = claimed.ok_or_else(|| StoreError::unknown(REQUEST_IN_FLIGHT))?;
            (self.value, self.latest) = (Some(value), Some(latest));
        }
        self.request.replaces =
            predecessors::find(context, &self.request.names, chosen, limit).await?;
        Ok(())
    }

    /// Takes the right to release a reused value from earlier attempts.
    fn become_latest(&mut self) {
        if let Some(mut latest) = self.latest.take() {
            *latest = self.request.token;
        }
    }

    /// Lets the keeper release this token if the task stalls.
    pub(super) fn offer(&mut self, offer: &TokenOffer, mailbox: &Arc<Mailbox>) {
        // One attempt is enough, because the entry expires and the task cleans up when it resumes.
        offer.offer(Job::of_request(self.release_request(), Copies::None, Moment::START), mailbox);
        self.offer = Some(offer.clone());
    }

    /// Takes the token back from the keeper. Returns `false` if the keeper has released it.
    fn keep_token(&self) -> bool {
        self.offer.as_ref().is_none_or(TokenOffer::keep)
    }

    fn release_request(&self) -> ReleaseRequest {
        let mut release = ReleaseRequest::new(self.request.names.clone(), self.request.token);
        release.retain = self.request.retain;
        release
    }

    /// Directs this token's wakeups to `subscriber`.
    pub(crate) fn set_subscriber(&mut self, subscriber: Option<Arc<Subscriber>>) {
        self.request.listener = subscriber.as_ref().and_then(|subscriber| subscriber.listener());
        self.subscriber = subscriber.filter(|_| self.request.listener.is_some());
    }

    /// Asks to be queued if the lock is busy.
    pub(crate) fn request_enqueue(&mut self, place: EnqueueRequest, reserve: u32) {
        self.request.place = Some(place);
        self.request.reserve = reserve;
    }

    /// Sets whether the next request ignores the queue and declines a hand-off.
    pub(crate) fn set_barging(&mut self, barging: bool) {
        self.request.barging = barging;
    }

    /// Keeps later requests from this process behind this one.
    pub(crate) fn keep_order(&mut self) {
        self.request.unordered = false;
    }

    pub(crate) const fn request(&self) -> &AcquireRequest {
        &self.request
    }

    pub(crate) const fn is_queued(&self) -> bool {
        self.queued
    }

    /// Withdraws the queue entry of a retired token with one request on this runtime, without the
    /// keeper. If that fails, the entry expires.
    pub(crate) fn leave(mut self) {
        if self.in_flight.count > 0 || !self.queued || self.context.is_forked() {
            return;
        }
        let (release, context) = (self.release_request(), Arc::clone(&self.context));
        let by = context.clock.now().saturating_add(context.settings.request_timeout);
        self.queued = !try_spawn(async move {
            let _best_effort = context.call(context.store.release(&release, by)).await;
        });
    }

    /// Waits for room in the client's window, unless this request has a slot that it has not used.
    async fn admit(&mut self, wait: &WaitState<'_>) -> Result<(), StoreError> {
        let is_follow_up = self.queued || self.is_uncertain();
        if self.slot.is_none() || is_follow_up {
            self.slot = None;
            let is_urgent = is_follow_up || self.is_from_a_holder();
            let traffic = if is_urgent { Traffic::Urgent } else { Traffic::Acquire };
            let (names, limit) = (&self.request.names, wait.admission_limit());
            self.slot = Some(WindowSlot::acquire(&self.context, names, traffic, limit).await?);
        }
        Ok(())
    }

    /// Sends the request once there is room for it. Its timeout counts from then.
    pub(crate) async fn send(&mut self, wait: &mut WaitState<'_>) -> Response<Acquired> {
        let admitted = self.admit(wait).await;
        let (context, now) = (&self.context, self.context.clock.now());
        let (Ok(()), Some(slot)) = (&admitted, &self.slot) else {
            let error = admitted.expect_err("an admitted request has a slot");
            return Response { sent: now, received: None, result: Err(error) };
        };
        let by = context.call_limit_from(now, wait.request_limit());
        self.request.deadline = self.in_flight.add(context, by);
        let call = context.call_at(now, context.store.acquire(&self.request, by));
        let response = slot.send(context, now, call, |it| it.result.is_ok()).await;
        let certain = match &response.result {
            Ok(_) => true,
            Err(error) => error.outcome() == Outcome::NotDone,
        };
        if certain {
            self.in_flight.count -= 1;
            self.slot = None;
        }
        wait.request_ended(by, response.result.as_ref().is_err_and(StoreError::is_transient));
        response
    }

    /// Returns `true` for a re-entry or a latch step, which other tasks may be waiting for.
    fn is_from_a_holder(&self) -> bool {
        match &self.request.mode {
            Mode::Owned(owner) => self.context.owners.was_last_granted(&self.request.names, owner),
            mode => matches!(mode, Mode::CountDown { .. }),
        }
    }

    fn is_uncertain(&self) -> bool {
        self.in_flight.count > 0
    }

    /// Interprets a reply, turning a grant into a guard.
    pub(crate) fn answered(
        &mut self,
        reply: Reply<Acquired>,
        sent: Moment,
        received: Moment,
    ) -> Result<AttemptResult, Error> {
        let what = match reply.answer {
            Acquired::Granted(grant) => return self.granted(&grant, sent, received),
            Acquired::Busy(busy) => {
                self.queued = false;
                return Ok(AttemptResult::Busy(busy));
            }
            Acquired::Queued(queued) => {
                self.queued = true;
                return Ok(AttemptResult::Queued(queued, reply.at));
            }
            Acquired::Foreign(foreign) => {
                return Err(self.named(Error::foreign(
                    &foreign.name,
                    &foreign.kind,
                    &self.request.mode,
                )));
            }
            Acquired::Refused(Refusal::FenceAhead) => {
                return Err(self.error(ErrorKind::FenceAhead, Refusal::FenceAhead.to_string()));
            }
            Acquired::Refused(refusal @ (Refusal::QueueFull | Refusal::CrowdFull)) => {
                return Err(self.error(ErrorKind::QueueFull, refusal.to_string()));
            }
            Acquired::Refused(Refusal::LimitDiffers { limit }) => {
                return Err(self.named(Error::limit_differs(&self.request.mode, limit)));
            }
            Acquired::Refused(Refusal::Impossible) => {
                let what = limits::refusal(&self.request.mode);
                return Err(self.named(Error::config(what)));
            }
            Acquired::Refused(Refusal::TokenRetired) if self.counts_once() => {
                let what = "this request belongs to an earlier use of the name, which has ended";
                return Err(self.error(ErrorKind::TooLate, what));
            }
            Acquired::Refused(refusal @ Refusal::DeadlinePassed) => {
                return Ok(AttemptResult::Failed(
                    self.error(ErrorKind::TooLate, refusal.to_string()),
                ));
            }
            Acquired::Refused(refusal) => {
                // A retired token has no queue entry.
                self.queued = false;
                refusal.to_string()
            }
            _ => return Err(self.error(ErrorKind::Internal, "unexpected reply from the store")),
        };
        Ok(AttemptResult::UsedUp(self.error(ErrorKind::TooLate, what)))
    }

    fn granted(
        &mut self,
        grant: &Grant,
        sent: Moment,
        now: Moment,
    ) -> Result<AttemptResult, Error> {
        // A lease now exists, and `Drop` must release it until a guard owns it.
        self.in_flight.count += 1;
        self.queued = false;
        if self.is_too_late(grant.remaining.min(self.request.ttl.into()), sent, now) {
            let what =
                format!("the grant arrived too late, after {:?}", now.saturating_since(sent));
            return Ok(AttemptResult::UsedUp(self.error(ErrorKind::TooLate, what)));
        }
        if !self.keep_token() {
            let what = "the request was withdrawn, because its task did not run";
            return Ok(AttemptResult::UsedUp(self.error(ErrorKind::TooLate, what)));
        }
        if let Fence::Behind(_) = grant.fence {
            return Err(self.error(ErrorKind::Internal, "the fencing token was not written"));
        }
        let granted = Granted {
            ttl: self.request.ttl,
            left: grant.remaining,
            sent,
            answered: now,
            claim: None,
            fencing_token: grant.fence.token(),
            last_fence: grant.last_fence,
            contended: grant.waiting > 0,
        };
        self.guard(granted).map(AttemptResult::Granted)
    }

    /// Accepts a hand-off from a wakeup. `left` counts from the request sent at `sent`. Returns
    /// `None` if too little is left, in which case the caller must ask the store.
    pub(crate) fn handed(
        &mut self,
        hand_off: &HandOff,
        left: Duration,
        sent: Moment,
        notified_at: Moment,
    ) -> Result<Option<Guard>, Error> {
        let now = self.context.clock.now();
        if self.is_too_late(left, sent, now) || !self.keep_token() {
            return Ok(None);
        }
        self.in_flight.count += 1;
        self.queued = false;
        let granted = Granted {
            ttl: self.request.ttl,
            left,
            sent,
            answered: notified_at,
            claim: Some(hand_off.claim),
            fencing_token: hand_off.fencing_token,
            last_fence: hand_off.last_fence,
            contended: hand_off.waiting > 0,
        };
        self.guard(granted).map(Some)
    }

    fn is_too_late(&self, left: Duration, sent: Moment, now: Moment) -> bool {
        let deadline = self.context.settings.drift.deadline(left, sent);
        now.saturating_add(min_validity(self.request.ttl)) >= deadline
    }

    fn guard(&mut self, granted: Granted) -> Result<Guard, Error> {
        self.become_latest();
        let request = &self.request;
        let until = self.in_flight.last_by.saturating_add(request.ttl.into());
        let stray = (self.in_flight.count > 1)
            .then(|| StrayCopies { copies: self.in_flight.copies(), until });
        let info = LeaseInfo {
            names: request.names.clone(),
            token: request.token,
            chosen_token: request.chosen_token.clone(),
            value: self.value.clone(),
            retain: request.retain,
            renewal: self.lease_options.renewal,
            binding: request.binding.clone(),
            process: self.context.process,
            metadata: request.metadata.clone(),
            stray,
            failovers: self.context.failovers.clone(),
            policy: self.lease_options.policy,
            mode: request.mode.clone(),
        };
        let context = &self.context;
        let (drift, clock) = (context.settings.drift, context.clock.clone());
        let cell = Arc::new(LeaseCell::new(info, granted, drift, clock));
        if let Some(subscriber) = &self.subscriber {
            let _first = cell.route.set(subscriber.route_lease(&cell));
        }
        let guard = Guard::new(Arc::clone(context), cell)?;
        if let Mode::Owned(owner) = &request.mode {
            context.owners.granted(&request.names, owner);
        }
        self.in_flight.count = 0;
        Ok(guard)
    }

    /// Converts a store error, returning `Ok` if it is transient.
    pub(crate) fn failed(&self, error: StoreError) -> Result<Error, Error> {
        let transient = error.is_transient();
        let unknown = self.is_uncertain();
        let error = self.context.store_error(error).with_names(&self.request.names);
        debug_assert!(
            unknown || error.kind() != ErrorKind::Unknown,
            "an unknown outcome must count as an outstanding request"
        );
        if transient { Ok(error) } else { Err(error) }
    }

    /// Returns `true` if a fresh token would count as a second latch step or barrier party.
    pub(crate) fn counts_once(&self) -> bool {
        matches!(self.request.mode, Mode::CountDown { .. } | Mode::Meeting { .. })
    }

    fn error(&self, kind: ErrorKind, what: impl Into<String>) -> Error {
        self.named(Error::new(kind, what))
    }

    fn named(&self, error: Error) -> Error {
        error.with_lock(&self.request.names, &self.context.display)
    }
}

impl Drop for PendingAcquire {
    fn drop(&mut self) {
        if self.context.is_forked() {
            return;
        }
        // Clean up even after a withdrawal, which may have overtaken the request.
        self.keep_token();
        if self.in_flight.count == 0 && !self.queued {
            return;
        }
        // A latch step is never undone, because waiters may have proceeded.
        if matches!(self.request.mode, Mode::CountDown { .. }) {
            return;
        }
        let mut release = self.release_request();
        release.value = self.value.take();
        self.become_latest();
        let (ttl, slot) = (self.request.ttl, self.slot.take());
        release_unconfirmed(&self.context, release, &self.in_flight, ttl, slot);
    }
}
