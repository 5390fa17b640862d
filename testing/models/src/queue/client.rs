//! The client's state machine.

use std::time::Duration;

use fencelock_core::{
    Acquired, Drift, Fence, HandOff, Moment, Released, Renewed, StoreTime, Ttl, min_validity,
};

use super::Fault;

/// The client's phase.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// The client has not sent an acquire yet.
    Idle,
    /// The client has sent an acquire and awaits a grant.
    Waiting,
    /// The client holds the lock, until the deadline at the latest.
    Holding {
        /// The end of validity, on the client's clock.
        deadline: Moment,
        /// Whether the lease was renewed or needs no renewal.
        claimed: bool,
    },
    /// The client is releasing its lease or queue entry.
    Leaving,
    /// The client has finished.
    Done,
    /// The client has crashed.
    Dead,
}

/// A store operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    /// Acquires the lock or enqueues.
    Acquire,
    /// Renews the lease.
    Renew,
    /// Releases the lease or queue entry.
    Release,
}

/// A request, with the attempt that it belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Request {
    /// The operation.
    pub verb: Operation,
    /// The attempt's index.
    pub attempt: u8,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Reply {
    /// The reply to an acquire, with the store's time of execution.
    Acquired(Acquired, StoreTime),
    Renewed(Renewed),
    Released(Released),
}

/// One client.
#[derive(Clone, Debug)]
pub struct Client {
    /// The client's local clock.
    pub clock: Moment,
    /// The client's phase.
    pub phase: Phase,
    /// The current attempt, which determines the token.
    pub attempt: u8,
    /// The request that awaits a reply, and its send time.
    pub pending: Option<(Request, Moment)>,
    /// The store's time of the last completed poll, and that poll's send time.
    pub place: Option<(StoreTime, Moment)>,
    /// The send time of the last poll. Only `Fault::AnyQuestion` uses it.
    pub last_asked: Moment,
    /// The time of the next poll.
    pub timer: Option<Moment>,
    /// Whether the client started holding on a wakeup alone, without polling.
    pub started_by_message: bool,
}

impl Client {
    /// The duration of one store tick.
    pub const TICK: Duration = Duration::from_secs(1);
    /// The request timeout, on the client's clock. A round trip takes at most one tick.
    const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
    /// The maximum interval between a waiter's polls.
    const POLL_INTERVAL: Duration = Duration::from_secs(2);

    pub(super) fn new() -> Self {
        Self {
            clock: Moment::START.saturating_add(Duration::from_secs(1_000)),
            phase: Phase::Idle,
            attempt: 0,
            pending: None,
            place: None,
            last_asked: Moment::START,
            timer: None,
            started_by_message: false,
        }
    }

    /// Returns the drift allowance. A slow clock runs at 3/4 speed, so the store's is a third
    /// faster.
    pub(super) fn drift() -> Drift {
        Drift::DEFAULT.rate_ppm(333_334)
    }

    /// Returns whether the client has finished or crashed.
    pub fn is_over(&self) -> bool {
        matches!(self.phase, Phase::Done | Phase::Dead)
    }

    /// Returns whether the client believes that it holds the lock.
    pub fn is_valid(&self) -> bool {
        matches!(self.phase, Phase::Holding { deadline, .. } if self.clock < deadline)
    }

    pub(super) fn may_acquire(&self) -> bool {
        match self.phase {
            Phase::Idle => true,
            Phase::Waiting => {
                self.pending.is_none() && self.timer.is_some_and(|timer| timer <= self.clock)
            }
            _ => false,
        }
    }

    pub(super) fn may_claim(&self) -> bool {
        matches!(self.phase, Phase::Holding { claimed: false, .. })
            && self.pending.is_none()
            && self.is_valid()
    }

    pub(super) fn has_timed_out(&self) -> bool {
        self.pending
            .is_some_and(|(_, sent)| sent.saturating_add(Self::REQUEST_TIMEOUT) <= self.clock)
    }

    /// Returns whether the client must act before time advances.
    pub(super) fn is_urgent(&self) -> bool {
        let over = matches!(self.phase, Phase::Holding { .. }) && !self.is_valid();
        let asks = self.phase == Phase::Waiting && self.may_acquire();
        over || asks || self.has_timed_out() || self.may_claim()
    }

    /// Marks a request as pending and returns it.
    pub(super) fn send(&mut self, operation: Operation) -> Request {
        let request = Request { verb: operation, attempt: self.attempt };
        if operation == Operation::Acquire {
            self.phase = Phase::Waiting;
            self.last_asked = self.clock;
            self.timer = None;
        }
        if operation == Operation::Release {
            // Stop holding before sending the release.
            self.phase = Phase::Leaving;
            (self.timer, self.place, self.started_by_message) = (None, None, false);
        }
        self.pending = Some((request, self.clock));
        request
    }

    /// Handles a timeout. An acquire is retried, and an unreleased lease is left to expire.
    pub(super) fn handle_time_out(&mut self, attempts: u8) {
        let Some((request, _)) = self.pending.take() else { return };
        match (request.verb, self.phase) {
            (Operation::Acquire, Phase::Waiting) => self.timer = Some(self.clock),
            (Operation::Release, _) => self.begin_again(attempts),
            _ => {}
        }
    }

    /// Handles a reply, and returns the fencing token if the client starts holding.
    pub(super) fn handle_reply(
        &mut self,
        reply: Reply,
        attempts: u8,
        fault: Option<Fault>,
    ) -> Option<u64> {
        let (_, sent) = self.pending.take()?;
        let counted = if fault == Some(Fault::ValidityFromReply) { self.clock } else { sent };
        match (reply, self.phase) {
            (Reply::Acquired(Acquired::Granted(grant), _), Phase::Waiting) => {
                let deadline = Self::drift().deadline(grant.remaining, counted);
                let Fence::Token(fence) = grant.fence else { return None };
                // A handed-off lease lasts only for the claim period.
                let claimed = grant.remaining >= ttl().as_duration();
                if self.start(deadline, claimed) {
                    return Some(fence.as_u64());
                }
                // The grant arrived too late, so the client must release it.
                self.timer = None;
                self.phase = Phase::Holding { deadline: self.clock, claimed: true };
                None
            }
            // A wakeup has already started the hold.
            (
                Reply::Acquired(Acquired::Granted(grant), _),
                Phase::Holding { deadline, claimed },
            ) if self.is_valid() => {
                let later = Self::drift().deadline(grant.remaining, counted);
                self.phase = Phase::Holding { deadline: deadline.max(later), claimed };
                None
            }
            (Reply::Acquired(Acquired::Queued(queued), at), Phase::Waiting) => {
                self.place = Some((at, sent));
                let left = queued.busy.holder.remaining.unwrap_or(Self::POLL_INTERVAL);
                if fault != Some(Fault::NoTimer) {
                    let pause = left.min(Self::POLL_INTERVAL);
                    self.timer = Some(self.clock.saturating_add(pause));
                }
                None
            }
            (Reply::Acquired(Acquired::Refused(_), _), Phase::Waiting) => {
                self.begin_again(attempts);
                None
            }
            (Reply::Renewed(Renewed::Extended { remaining, .. }), Phase::Holding { deadline, .. })
                // Loss is final: a reply after the deadline does not revive the lease.
                if self.is_valid() =>
            {
                let later = Self::drift().deadline(remaining, counted);
                self.phase = Phase::Holding { deadline: deadline.max(later), claimed: true };
                None
            }
            (Reply::Renewed(Renewed::NotHeld(_)), Phase::Holding { .. }) => {
                self.begin_again(attempts);
                None
            }
            (Reply::Released(_), Phase::Leaving) => {
                self.begin_again(attempts);
                None
            }
            _ => None,
        }
    }

    /// Handles a hand-off wakeup. If it matches the last completed poll, validity counts from that
    /// poll's send time. Otherwise it only triggers a poll. Returns the fencing token if the client
    /// starts holding.
    pub(super) fn handle_wakeup(
        &mut self,
        hand_off: &HandOff,
        fault: Option<Fault>,
    ) -> Option<u64> {
        if self.phase != Phase::Waiting {
            return None;
        }
        let validity = |seen: StoreTime| hand_off.at.saturating_since(seen) + hand_off.claim;
        let deadline = match (fault, self.place) {
            (Some(Fault::ValidityFromMessage), _) => {
                Some(Self::drift().deadline(hand_off.claim, self.clock))
            }
            (Some(Fault::AnyQuestion), _) => {
                Some(Self::drift().deadline(validity(hand_off.seen), self.last_asked))
            }
            (_, Some((seen, sent))) if seen == hand_off.seen => {
                Some(Self::drift().deadline(validity(seen), sent))
            }
            _ => None,
        };
        if let Some(deadline) = deadline
            && self.start(deadline, false)
        {
            self.started_by_message = true;
            return hand_off.fencing_token.map(|token| token.as_u64());
        }
        if self.pending.is_none() {
            self.timer = Some(self.clock);
        }
        None
    }

    /// Starts holding if enough validity remains, and returns whether it did.
    fn start(&mut self, deadline: Moment, claimed: bool) -> bool {
        if self.clock.saturating_add(min_validity(ttl())) >= deadline {
            return false;
        }
        self.phase = Phase::Holding { deadline, claimed };
        (self.timer, self.place) = (None, None);
        true
    }

    /// Starts the next attempt with a new token, or finishes if no attempts remain.
    fn begin_again(&mut self, attempts: u8) {
        (self.timer, self.place, self.started_by_message) = (None, None, false);
        if self.attempt + 1 < attempts {
            self.attempt += 1;
            self.phase = Phase::Idle;
        } else {
            self.phase = Phase::Done;
        }
    }
}

pub(super) fn ttl() -> Ttl {
    Ttl::new(Client::TICK * 6).expect("a ttl within the limits")
}

/// Returns the duration of a handed-off lease.
pub(super) fn claim() -> Ttl {
    Ttl::new(Client::TICK * 4).expect("a ttl within the limits")
}
