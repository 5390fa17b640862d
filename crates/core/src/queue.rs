//! The store's wait queue and its wakeups.
//!
//! ```text
//!                     busy                       at the head, lease ended
//!   acquire + place --------> wait queue entry  ------------------------> held for `claim`
//!        ^                      |    |      |         offer: Granted          |
//!        |  poll (same token):  |    |      | lapsed, or no subscriber        | renew
//!        +----------------------+    |      v                                 v
//!                        withdraw    +---> removed                       held for `ttl`
//! ```
//!
//! The record is authoritative. Wakeups are only hints, so every waiter also polls on a timer.

use alloc::vec::Vec;
use core::{fmt, time::Duration};

use crate::{
    Binding, Drift, FencingToken, Metadata, Mode, Moment, Retain, StoreTime, Token, Ttl, lower_hex,
};

/// The address at which a process receives wakeups: 64 random bits, stored as 16 hexadecimal
/// digits.
///
/// It names a channel or socket, so it is never derived from user input.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct ListenerId(u64);

impl ListenerId {
    /// The number of digits in the stored form.
    pub const DIGITS: usize = 16;

    /// Creates an ID from bits that the caller generated randomly.
    #[must_use]
    pub const fn from_u64(bits: u64) -> Self {
        Self(bits)
    }

    /// Returns the ID as a number.
    #[must_use]
    pub const fn as_u64(self) -> u64 {
        self.0
    }

    /// Parses the stored form.
    #[must_use]
    pub fn from_hex(hex: &[u8]) -> Option<Self> {
        let bytes = lower_hex::decode(hex)?;
        Some(Self(u64::from_be_bytes(bytes)))
    }
}

impl fmt::Display for ListenerId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// A request to join the wait queue if the lock is busy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct EnqueueRequest {
    /// The initial duration of a lease handed to this waiter, at most the TTL. A waiter that died
    /// unnoticed blocks the lock for this long.
    pub claim: Ttl,
    /// How long the entry lasts without a poll, in whole milliseconds. The last request of a wait
    /// asks for zero, so that later hand-offs skip the entry.
    pub live: Duration,
    /// Whether a set that moves to another name's queue reserves the names before that one.
    ///
    /// Sets then collect their names in ascending order, so that one of them always wins. Each
    /// reservation lasts for the claim, or until a request without this flag gives it up. Otherwise
    /// a set gives up its reservation when it moves. A store may ignore the flag.
    pub keeps_reservations: bool,
}

impl EnqueueRequest {
    /// The default lifetime of an entry. Subscribed waiters refresh it after a third of this time.
    pub const LIVE: Duration = Duration::from_secs(30);

    /// Creates a request with the given claim period and lifetime.
    #[must_use]
    pub fn new(claim: Ttl, live: Duration) -> Self {
        Self { claim, live, keeps_reservations: false }
    }
}

/// An entry in a name's wait queue.
#[doc(alias = "waiter")]
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QueueEntry {
    /// The token of the waiting acquire.
    pub token: Token,
    /// Whether the acquire covers several names. If so, reaching the head only reserves this name.
    pub is_set: bool,
    /// The address for wakeups, or `None` if the waiter only polls.
    pub listener: Option<ListenerId>,
    /// When the waiter last polled, on the store's lease clock.
    pub seen: StoreTime,
    /// See [`EnqueueRequest::live`].
    pub live: Duration,
    /// See [`EnqueueRequest::claim`].
    pub claim: Ttl,
    /// How long the record outlives the lease.
    pub retain: Retain,
    /// The waiter's metadata.
    pub metadata: Metadata,
    /// The processes that the lease will be bound to.
    pub binding: Binding,
    /// The highest fencing token that the waiter has seen.
    pub floor: Option<FencingToken>,
    /// The number of extra fencing tokens to reserve with the grant.
    pub reserve: u32,
    /// Whether the waiter forgoes hand-off. At the head, it is only notified that the lock is free
    /// and must retry.
    pub barging: bool,
    /// The requested lock mode.
    pub mode: Mode,
}

impl QueueEntry {
    /// Returns `true` if the entry has expired because the waiter stopped polling.
    #[must_use]
    pub fn is_expired(&self, now: StoreTime) -> bool {
        self.seen.saturating_add(self.live) < now
    }
}

/// A lease handed to a waiter by the operation that ended the previous lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct HandOff {
    /// The waiter's token, which now holds the lease.
    pub token: Token,
    /// The fencing token of the grant.
    pub fencing_token: Option<FencingToken>,
    /// The end of the reserved range of fencing tokens.
    pub last_fence: Option<FencingToken>,
    /// The store's time at the waiter's last poll. Validity counts from when that poll was sent,
    /// and only if the waiter received its reply.
    pub seen: StoreTime,
    /// When the lease was handed over, on the same clock.
    pub at: StoreTime,
    /// How long the lease lasts from `at` without renewal.
    pub claim: Duration,
    /// The number of waiters still queued.
    pub waiting: u32,
}

impl HandOff {
    /// Creates a hand-off to `token` that starts at `at`.
    #[must_use]
    pub const fn new(token: Token, seen: StoreTime, at: StoreTime, claim: Duration) -> Self {
        Self { token, fencing_token: None, last_fence: None, seen, at, claim, waiting: 0 }
    }

    /// Returns the lease's duration, counted from `sent`.
    ///
    /// `sent` is when the waiter sent the poll that the store executed at `seen`, and `received` is
    /// when the wakeup arrived. The lease expires at store time `at + claim`, so its duration is
    /// `at - seen + claim`. Because the hand-off preceded `received`, the deadline is never later than
    /// `received + claim`.
    ///
    /// Returns `None` if the wakeup does not match the last completed poll, or if more time passed
    /// in the store than locally, which indicates a clock step. The waiter must then poll. A step
    /// that is small enough to hide in the messages' transit time goes unnoticed, and makes the
    /// result too long by at most the wakeup's transit time.
    #[must_use]
    pub fn left(
        &self,
        seen: StoreTime,
        sent: Moment,
        received: Moment,
        drift: Drift,
    ) -> Option<Duration> {
        let waited_at_store = self.at.saturating_since(seen);
        let longest_possible = drift.longest(received.saturating_since(sent));
        let is_answered = self.seen == seen && self.at >= seen;
        if !is_answered || waited_at_store > longest_possible {
            return None;
        }

        Some(waited_at_store.saturating_add(self.claim))
    }
}

/// A notification from a store. It is only a hint, and may be late, lost or duplicated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Wakeup {
    /// The lease was handed to a waiter.
    Granted(HandOff),
    /// The waiter with this token has reached the head of the queue and should retry.
    #[doc(alias = "retry hint")]
    Turn(Token),
    /// The waiter with this token is now first. It should poll after the given duration, by which
    /// the current lease expires unless renewed.
    Next(Token, Duration),
    /// A client started waiting for the lease with this token.
    Waiting(Token),
    /// A client requested the release of the lease with this token.
    Revoked(Token),
}

impl Wakeup {
    /// Returns the token that the wakeup is addressed to.
    #[must_use]
    pub const fn token(&self) -> Token {
        match self {
            Self::Granted(hand_off) => hand_off.token,
            Self::Turn(token)
            | Self::Next(token, _)
            | Self::Waiting(token)
            | Self::Revoked(token) => *token,
        }
    }
}

/// Whether a wakeup had a subscriber.
#[doc(alias = "notified")]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Delivery {
    /// A subscriber exists, or the store cannot tell.
    Perhaps,
    /// The subscriber is definitely gone.
    Nobody,
}

/// Access to the wait queues of a request's names. `index` is the name's position in the request.
///
/// All calls must be part of the enclosing atomic operation.
#[doc(alias = "wait queue")]
pub trait QueueStorage {
    /// Returns the number of entries.
    fn len(&mut self, index: usize) -> u32;
    /// Returns the entry at the head.
    fn first(&mut self, index: usize) -> Option<QueueEntry>;
    /// Returns all entries, head first.
    fn all(&mut self, index: usize) -> Vec<QueueEntry>;
    /// Returns `true` if `token` has an entry.
    fn has(&mut self, index: usize, token: Token) -> bool;
    /// Replaces the entry with the same token, or appends one, and returns its position.
    fn put(&mut self, index: usize, place: QueueEntry) -> u32;
    /// Removes the entry of `token`, returning `true` if it existed.
    fn remove(&mut self, index: usize, token: Token) -> bool;
    /// Notifies a waiter of its grant, or a waiting set of its turn. The entry is skipped if its
    /// subscriber is definitely gone.
    fn offer(&mut self, index: usize, place: &QueueEntry, wakeup: Wakeup) -> Delivery;
    /// Sends any other wakeup.
    #[doc(alias = "notify")]
    fn tell(&mut self, listener: ListenerId, wakeup: Wakeup);
}

#[cfg(test)]
mod tests {
    use super::*;

    const SEEN: StoreTime = StoreTime::from_micros(5_000_000);
    const CLAIM: Duration = Duration::from_secs(3);

    /// Returns the duration of a hand-off at store time `at`, announced one second after a poll.
    fn left(at: u64, polled_at: StoreTime, drift: Drift) -> Option<Duration> {
        let token = Token::from_bytes([1; Token::BYTES]);
        let received = Moment::START.saturating_add(Duration::from_secs(1));
        let hand_off = HandOff::new(token, SEEN, StoreTime::from_micros(at), CLAIM);
        hand_off.left(polled_at, Moment::START, received, drift)
    }

    #[test]
    fn a_hand_off_lasts_for_the_wait_in_the_store_plus_the_claim() {
        assert_eq!(left(5_000_000, SEEN, Drift::DEFAULT), Some(CLAIM));
        assert_eq!(left(5_400_000, SEEN, Drift::DEFAULT), Some(Duration::from_millis(3_400)));
    }

    #[test]
    fn a_hand_off_is_rejected_after_a_clock_step() {
        assert_eq!(left(4_999_999, SEEN, Drift::DEFAULT), None);
        // One second locally allows 1% more in the store.
        assert_eq!(left(6_010_000, SEEN, Drift::DEFAULT), Some(Duration::from_millis(4_010)));
        assert_eq!(left(6_010_001, SEEN, Drift::DEFAULT), None);
        assert!(left(6_010_001, SEEN, Drift::DEFAULT.step(Duration::from_millis(1))).is_some());
    }

    #[test]
    fn a_hand_off_is_rejected_if_it_refers_to_another_poll() {
        for polled_at in [4_999_999, 5_000_001] {
            assert_eq!(left(5_400_000, StoreTime::from_micros(polled_at), Drift::DEFAULT), None);
        }
    }

    #[test]
    fn listener_id_is_16_lower_case_digits() {
        let listener = ListenerId::from_u64(0x0123_4567_89ab_cdef);
        assert_eq!(std::format!("{listener}"), "0123456789abcdef");
        assert_eq!(ListenerId::from_hex(b"0123456789abcdef"), Some(listener));

        for wrong in
            ["", "0123456789ABCDEF", "+123456789abcdef", "0123456789abcd", "0123456789abcdef01"]
        {
            assert_eq!(ListenerId::from_hex(wrong.as_bytes()), None, "{wrong}");
        }
    }
}
