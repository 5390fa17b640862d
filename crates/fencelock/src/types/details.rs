//! Every holder of a lock, and the waiters in its queue.

use std::{collections::BTreeMap, time::Duration};

use fencelock_core::{Details, Kind, Mode, Waiter};

use super::{HolderView, Inspection, metadata};

/// The result of [`Client::details`](crate::Client::details).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct DetailsView {
    /// What [`Client::inspect`](crate::Client::inspect) returns.
    pub state: Inspection,
    /// Every holder of a shared lock, newest first, each with its own lease. Only the newest 16
    /// have a [`token_hash`](HolderView::token_hash).
    ///
    /// This is empty for an exclusive lock, and on a store without a wait queue. `state` then
    /// describes the holders.
    pub shares: Vec<HolderView>,
    /// The first [`DetailsView::MAX_WAITERS`] waiters in the store's queue, in order.
    ///
    /// Tasks of one client that wait for the same mutex share a single entry. A waiter that has
    /// died may be listed until its entry expires, which takes up to 30 seconds.
    pub waiters: Vec<WaiterView>,
    /// The length of the store's queue, which may include expired entries.
    pub waiting: u32,
    /// The stored number of permits, steps or parties, even if the name is free.
    pub limit: Option<u32>,
    /// The kind of lock that `limit` belongs to.
    pub limit_kind: Option<Kind>,
}

/// A waiter in the store's queue.
///
/// The strings come from another process. Print them through
/// [`display_safe`](crate::admin::display_safe).
#[derive(Clone, Debug, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct WaiterView {
    /// The kind of lock that it waits for.
    pub kind: Kind,
    /// Whether it waits to share the name, rather than to hold it exclusively.
    pub shared: bool,
    /// The number of permits that it waits for. `None` unless the lock is a semaphore.
    pub permits: Option<u32>,
    /// Whether it waits for other names too.
    pub several_names: bool,
    /// The host name that the waiter reported.
    pub host: Option<String>,
    /// The process ID that the waiter reported.
    pub pid: Option<u32>,
    /// The waiter's human-readable name.
    pub label: Option<String>,
    /// The waiter's custom metadata.
    pub metadata: BTreeMap<String, String>,
    /// The time since the waiter last refreshed its entry. Stores do not record when a wait began.
    pub last_seen: Duration,
}

impl DetailsView {
    /// The maximum number of waiters listed.
    pub const MAX_WAITERS: usize = Details::MAX_WAITERS;

    pub(crate) fn of(details: Details) -> Option<Self> {
        let state = Inspection::of(details.state)?;

        let mut shares = Vec::new();
        if let Inspection::Held(newest) = &state
            && let Some(sharing) = &newest.sharing
        {
            let has_fence = sharing.owner.is_some();
            shares.extend(details.shares.iter().map(|share| HolderView::one(share, has_fence)));

            let inspected = std::iter::once(newest).chain(&sharing.others);
            for (share, known) in shares.iter_mut().zip(inspected) {
                share.token_hash.clone_from(&known.token_hash);
            }
        }

        let (limit_kind, limit) = details.limit.unzip();
        let waiters = details.waiters.iter().map(WaiterView::of).collect();
        Some(Self { state, shares, waiters, waiting: details.waiting, limit, limit_kind })
    }
}

impl WaiterView {
    fn of(waiter: &Waiter) -> Self {
        let fields = metadata::read(&waiter.metadata);
        let mode = &waiter.mode;
        let permits = if mode.kind() == Kind::Semaphore { Some(mode.weight()) } else { None };

        Self {
            kind: mode.kind(),
            shared: !matches!(mode, Mode::Exclusive | Mode::Owned(_)),
            permits,
            several_names: waiter.is_set,
            host: fields.host,
            pid: fields.pid,
            label: fields.label,
            metadata: fields.user,
            last_seen: waiter.last_seen,
        }
    }
}
