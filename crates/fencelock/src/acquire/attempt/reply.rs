//! Interprets the replies and hand-offs of an attempt.

use std::{sync::Arc, time::Duration};

use fencelock_core::{
    Acquired, Fence, Grant, HandOff, Mode, Moment, Novelty, Refusal, min_validity,
};
use fencelock_store::{Reply, StoreError, StoreErrorKind};

use super::{PendingAcquire, differing_limit};
use crate::{
    acquire::{plan::Passing, result::AttemptResult},
    engine::Response,
    guard::Guard,
    lease::{Granted, LeaseCell, LeaseInfo, Source, StrayCopies},
    types::{Error, ErrorKind, limits},
};

/// A store may deduct up to this fraction of the TTL from a new lease, for its time in transit.
const DEDUCTION: u32 = 20;

impl PendingAcquire {
    /// Returns `true` if the granted lease is new and has its whole TTL, unlike an earlier hand-off.
    pub(crate) const fn is_whole(&self) -> bool {
        self.is_whole
    }

    /// Returns the claim of an earlier hand-off that the last request has found.
    pub(crate) fn found_claim(&self) -> Option<Duration> {
        self.claims.of_found_hand_off()
    }

    /// Interprets a response, turning a grant into a guard.
    pub(super) fn interpret(
        &mut self,
        response: Response<Acquired>,
    ) -> Result<AttemptResult, Error> {
        let error = match response.result {
            Ok(reply) => return self.answered(reply, response.sent, response.received),
            Err(error) => error,
        };

        // A withdrawn grant retires its token, except at a latch or barrier.
        let is_withdrawn =
            error.kind() == StoreErrorKind::NotAcknowledged && !error.is_grant_kept();
        let error = self.failed(error)?;
        if is_withdrawn && !self.counts_once() {
            Ok(AttemptResult::UsedUp(error))
        } else {
            Ok(AttemptResult::Failed(error))
        }
    }

    fn answered(
        &mut self,
        mut reply: Reply<Acquired>,
        sent: Moment,
        received: Moment,
    ) -> Result<AttemptResult, Error> {
        differing_limit::reconcile(&self.request, &mut reply.answer, &self.context.display);

        match reply.answer {
            Acquired::Granted(grant) => self.granted(&grant, sent, received),
            Acquired::Busy(mut busy) => {
                busy.may_be_own |= self.may_meet_own_grant;
                self.queued = false;
                Ok(AttemptResult::Busy(busy))
            }
            Acquired::Queued(mut queued) => {
                queued.busy.may_be_own |= self.may_meet_own_grant;
                self.queued = true;
                self.claims.confirm();
                let times = reply.at.map(|executed| (executed, sent));
                Ok(AttemptResult::Queued(queued, times))
            }
            Acquired::Foreign(foreign) => {
                let error = Error::foreign(&foreign.name, &foreign.kind, &self.request.mode);
                Err(self.named(error))
            }
            Acquired::Refused(refusal) => self.refused(refusal),
            _ => Err(self.error(ErrorKind::Internal, "unexpected reply from the store")),
        }
    }

    /// Interprets a refusal, and fails unless another request could succeed.
    fn refused(&mut self, refusal: Refusal) -> Result<AttemptResult, Error> {
        match refusal {
            Refusal::FenceAhead => Err(self.error(ErrorKind::FenceAhead, refusal.to_string())),
            Refusal::QueueFull | Refusal::CrowdFull => {
                Err(self.error(ErrorKind::QueueFull, refusal.to_string()))
            }
            Refusal::LimitDiffers { limit } => {
                Err(self.named(Error::limit_differs(&self.request.mode, limit)))
            }
            Refusal::Impossible => {
                let what = limits::refusal(&self.request.mode);
                Err(self.named(Error::config(what)))
            }
            Refusal::TokenRetired if self.counts_once() => {
                let what = "this request belongs to an earlier use of the name, which has ended";
                Err(self.error(ErrorKind::TooLate, what))
            }
            Refusal::DeadlinePassed => {
                Ok(AttemptResult::Failed(self.error(ErrorKind::TooLate, refusal.to_string())))
            }
            _ => {
                // A retired token has no queue entry, but a set may have one for another name.
                if self.request.names.len() == 1 {
                    self.queued = false;
                }
                Ok(AttemptResult::UsedUp(self.error(ErrorKind::TooLate, refusal.to_string())))
            }
        }
    }

    fn granted(
        &mut self,
        grant: &Grant,
        sent: Moment,
        now: Moment,
    ) -> Result<AttemptResult, Error> {
        // An unconfirmed grant is not complete, so its extension records the time.
        let is_unconfirmed = self.request.renews_repeat && grant.novelty == Novelty::Repeated;
        if !is_unconfirmed {
            self.context.grant_time.record(sent, now);
        }

        // A lease now exists, and `Drop` must release it until a guard owns it.
        self.in_flight.count += 1;
        self.queued = false;

        let ttl = self.request.ttl.as_duration();
        if self.is_too_late(grant.remaining.min(ttl), sent, now) {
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

        let max_deduction = ttl / DEDUCTION;
        let has_whole_ttl = grant.remaining >= ttl - max_deduction;
        self.is_whole = grant.novelty == Novelty::Fresh && has_whole_ttl;

        let has_whole_claim = self.found_claim() == Some(ttl);
        let is_earlier_hand_off = grant.novelty == Novelty::Repeated && has_whole_claim;
        let source = if is_earlier_hand_off { Source::WholeClaimFound } else { Source::Reply };

        let granted = Granted {
            ttl: self.request.ttl,
            left: grant.remaining,
            sent,
            answered: now,
            source,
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
            source: Source::Wakeup { claim: hand_off.claim },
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

    /// Creates the lease and its guard, which takes over the duty to release it.
    fn guard(&mut self, granted: Granted) -> Result<Guard, Error> {
        self.become_latest();

        let context = &self.context;
        let info = self.lease_info();
        let cell = LeaseCell::new(info, granted, context.settings.drift, context.clock.clone());
        let cell = Arc::new(cell);
        if let Some(subscriber) = &self.subscriber {
            let route = subscriber.route_lease(&cell);
            let _first = cell.route.set(route);
        }

        let guard = Guard::new(Arc::clone(context), cell)?;
        context.owners.granted(guard.cell());

        self.in_flight.count = 0;
        self.outstanding = None;
        Ok(guard)
    }

    fn lease_info(&self) -> LeaseInfo {
        let request = &self.request;
        let stray = if self.in_flight.count > 1 {
            let until = self.in_flight.last_by.saturating_add(request.ttl.into());
            Some(StrayCopies { copies: self.in_flight.copies(), until })
        } else {
            None
        };

        LeaseInfo {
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
            is_passable: self.lease_options.passing == Passing::Lease,
        }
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
    fn counts_once(&self) -> bool {
        matches!(self.request.mode, Mode::CountDown { .. } | Mode::Meeting { .. })
    }

    fn error(&self, kind: ErrorKind, what: impl Into<String>) -> Error {
        self.named(Error::new(kind, what))
    }
}
