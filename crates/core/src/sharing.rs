//! The shared holders of a name: readers, permit holders, re-entrant holds or latch steps.
//!
//! ```text
//!   record, state Shared
//!     |-- share  token, fencing token, weight, end   each has its own lease
//!     |-- share  ...                                 expired shares are removed
//!     `-- spent  recently released tokens            their delayed acquires are refused
//! ```

use alloc::vec::Vec;

use crate::{
    Binding, FencingToken, Holder, Kind, ListenerId, Metadata, Owner, StoreNow, StoreTime, Token,
};

/// The lease of one shared holder.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Share {
    /// The holder's secret token.
    pub token: Token,
    /// The fencing token of the grant.
    pub fencing_token: Option<FencingToken>,
    /// The part of the limit that this share uses.
    pub weight: u32,
    /// When the lease expires, on the store's lease clock.
    pub end: StoreTime,
    /// The address for the holder's wakeups.
    pub listener: Option<ListenerId>,
    /// Whether a client has requested a release.
    pub revoked: bool,
    /// Whether the lease has no automatic renewal.
    pub unattended: bool,
    /// The holder's metadata.
    pub metadata: Metadata,
    /// The processes that the lease is bound to.
    pub binding: Binding,
}

impl Share {
    /// Returns the sort key for display: the fencing token, then the token.
    #[must_use]
    pub fn order(&self) -> (Option<FencingToken>, Token) {
        (self.fencing_token, self.token)
    }

    /// Describes this holder, without its proof.
    pub(crate) fn holder(&self, kind: Kind, now: StoreNow) -> Holder {
        let mut holder = Holder::new(Some(self.end.saturating_since(now.lease)));
        holder.kind = kind;
        holder.metadata = self.metadata.clone();
        holder.fencing_token = self.fencing_token;
        holder.revoked = self.revoked;
        holder.unattended = self.unattended;
        holder
    }
}

/// The shared holders of a record. Present from the first shared grant until the next exclusive
/// one.
#[doc(alias = "readers")]
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct SharedHolders {
    /// The holders, in no particular order.
    pub shares: Vec<Share>,
    /// The limit, or `None` if this kind of lock has none.
    pub limit: Option<u32>,
    /// The owner, if the lock is a re-entrant mutex.
    pub owner: Option<Owner>,
    /// Up to [`SharedHolders::MAX_SPENT`] recently released tokens, newest first.
    pub spent: Vec<Token>,
}

impl SharedHolders {
    /// The maximum number of shares per name. Some operations scan them all and must stay fast.
    pub const MAX_SHARES: usize = 1_024;

    /// The number of released tokens kept to recognise resent releases.
    pub const MAX_SPENT: usize = 32;

    /// Returns the share of `token`, even if it has expired.
    #[must_use]
    pub fn share(&self, token: Token) -> Option<&Share> {
        self.shares.iter().find(|share| share.token == token)
    }

    /// Returns the share of `token` mutably, even if it has expired.
    pub fn share_mut(&mut self, token: Token) -> Option<&mut Share> {
        self.shares.iter_mut().find(|share| share.token == token)
    }

    /// Returns the total weight of all shares.
    #[must_use]
    pub fn used(&self) -> u32 {
        self.shares.iter().fold(0, |sum, share| sum.saturating_add(share.weight))
    }

    /// Returns the latest expiry of any share.
    #[must_use]
    pub fn latest_end(&self) -> Option<StoreTime> {
        self.shares.iter().map(|share| share.end).max()
    }

    /// Returns the earliest expiry of any share.
    #[must_use]
    pub fn first_end(&self) -> Option<StoreTime> {
        self.shares.iter().map(|share| share.end).min()
    }

    /// Returns `true` if the limit is reached. For a latch, this means that it is open.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.limit.is_some_and(|limit| self.used() >= limit)
    }

    /// Records that `token` was released.
    pub fn spend(&mut self, token: Token) {
        self.spent.insert(0, token);
        self.spent.truncate(Self::MAX_SPENT);
    }
}
