//! Decides when a lease is renewed, and applies the replies to its deadline.

use std::time::Duration;

use fencelock_core::{Lease, Moment, RenewRequest, RenewalSchedule, Ttl};

use super::cell::{LeaseCell, Tracked, store_end};
use crate::types::{Error, Renew};

/// A renewal may be sent early by this fraction of the term, to join a batch.
const EARLY: u32 = 30;

/// A retry may be early by this fraction, which covers the keeper's timer granularity.
const EARLY_AGAIN: u32 = 500;

/// The effect of a renewal reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Renewal {
    /// The reply was applied.
    Done,
    /// The deadline had passed. The caller must mark the lease as lost.
    Late,
    /// The lease has already ended.
    Over,
}

/// The keeper's next action for a lease.
#[derive(Debug)]
pub(crate) enum Step {
    /// The deadline has passed.
    Expired,
    /// Send this renewal. It is already recorded as sent.
    Renew(RenewRequest, Patience),
    /// No action is due yet.
    Wait(Timing),
    /// The lease has already ended.
    Over,
}

/// How long to wait for the reply to a renewal.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Patience {
    /// After this, the lease is suspect.
    pub(crate) overdue: Moment,
    /// After this, a reply is ignored.
    pub(crate) by: Moment,
}

/// The inputs to the keeper's schedule.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Timing {
    /// When the keeper must next check the lease, at `end` at the latest.
    pub(crate) due: Moment,
    /// The current deadline.
    pub(crate) end: Moment,
    /// The duration of the last confirmed grant or renewal.
    pub(crate) term: Duration,
    /// How many keys a renewal has.
    pub(crate) keys: usize,
}

impl LeaseCell {
    /// Returns when the keeper must next check the lease.
    pub(crate) fn timing(&self, schedule: RenewalSchedule) -> Timing {
        self.timing_of(&self.tracked(), schedule)
    }

    /// Stops automatic renewal, before the lease is detached.
    pub(crate) fn stop_renewing(&self) {
        self.tracked().is_detaching = true;
    }

    pub(crate) fn is_detaching(&self) -> bool {
        self.tracked().is_detaching
    }

    fn timing_of(&self, tracked: &Tracked, schedule: RenewalSchedule) -> Timing {
        let end = tracked.lease.deadline();
        let due = match self.next_renewal(tracked, schedule) {
            Some(renewal) => renewal.min(end),
            None => end,
        };

        Timing { due, end, term: tracked.lease.term(), keys: self.info.names.len() }
    }

    /// Returns when the keeper should next renew the lease, if at all.
    fn next_renewal(&self, tracked: &Tracked, schedule: RenewalSchedule) -> Option<Moment> {
        let lease = &tracked.lease;
        let failover = self.unconfirmed_since(lease);
        if self.info.renewal == Renew::Manual || tracked.is_detaching {
            return None;
        }

        if let Some(failover) = failover {
            // Confirm the lease immediately. Retries follow the usual schedule.
            let has_tried_since = tracked.last_try.is_some_and(|tried_at| tried_at >= failover);
            if !has_tried_since {
                return Some(failover);
            }
        } else if lease.is_at_limit() {
            // No renewal would move the end.
            return None;
        }

        // Use the earliest retry time; the keeper picks the actual one.
        schedule.next(lease, tracked.last_try, u32::MAX)
    }

    /// Returns the action for `now`. A renewal that is nearly due counts as due. `expected` is how
    /// long the store may take to reply.
    ///
    /// Its retries keep rule 4 of `ARCHITECTURE.md`.
    pub(crate) fn step(&self, schedule: RenewalSchedule, expected: Duration, now: Moment) -> Step {
        let mut tracked = self.tracked();
        if tracked.lease.state().is_final() {
            return Step::Over;
        }
        if now >= tracked.lease.deadline() {
            return Step::Expired;
        }

        let timing = self.timing_of(&tracked, schedule);
        let is_retry = tracked.last_try.is_some();
        let early = if is_retry { timing.term / EARLY_AGAIN } else { timing.term / EARLY };
        let is_due = timing.due <= now.saturating_add(early) && timing.due < timing.end;
        if !is_due || now > schedule.latest_start(&tracked.lease) {
            // If it is too late to renew, wait for the deadline.
            let due = if timing.due > now { timing.due } else { timing.end };
            return Step::Wait(Timing { due, ..timing });
        }

        let stalled = self.limits.check_stalled(now);
        tracked.lease.set_stalled(stalled);
        if stalled {
            // Wait for the deadline. A progress report wakes the keeper earlier.
            return Step::Wait(Timing { due: timing.end, ..timing });
        }

        tracked.last_try = Some(now);
        let request = self.request(tracked.lease.ttl(), now);
        let timeout = schedule.timeout_for(&tracked.lease).max(expected);
        let overdue = now.saturating_add(timeout).min(timing.end);

        // A late success counts for as long as the lease is valid. Every second attempt ends early
        // nevertheless, because only a timeout makes a store replace a dead connection.
        let awaits_late_reply = tracked.tries.is_multiple_of(2);
        let by = if awaits_late_reply { timing.end } else { overdue };
        tracked.tries = tracked.tries.wrapping_add(1);
        self.prolonged(&mut tracked, request.ttl, by);
        Step::Renew(request, Patience { overdue, by })
    }

    pub(crate) fn renew_request(&self) -> RenewRequest {
        self.request(self.ttl(), self.clock.now())
    }

    fn request(&self, ttl: Ttl, now: Moment) -> RenewRequest {
        let ttl = self.limits.cut(ttl, self.drift, now);
        let mut request = RenewRequest::new(self.info.names.clone(), self.info.token, ttl);
        request.retain = self.info.retain;
        request.value.clone_from(&self.info.value);
        request.mode = Some(self.mode());
        request.unattended = self.limits.is_unattended();
        request
    }

    /// Caps `ttl` at the time left until `max_hold`.
    pub(crate) fn cut(&self, ttl: Ttl) -> Ttl {
        self.limits.cut(ttl, self.drift, self.clock.now())
    }

    /// Records a renewal before it is sent, because the store may apply it without replying.
    /// Returns `false` if the lease has ended. The renewal must then not be sent, because the
    /// clean-up has already read `store_end`.
    ///
    /// Report a success with [`Self::renewed`], or with [`Self::renewal_confirmed`] if the renewal
    /// asked for [`Ttl::MIN`].
    #[must_use]
    pub(crate) fn renewal_sent(&self, ttl: Ttl, by: Moment) -> bool {
        let mut tracked = self.tracked();
        if tracked.lease.state().is_final() {
            return false;
        }

        self.prolonged(&mut tracked, ttl, by);
        true
    }

    fn prolonged(&self, tracked: &mut Tracked, ttl: Ttl, by: Moment) {
        let end = store_end(self.drift, ttl.as_duration(), by);
        tracked.store_end = tracked.store_end.max(end);
        tracked.unconfirmed_renewals += 1;
        tracked.longest_ttl = tracked.longest_ttl.max(ttl);
    }

    /// Records the success of a renewal that was too short to extend the lease.
    pub(crate) fn renewal_confirmed(&self) {
        self.tracked().count_confirmation();
    }

    /// Records the reply to a renewal for `ttl`, which says that the lease has `left` to run.
    ///
    /// At most `ttl` counts, because a store whose clock stepped back reports more. A later
    /// deadline from an earlier request stays.
    pub(crate) fn renewed(&self, ttl: Ttl, left: Duration, sent: Moment, now: Moment) -> Renewal {
        let left = left.min(ttl.as_duration());
        self.change(|tracked| {
            if tracked.lease.state().is_final() {
                return Renewal::Over;
            }
            // Leave a late loss to the caller, which also reports it.
            if now >= tracked.lease.deadline() {
                return Renewal::Late;
            }

            tracked.last_try = None;
            tracked.tries = 0;
            tracked.renewal_error = None;
            tracked.confirmed_end = tracked.confirmed_end.max(store_end(self.drift, left, now));
            tracked.count_confirmation();

            let trusted = tracked.trusted_part(left, sent);
            if trusted < Ttl::MIN.as_duration() {
                // The lease stays as it was, so the next renewal is due immediately.
                return Renewal::Done;
            }

            let mut renewed = tracked.lease.clone();
            renewed.handle_renewed(trusted, sent, now);
            // A reader may have seen the lease expire since `now`.
            let is_extended = self.move_deadline(tracked.lease.deadline(), renewed.deadline());
            if !is_extended {
                return Renewal::Late;
            }
            tracked.lease = renewed;
            Renewal::Done
        })
    }

    /// Returns why the last renewal failed, if none has succeeded since.
    pub(crate) fn renewal_error(&self) -> Option<Error> {
        // A thread of the parent may have held the mutex at the fork.
        if self.is_forked() { None } else { self.tracked().renewal_error.clone() }
    }

    /// Records the failure of a renewal that was sent at `sent`, unless a later one has succeeded.
    pub(crate) fn renewal_failed(&self, error: Error, sent: Moment, now: Moment) {
        self.local.meter.get().renewal_failed();
        self.change(|tracked| {
            let is_superseded = sent < tracked.lease.last_success();
            if !is_superseded && now < tracked.lease.deadline() {
                tracked.lease.handle_renewal_failed(now);

                let earlier = tracked.renewal_error.as_ref();
                if !earlier.is_some_and(|earlier| earlier.explains(&error)) {
                    tracked.renewal_error = Some(error.with_hint("the lease was not extended"));
                }
            }
        });
    }

    /// Records the waiter count and revocation flag of a renewal reply.
    pub(crate) fn learn(&self, waiting: u32, revoked: bool) {
        if waiting > 0 {
            self.local.set_contended();
        }
        if revoked {
            self.set_revoked();
        }
    }

    /// Sets the TTL for later renewals.
    pub(crate) fn set_ttl(&self, ttl: Ttl) {
        self.change(|tracked| {
            let ttl = match tracked.shortenings.cap(Moment::NEVER) {
                Some(cap) => cap.min(ttl),
                None => ttl,
            };
            tracked.lease.set_ttl(ttl);
        });
    }

    /// Records progress. Returns `true` if renewal had stalled and the keeper must be woken.
    pub(crate) fn report_progress(&self) -> bool {
        self.limits.report(self.clock.now())
    }

    /// Returns the time of the latest failover if the new primary has not confirmed the lease yet.
    pub(super) fn unconfirmed_since(&self, lease: &Lease) -> Option<Moment> {
        let failovers = self.info.failovers.as_ref()?;
        let failover = failovers.latest();
        if lease.last_success() < failover { Some(failover) } else { None }
    }
}

impl Tracked {
    /// Returns how much of `left`, the reply to a renewal sent at `sent`, can be relied on.
    fn trusted_part(&self, mut left: Duration, sent: Moment) -> Duration {
        if let Some(cap) = self.shortenings.cap(sent) {
            left = left.min(cap.into());
        }

        // A renewal sent before a clock step was noticed may predate the step, so subtract it.
        if let Some((by, seen)) = self.stepped
            && sent < seen
        {
            left = left.saturating_sub(by);
        }
        left
    }
}
