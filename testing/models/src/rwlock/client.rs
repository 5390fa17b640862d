//! The client's state machine.

use std::time::Duration;

use fencelock_core::{
    Acquired, Downgraded, Fence, HandOff, Mode, Released, StoreTime, Ttl, Wakeup,
};

use super::{Access, Fault};

/// The client's phase.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Phase {
    /// The client has not sent an acquire yet.
    Idle,
    /// The client has sent an acquire and awaits a grant.
    Waiting,
    /// The client holds the lock, until the deadline at the latest.
    Holding {
        /// The end of validity, on the common clock.
        deadline: StoreTime,
        /// Whether the lock is shared.
        reads: bool,
    },
    /// The client is downgrading: it has stopped writing, but is not reading yet.
    Between {
        /// The end of validity, on the common clock.
        deadline: StoreTime,
    },
    /// The client is releasing its lease or queue entry.
    Leaving,
    /// The client has finished.
    Done,
    /// The client has crashed.
    Dead,
}

/// A store operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Operation {
    /// Acquires the lock or enqueues.
    Acquire,
    /// Converts an exclusive lease into a shared one.
    Downgrade,
    /// Releases the lease or queue entry.
    Release,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Reply {
    /// The reply to an acquire, with the store's time of execution.
    Acquired(Acquired, StoreTime),
    Downgraded(Downgraded),
    Released(Released),
}

/// One client. It uses one token.
#[derive(Clone, Debug)]
pub struct Client {
    /// The access that a client requests.
    pub wish: Access,
    /// The client's phase.
    pub phase: Phase,
    /// The request that awaits a reply, and its send time.
    pub pending: Option<(Operation, StoreTime)>,
    /// The store's time of the last completed poll, and that poll's send time.
    pub place: Option<(StoreTime, StoreTime)>,
    /// The time of the next poll.
    pub timer: Option<StoreTime>,
    /// Whether the client started holding on a wakeup alone, without polling.
    pub started_by_message: bool,
}

impl Client {
    /// One tick.
    pub const TICK: Duration = Duration::from_secs(1);
    /// The maximum interval between a waiter's polls.
    pub(super) const POLL_INTERVAL: Duration = Duration::from_secs(2);

    pub(super) fn new(wish: Access) -> Self {
        Self {
            wish,
            phase: Phase::Idle,
            pending: None,
            place: None,
            timer: None,
            started_by_message: false,
        }
    }

    pub(super) fn mode(&self) -> Mode {
        match self.wish {
            Access::Read => Mode::Shared,
            Access::Write | Access::WriteThenRead => Mode::Exclusive,
        }
    }

    /// Returns whether the client has finished or crashed.
    pub fn is_over(&self) -> bool {
        matches!(self.phase, Phase::Done | Phase::Dead)
    }

    pub(super) fn reads(&self, now: StoreTime) -> bool {
        matches!(self.phase, Phase::Holding { deadline, reads: true } if now < deadline)
    }

    pub(super) fn writes(&self, now: StoreTime, fault: Option<Fault>) -> bool {
        match self.phase {
            Phase::Holding { deadline, reads: false } => now < deadline,
            Phase::Between { deadline } => fault == Some(Fault::WritesOn) && now < deadline,
            _ => false,
        }
    }

    pub(super) fn may_acquire(&self, now: StoreTime) -> bool {
        match self.phase {
            Phase::Idle => true,
            Phase::Waiting => {
                self.pending.is_none() && self.timer.is_some_and(|timer| timer <= now)
            }
            _ => false,
        }
    }

    pub(super) fn may_downgrade(&self, now: StoreTime) -> bool {
        let writes =
            matches!(self.phase, Phase::Holding { deadline, reads: false } if now < deadline);
        writes && self.wish == Access::WriteThenRead && self.pending.is_none()
    }

    /// Returns whether the lease has expired and the client has yet to release it.
    pub(super) fn is_late(&self, now: StoreTime) -> bool {
        match self.phase {
            Phase::Holding { deadline, .. } | Phase::Between { deadline } => deadline <= now,
            _ => false,
        }
    }

    pub(super) fn send(&mut self, operation: Operation, now: StoreTime) {
        match (operation, self.phase) {
            (Operation::Acquire, _) => {
                self.phase = Phase::Waiting;
                self.timer = None;
            }
            (Operation::Downgrade, Phase::Holding { deadline, .. }) => {
                // Stop writing before sending the downgrade.
                self.phase = Phase::Between { deadline };
            }
            _ => {
                self.phase = Phase::Leaving;
                (self.timer, self.place, self.started_by_message) = (None, None, false);
            }
        }
        self.pending = Some((operation, now));
    }

    /// Handles a timeout. An acquire is retried, and an unreleased lease is left to expire.
    pub(super) fn handle_time_out(&mut self, now: StoreTime) {
        let Some((operation, _)) = self.pending.take() else { return };
        match (operation, self.phase) {
            (Operation::Acquire, Phase::Waiting) => self.timer = Some(now),
            (Operation::Release, _) => self.phase = Phase::Done,
            _ => {}
        }
    }

    /// Handles a reply, and returns the fencing token if the client starts holding.
    pub(super) fn handle_reply(
        &mut self,
        reply: Reply,
        now: StoreTime,
        fault: Option<Fault>,
    ) -> Option<u64> {
        let (_, sent) = self.pending.take()?;
        match (reply, self.phase) {
            (Reply::Acquired(Acquired::Granted(grant), _), Phase::Waiting) => {
                let Fence::Token(fence) = grant.fence else { return None };
                let deadline = sent.saturating_add(grant.remaining);
                self.start(deadline);
                self.is_valid(now).then(|| fence.as_u64())
            }
            (Reply::Acquired(Acquired::Queued(queued), at), Phase::Waiting) => {
                self.place = Some((at, sent));
                let left = queued.busy.holder.remaining.unwrap_or(Self::POLL_INTERVAL);
                if fault != Some(Fault::NoTimer) {
                    self.timer = Some(now.saturating_add(left.min(Self::POLL_INTERVAL)));
                }
                None
            }
            // The handed-off lease expired, or the token is retired.
            (Reply::Acquired(Acquired::Refused(_), _), Phase::Waiting) => {
                self.phase = Phase::Done;
                None
            }
            (Reply::Downgraded(Downgraded::Shared { .. }), Phase::Between { deadline }) => {
                self.phase = Phase::Holding { deadline, reads: true };
                None
            }
            (Reply::Downgraded(_), Phase::Between { .. })
            | (Reply::Released(_), Phase::Leaving) => {
                self.phase = Phase::Done;
                None
            }
            _ => None,
        }
    }

    /// Handles a wakeup. A hand-off that matches the last completed poll starts the hold. Any other
    /// wakeup only triggers a poll.
    pub(super) fn handle_wakeup(&mut self, wakeup: Wakeup, now: StoreTime) -> Option<u64> {
        if self.phase != Phase::Waiting {
            return None;
        }
        if let (Wakeup::Granted(hand_off), Some((seen, sent))) = (wakeup, self.place)
            && seen == hand_off.seen
        {
            self.start(sent.saturating_add(validity(&hand_off)));
            if self.is_valid(now) {
                self.started_by_message = true;
                return hand_off.fencing_token.map(|token| token.as_u64());
            }
            return None;
        }
        if self.pending.is_none() {
            self.timer = Some(now);
        }
        None
    }

    fn is_valid(&self, now: StoreTime) -> bool {
        self.reads(now) || self.writes(now, None)
    }

    fn start(&mut self, deadline: StoreTime) {
        let reads = self.wish == Access::Read;
        self.phase = Phase::Holding { deadline, reads };
        (self.timer, self.place) = (None, None);
    }
}

fn validity(hand_off: &HandOff) -> Duration {
    hand_off.at.saturating_since(hand_off.seen) + hand_off.claim
}

pub(super) fn ttl() -> Ttl {
    Ttl::new(Client::TICK * 2).expect("a ttl within the limits")
}

/// Returns the duration of a handed-off lease.
pub(super) fn claim() -> Ttl {
    Ttl::new(Client::TICK).expect("a ttl within the limits")
}

/// How long a queue entry lasts after its waiter's last poll.
pub(super) const LIVE: Duration = Duration::from_secs(6);
