//! A reusable barrier.
//!
//! ```text
//!   wait queue   P1 | P2      P3 of 3 arrives: all three pass atomically, with one round number
//!   next round   P4 | ...     independent of parties still leaving the previous round
//! ```
//!
//! Parties wait in the name's queue. A cancelled party leaves the queue. A dead party stops
//! counting when its entry expires, after at most 30 s.

use std::{fmt, time::Duration};

use fencelock_core::Mode;

use super::{Latch, Mutex, macros::options};
use crate::types::{Error, limits};

/// A barrier that blocks each party until all have arrived.
///
/// It is reusable: later arrivals form the next round.
///
/// # Limits
///
/// Passing the barrier proves that all parties arrived, not that they are still alive. A dead party
/// counts until its queue entry expires, and a party can die just after passing. A party that does
/// not learn of its round within half the [`ttl`](Barrier::ttl) either fails with `TooLate` or
/// counts towards the next round.
///
/// A failover that loses writes can leave the parties a round apart. On Redis, add `?replicas=N` to
/// the URL, where N counts every replica.
///
/// # Examples
///
/// ```
/// # async fn example() -> Result<(), fencelock::Error> {
/// let locks = fencelock::connect("memory:").await?;
/// let step = locks.barrier("step", 2);
/// let (one, other) = tokio::join!(step.wait(), step.wait());
/// let (one, other) = (one?, other?);
/// assert!(one.is_leader() != other.is_leader());
/// assert_eq!(one.number(), other.number());
/// # Ok(()) }
/// # tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(example()).unwrap();
/// ```
#[derive(Clone)]
#[must_use = "a barrier does nothing until you call `wait`"]
pub struct Barrier {
    base: Mutex,
    parties: u32,
}

options!(Barrier: common, wait_limit);

impl Barrier {
    /// The maximum number of parties, equal to the limit on shared holders of one name.
    pub const MAX_PARTIES: u32 = Latch::MAX_COUNT;

    /// The default and minimum TTL, twice the lifetime of an unrefreshed queue entry.
    ///
    /// A shorter TTL is raised to this value, so that a party that misses the notification still
    /// finds its round on the next poll.
    pub const DEFAULT_TTL: Duration = Duration::from_secs(60);

    pub(crate) fn new(base: Mutex, parties: u32) -> Self {
        Self { base: base.ttl(Self::DEFAULT_TTL), parties }
    }

    /// Waits until all parties have arrived. The last to arrive is the leader.
    ///
    /// # Errors
    ///
    /// Same as [`Mutex::lock`], and:
    ///
    /// - `WaitExpired` if the others do not arrive in time. The caller then no longer counts.
    /// - `Config` if the number of parties is out of range or differs from the stored number.
    /// - `Unsupported` if the store has no barriers.
    /// - `TooLate` as described under [`Barrier`].
    ///
    /// # Cancel safety
    ///
    /// Dropping the future leaves the queue. The caller still counts if the round completed at that
    /// moment.
    ///
    /// # Examples
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), fencelock::Error> {
    /// # let locks = fencelock::connect("memory:").await?;
    /// let phase = locks.barrier("phase", 2);
    /// let (first, second) = tokio::try_join!(phase.wait(), phase.wait())?;
    /// assert_eq!(first.number(), second.number());
    /// # Ok(()) }
    /// ```
    pub async fn wait(&self) -> Result<BarrierWaitResult, Error> {
        let mutex = self.mutex();
        let plan = mutex.plan()?;
        let guard = mutex.granted(&plan).await?;

        // Waiters receive half the TTL, and the last party all of it. The store repeats that if its
        // first reply is lost.
        let granted_ttl = guard.cell().remaining_at_grant();
        let is_leader = granted_ttl > plan.ttl().as_duration() / 2;
        Ok(BarrierWaitResult { number: guard.fencing_token().map(u64::from), is_leader })
    }

    /// Returns the number of parties that this handle was created with.
    #[must_use]
    pub fn parties(&self) -> u32 {
        self.parties
    }

    fn mutex(&self) -> Mutex {
        let mode = limits::checked(Mode::Meeting { parties: self.parties });
        let ttl = self.base.options.ttl.max(Self::DEFAULT_TTL);
        self.base.clone().ttl(ttl).in_mode(mode)
    }
}

impl fmt::Debug for Barrier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Barrier").field("base", &self.base).field("parties", &self.parties).finish()
    }
}

/// The result of passing a [`Barrier`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BarrierWaitResult {
    number: Option<u64>,
    is_leader: bool,
}

impl BarrierWaitResult {
    /// Returns `true` if this party arrived last.
    ///
    /// Each round has one leader, or none if that party died or missed the result.
    #[must_use]
    pub const fn is_leader(&self) -> bool {
        self.is_leader
    }

    /// Returns the round number, or `None` if the dialect has none.
    ///
    /// All parties of a round get the same number, and later rounds get higher ones.
    #[must_use]
    pub const fn number(&self) -> Option<u64> {
        self.number
    }
}
