//! A detailed inspection, which lists every holder and the head of the wait queue.

use alloc::vec::Vec;
use core::time::Duration;

use crate::{Holder, Inspection, Kind, Metadata, Mode, QueueEntry, Record, StoreNow};

/// The state of one name, with its holders and waiters. Only `state` contains tokens.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
#[must_use]
pub struct Details {
    /// What a plain inspection returns.
    pub state: Inspection,
    /// Every shared holder with its own lease, in [descending order](crate::Share::order). Empty if
    /// the lock is exclusive or the store cannot list them.
    pub shares: Vec<Holder>,
    /// The first [`Details::MAX_WAITERS`] waiters whose entries have not expired, in queue order.
    pub waiters: Vec<Waiter>,
    /// The length of the wait queue, which may include expired entries.
    pub waiting: u32,
    /// The stored limit and the kind of lock that it belongs to, even if the name is free.
    pub limit: Option<(Kind, u32)>,
}

/// An entry of a wait queue, without its token.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Waiter {
    /// The requested lock mode.
    pub mode: Mode,
    /// The waiter's metadata.
    pub metadata: Metadata,
    /// Whether the acquire covers several names.
    pub is_set: bool,
    /// The time since the waiter last refreshed its entry.
    pub last_seen: Duration,
}

impl Waiter {
    /// Creates a waiter for a single name.
    #[must_use]
    pub const fn new(mode: Mode, metadata: Metadata, last_seen: Duration) -> Self {
        Self { mode, metadata, is_set: false, last_seen }
    }
}

impl Details {
    /// The maximum number of waiters listed.
    pub const MAX_WAITERS: usize = 100;

    /// Completes an inspection from the name's record and its queue of `waiting` entries.
    pub fn of<'q>(
        state: Inspection,
        record: Option<&Record>,
        queue: impl Iterator<Item = &'q QueueEntry>,
        waiting: u32,
        now: StoreNow,
    ) -> Self {
        let waiter = |entry: &QueueEntry| Waiter {
            mode: entry.mode.clone(),
            metadata: entry.metadata.clone(),
            is_set: entry.is_set,
            last_seen: now.lease.saturating_since(entry.seen),
        };
        let queue = queue.filter(|entry| !entry.is_expired(now.lease));
        let waiters = queue.take(Self::MAX_WAITERS).map(waiter).collect();

        let mut details = Self { state, shares: Vec::new(), waiters, waiting, limit: None };
        let Some(record) = record else { return details };

        let mut shares: Vec<_> = record.live_shares(now).collect();
        shares.sort_by_key(|share| share.order());
        details.shares = shares.iter().rev().map(|share| share.holder(record.kind, now)).collect();

        if let Some(crowd) = &record.crowd {
            details.limit = crowd.limit.map(|limit| (record.kind, limit));
        }
        details
    }
}

/// Keeps the totals of a plain inspection, and lists no shares or waiters.
impl From<Inspection> for Details {
    fn from(state: Inspection) -> Self {
        let (waiting, limit) = match &state {
            Inspection::Held(holder) => {
                let limit = holder.sharing.as_ref().and_then(|sharing| sharing.limit);
                (holder.waiting, limit.map(|limit| (holder.kind, limit)))
            }
            _ => (0, None),
        };
        Self { state, shares: Vec::new(), waiters: Vec::new(), waiting, limit }
    }
}
