//! The reply types of store operations.
//!
//! Each reply is a definite result. An unreachable store or an unknown outcome is a store error
//! instead.

use alloc::{sync::Arc, vec::Vec};
use core::{fmt, time::Duration};

use crate::{Cursor, FencingToken, Foreign, ForeignKind, Holder, LockName};

/// Identifies one run of a store. It changes when the store is restarted or replaced.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Incarnation(Arc<str>);

impl Incarnation {
    /// Wraps the store's ID for its current run.
    #[must_use]
    pub fn new(id: &str) -> Self {
        Self(Arc::from(id))
    }

    /// Returns the ID.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

/// The reply to an acquire.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
#[must_use]
pub enum Acquired {
    /// All names were acquired.
    Granted(Grant),
    /// Another holder has at least one of the names.
    Busy(Busy),
    /// A name is busy, and the request has an entry in its wait queue.
    Queued(Queued),
    /// The request was refused and had no effect.
    Refused(Refusal),
    /// One of the keys contains a foreign value.
    Foreign(Foreign),
}

/// A granted lease.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
#[must_use]
pub struct Grant {
    /// The fencing token.
    pub fence: Fence,
    /// The lease's remaining time when the store executed the request.
    pub remaining: Duration,
    /// Whether this request or an earlier copy of it created the grant.
    pub novelty: Novelty,
    /// The end of the reserved range of fencing tokens, or `None` if none were reserved.
    pub last_fence: Option<FencingToken>,
    /// The length of the wait queue, or of the longest one if there are several names.
    pub waiting: u32,
    /// A semaphore's stored limit, if this is a fresh grant and the request's limit is higher.
    pub lower_limit: Option<u32>,
}

impl Grant {
    /// Creates a grant with no reserved range and no waiters.
    pub const fn new(fence: Fence, remaining: Duration, novelty: Novelty) -> Self {
        Self { fence, remaining, novelty, last_fence: None, waiting: 0, lower_limit: None }
    }
}

/// Whether a grant is new.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Novelty {
    /// This request created the grant.
    Fresh,
    /// An earlier copy of this request created the grant, which is unchanged.
    Repeated,
}

/// The fencing token of a grant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Fence {
    /// The store or dialect has no fencing tokens.
    None,
    /// The token that the store issued, or accepted as proposed.
    Token(FencingToken),
    /// The proposed token did not exceed this stored one. The lease is granted, but must not be
    /// used until a higher token is written.
    Behind(FencingToken),
}

impl Fence {
    /// Returns the fencing token, if the holder may use it.
    #[must_use]
    pub const fn token(self) -> Option<FencingToken> {
        match self {
            Self::Token(token) => Some(token),
            Self::None | Self::Behind(_) => None,
        }
    }
}

/// Details of a busy lock.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Busy {
    /// The name that is busy.
    pub name: LockName,
    /// The current holder.
    pub holder: Holder,
    /// Whether a quorum's replies show no majority for any holder. The caller has then probably
    /// collided with other requests, and should retry after a random delay.
    pub is_split: bool,
    /// Whether a quorum's replies leave open that nobody holds the lock, and this caller should vote
    /// again, because it won a node or may have met its own abandoned vote. Unlike `is_split`, this
    /// does not count a node that failed for the holder.
    pub is_undecided: bool,
    /// Whether the holder may be a grant that this client has abandoned, and has failed to release.
    pub may_be_own: bool,
    /// A hash of the holder's identity, with which a quorum tells holders without fencing tokens
    /// apart.
    ///
    /// A store may leave this out. If it sets it, one holder must have the same digest on every node.
    /// Digests are comparable only within one process.
    pub digest: Option<u64>,
}

impl Busy {
    /// Creates a busy reply.
    #[must_use]
    pub const fn new(name: LockName, holder: Holder) -> Self {
        Self { name, holder, is_split: false, is_undecided: false, may_be_own: false, digest: None }
    }
}

/// A busy lock and the caller's position in its wait queue.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Queued {
    /// The lock being waited for.
    pub busy: Busy,
    /// The position, where 1 is next. The count may include entries of dead waiters.
    pub position: u32,
}

impl Queued {
    /// Creates a queued reply.
    #[must_use]
    pub const fn new(busy: Busy, position: u32) -> Self {
        Self { busy, position }
    }
}

/// The reason why a store refused a request. A refused request has no effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Refusal {
    /// The request arrived after its deadline.
    DeadlinePassed,
    /// The token's lease was already released or has expired, so the request is a delayed
    /// duplicate.
    TokenRetired,
    /// The floor or the proposed fencing token is too far ahead of the store's clock.
    FenceAhead,
    /// The wait queue is full.
    QueueFull,
    /// The name has the maximum number of shared holders.
    #[doc(alias = "shared holders")]
    #[doc(alias = "too many holders")]
    CrowdFull,
    /// The requested permits exceed the stored limit, or the number of steps or parties differs
    /// from it.
    LimitDiffers {
        /// The stored limit.
        limit: u32,
    },
    /// A count in the mode is zero, or exceeds the limit or the maximum.
    Impossible,
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::DeadlinePassed => "the request arrived after its deadline",
            Self::TokenRetired => "the request's token was already used",
            Self::QueueFull => "the lock's wait queue is full",
            Self::Impossible => "the request exceeds the lock's capacity",
            Self::CrowdFull => "the lock has the maximum number of holders",
            Self::FenceAhead => "the fencing token is too far ahead of the store's clock",
            Self::LimitDiffers { limit } => {
                return write!(f, "the stored limit is {limit}");
            }
        })
    }
}

/// The reason why a token does not hold a lease.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum NotHeld {
    /// There is no record, or a free record with no trace of this token.
    Absent,
    /// This token was released.
    Released,
    /// This token's lease expired, and the lock has not been acquired since.
    Expired,
    /// The lock has since been granted to another token.
    Taken,
    /// The key contains a foreign value.
    Foreign(ForeignKind),
}

/// The reply to one renewal in a batch.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
#[must_use]
pub enum Renewed {
    /// The lease now lasts at least the requested TTL.
    Extended {
        /// The remaining time, or the shortest one if there are several names.
        remaining: Duration,
        /// The end of the reserved range of fencing tokens. `None` if none were reserved or there
        /// are several names.
        last_fence: Option<FencingToken>,
        /// The length of the wait queue, or of the longest one if there are several names.
        waiting: u32,
        /// Whether a client has requested a release.
        revoked: bool,
    },
    /// The token does not hold all of the names. The request had no effect.
    NotHeld(NotHeld),
    /// The outcome of this renewal is unknown, although others in the batch completed.
    Unknown,
}

impl Renewed {
    /// Creates a successful reply with no waiters.
    pub const fn extended(remaining: Duration) -> Self {
        Self::Extended { remaining, last_fence: None, waiting: 0, revoked: false }
    }

    /// Returns the remaining time if the lease was extended.
    #[must_use]
    pub const fn remaining(&self) -> Option<Duration> {
        match self {
            Self::Extended { remaining, .. } => Some(*remaining),
            _ => None,
        }
    }
}

/// The reply to a shorten request.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
#[must_use]
pub enum Shortened {
    /// The lease now lasts at most the requested TTL.
    Shortened {
        /// The remaining time, or the longest one if there are several names.
        remaining: Duration,
    },
    /// The token does not hold all of the names. The request had no effect.
    NotHeld(NotHeld),
}

/// The reply to a release. For several names it is the worst result, in the order taken, expired,
/// held.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
#[must_use]
pub enum Released {
    /// The token was still waiting, and its queue entry was removed.
    Withdrawn,
    /// The token held the lock until this request, or an earlier copy, released it.
    Held,
    /// The lease had already expired or disappeared, and the store knows of no later grant.
    Expired,
    /// Another holder has since acquired the lock, or a foreign value replaced it.
    Taken,
}

/// The reply to a token exchange.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
#[must_use]
pub enum Exchanged {
    /// The lease belongs to the new token.
    Granted(Grant),
    /// The old token does not hold the lock.
    NotHeld(NotHeld),
    /// The request was refused and had no effect.
    Refused(Refusal),
}

/// The reply to a request to raise the fencing token.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
#[must_use]
pub enum Raised {
    /// Every name now has the fencing token, written by this lease.
    Raised,
    /// The fencing token did not exceed this stored one.
    Behind(FencingToken),
    /// The token does not hold the lock.
    NotHeld(NotHeld),
    /// The request was refused and had no effect.
    Refused(Refusal),
}

/// The reply to a downgrade.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
#[must_use]
pub enum Downgraded {
    /// The lease is now shared, or already was.
    Shared {
        /// The remaining time, which a downgrade does not extend.
        remaining: Duration,
    },
    /// The token does not hold the lock.
    NotHeld(NotHeld),
}

/// The reply to a limit change.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
#[must_use]
pub enum LimitSet {
    /// The new limit is stored.
    Set {
        /// The previous limit, or `None` if the store had none.
        before: Option<u32>,
        /// The number of permits held, which can exceed a lowered limit.
        used: u32,
    },
    /// The key contains another kind of lock or a foreign value.
    Foreign(ForeignKind),
}

/// The reply to a heal.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
#[must_use]
pub enum Healed {
    /// The token now holds every name, or already did.
    Healed,
    /// Another holder has at least one of the names.
    Busy(Busy),
    /// The request was refused and had no effect.
    Refused(Refusal),
    /// One of the keys contains a foreign value.
    Foreign(Foreign),
}

/// The reply to an inspection.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
#[must_use]
pub enum Inspection {
    /// The lock is not held.
    Free {
        /// The highest fencing token that the store still has for the name.
        fencing_token: Option<FencingToken>,
    },
    /// The lock is held.
    Held(Holder),
    /// The key contains a foreign value.
    Foreign(ForeignKind),
}

/// The reply to a revocation.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
#[must_use]
pub enum Revoked {
    /// The request is stored, and the holder will be notified.
    Requested(Holder),
    /// The lock is not held.
    WasFree,
    /// The request was not stored, because the holder does not renew its lease and would not
    /// receive it.
    Unattended(Holder),
    /// The key contains a foreign value.
    Foreign(ForeignKind),
}

/// One page of a listing.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
#[non_exhaustive]
#[must_use]
pub struct Page {
    /// Names that are held, or have a foreign value.
    pub locks: Vec<(LockName, Inspection)>,
    /// The cursor for the next page, or `None` on the last page.
    pub next: Option<Cursor>,
}

impl Page {
    /// Creates a page.
    pub const fn new(locks: Vec<(LockName, Inspection)>, next: Option<Cursor>) -> Self {
        Self { locks, next }
    }
}

/// The reply to a forced release.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
#[must_use]
pub enum Forced {
    /// This holder's lease was ended.
    Removed(Holder),
    /// The lock is not held.
    WasFree,
    /// The key contains a foreign value, which was not modified.
    Foreign(ForeignKind),
}
