//! The request types of store operations.
//!
//! Constructors take the required values. Optional values are public fields with defaults.

use alloc::{sync::Arc, vec::Vec};
use core::time::Duration;

use crate::{
    ChosenToken, EnqueueRequest, FencingToken, ListenerId, LockName, Metadata, Mode, Names, Owner,
    Proof, StoreTime, Token, Ttl,
};

/// How long a store keeps a name's fencing token and last released token after its last use.
///
/// The value is in whole milliseconds, up to 30 days. The default is short so that locking a
/// million names a day does not fill the server. Fencing tokens are time-based, so deleting a
/// record is harmless unless the store's clock steps back by more than this.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Retain(Duration);

impl Retain {
    /// No retention.
    pub const NOTHING: Self = Self(Duration::ZERO);
    /// Ten minutes.
    pub const DEFAULT: Self = Self(Duration::from_secs(600));
    /// Thirty days.
    pub const MAX: Self = Self(Duration::from_secs(30 * 86_400));

    /// Creates a retention period, rounded up to whole milliseconds and capped at [`Retain::MAX`].
    #[must_use]
    pub fn new(span: Duration) -> Self {
        let millis = span.min(Self::MAX.0).as_nanos().div_ceil(1_000_000);
        Self(Duration::from_millis(u64::try_from(millis).unwrap_or(u64::MAX)))
    }

    /// Returns the period as a duration.
    #[must_use]
    pub const fn as_duration(self) -> Duration {
        self.0
    }
}

impl Default for Retain {
    fn default() -> Self {
        Self::DEFAULT
    }
}

/// A process that a lease is bound to. The start time guards against reuse of the process ID.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct ProcessId {
    /// The process id.
    pub pid: u32,
    /// Its start time in clock ticks since boot, as the kernel reports it.
    pub started: u64,
}

/// Ties a lease to processes, so that it can end before its TTL.
///
/// Only a store on the holder's machine can detect that a process has exited. Other stores ignore
/// this.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Default)]
#[non_exhaustive]
pub enum Binding {
    /// The lease is independent of any process, and can be renewed or released from anywhere.
    #[default]
    Unbound,
    /// The lease ends as soon as *all* of these processes have exited.
    Processes(Vec<ProcessId>),
}

/// A request to acquire one or more names atomically.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
#[must_use]
pub struct AcquireRequest {
    /// The names to acquire.
    pub names: Names,
    /// The token of this attempt. A resent request uses the same token.
    pub token: Token,
    /// How long the lease lasts without renewal.
    pub ttl: Ttl,
    /// How long the record outlives the lease.
    pub retain: Retain,
    /// The holder's metadata.
    pub metadata: Metadata,
    /// The processes that the lease is bound to.
    pub binding: Binding,
    /// The highest fencing token that the caller has seen for these names. The new token will
    /// exceed it.
    pub floor: Option<FencingToken>,
    /// A fencing token proposed by a quorum client. It is accepted if it exceeds the stored one.
    pub proposed: Option<FencingToken>,
    /// The time on the store's lease clock after which the request must not be executed.
    pub deadline: Option<StoreTime>,
    /// The number of extra fencing tokens to reserve for local passes under this lease. At most
    /// [`AcquireRequest::MAX_RESERVE`], and only for a single name.
    pub reserve: u32,
    /// The address for the caller's wakeups.
    pub listener: Option<ListenerId>,
    /// If set and the lock is busy, joins the wait queue or refreshes the existing entry.
    #[doc(alias = "enqueue")]
    pub place: Option<EnqueueRequest>,
    /// Whether to acquire a free lock even if others are waiting.
    pub barging: bool,
    /// Whether the caller renews a repeated grant before it uses it. That renewal shows the grant to
    /// be durable, so the store need not confirm it now.
    pub renews_repeat: bool,
    /// Whether this client's later requests for the same names may overtake this one.
    ///
    /// Set it if none are sent before the reply, or if order is irrelevant. The store may then
    /// batch the request, and repeat it one round trip later if the batch does not decide it.
    pub unordered: bool,
    /// Whether the lease will have no automatic renewal.
    pub unattended: bool,
    /// The lock mode. Only [`Mode::Exclusive`] supports several names, `proposed` and `reserve`.
    pub mode: Mode,
    /// The caller's own token. A store that compares whole values writes it in place of `token`;
    /// other stores ignore it.
    pub chosen_token: Option<ChosenToken>,
    /// The exclusive holders that this request takes over, as an inspection reported them: each
    /// one's [`value`](crate::Holder::value) if it has one, otherwise its proof. Naming them keeps
    /// a delayed copy of the request from taking over a later holder. Do not combine with `place`.
    pub replaces: Vec<Proof>,
    /// Whether the store must keep a grant that its replicas or disk do not acknowledge. The
    /// request still fails, and the caller must release the token or use it.
    ///
    /// A quorum sets this, because the other nodes may grant the lease, and its renewals then count
    /// this node's copy.
    pub keep_unacknowledged: bool,
}

impl AcquireRequest {
    /// The maximum number of fencing tokens that one grant or renewal can reserve.
    pub const MAX_RESERVE: u32 = 4_096;

    /// Creates a request with defaults for the other fields.
    pub fn new(names: impl Into<Names>, token: Token, ttl: Ttl) -> Self {
        Self {
            names: names.into(),
            token,
            ttl,
            retain: Retain::DEFAULT,
            metadata: Metadata::default(),
            binding: Binding::Unbound,
            floor: None,
            proposed: None,
            deadline: None,
            reserve: 0,
            listener: None,
            place: None,
            barging: false,
            renews_repeat: false,
            unordered: false,
            unattended: false,
            mode: Mode::Exclusive,
            chosen_token: None,
            replaces: Vec::new(),
            keep_unacknowledged: false,
        }
    }

    /// Returns the value that this request writes to a store that compares whole values.
    #[must_use]
    pub fn value(&self) -> Proof {
        match &self.chosen_token {
            Some(chosen) => Proof::new([chosen.as_bytes(), self.metadata.as_bytes()].concat()),
            None => Proof::from_value(self.token, &self.metadata),
        }
    }
}

/// A request to extend one lease. Stores accept these in batches.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
#[must_use]
pub struct RenewRequest {
    /// The names of the lease, which are renewed atomically.
    pub names: Names,
    /// The token of the lease.
    pub token: Token,
    /// The minimum remaining time after the request.
    pub ttl: Ttl,
    /// How long the record outlives the lease.
    pub retain: Retain,
    /// The address for the holder's wakeups. `None` keeps the current one.
    pub listener: Option<ListenerId>,
    /// The number of fencing tokens to add to the lease's range. Only for a single name.
    pub reserve: u32,
    /// Whether automatic renewal stops after this request.
    pub unattended: bool,
    /// The value that the holder wrote. A store that compares whole values checks it instead of
    /// `token`; other stores ignore it.
    pub value: Option<Arc<Proof>>,
    /// How the lease was held, if the caller knows. A store that forgets tokens uses this to tell
    /// holders that could share the name with the lease from those that took it.
    pub mode: Option<Mode>,
    /// Whether the request extends a claim before the holder's work begins. A store that waits for
    /// its replicas to have a grant then waits for this too. Such a request needs a batch of its own.
    pub completes_grant: bool,
    /// The fencing token of the grant that this request completes. A store that has left a grant
    /// unconfirmed must check it, because a failover can undo a hand-off that is then made again.
    pub fencing_token: Option<FencingToken>,
}

impl RenewRequest {
    /// The maximum batch size. A batch is one store operation, which must stay fast.
    pub const MAX_BATCH: usize = 200;

    /// Creates a request with the default retention.
    pub fn new(names: impl Into<Names>, token: Token, ttl: Ttl) -> Self {
        Self {
            names: names.into(),
            token,
            ttl,
            retain: Retain::DEFAULT,
            listener: None,
            reserve: 0,
            unattended: false,
            value: None,
            mode: None,
            completes_grant: false,
            fencing_token: None,
        }
    }
}

/// A request to shorten a lease, which a renewal never does.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
#[must_use]
pub struct ShortenRequest {
    /// The names of the lease.
    pub names: Names,
    /// The token of the lease.
    pub token: Token,
    /// The maximum remaining time after the request.
    pub ttl: Ttl,
    /// How long the record outlives the lease.
    pub retain: Retain,
    /// The value that the holder wrote. A store that compares whole values checks it instead of
    /// `token`; other stores ignore it.
    pub value: Option<Arc<Proof>>,
    /// How the lease was held, if the caller knows. See [`RenewRequest::mode`].
    pub mode: Option<Mode>,
}

impl ShortenRequest {
    /// Creates a request with the default retention.
    pub fn new(names: impl Into<Names>, token: Token, ttl: Ttl) -> Self {
        Self { names: names.into(), token, ttl, retain: Retain::DEFAULT, value: None, mode: None }
    }
}

/// A request to atomically convert an exclusive lease on one name into a shared lease.
///
/// The token and fencing token stay the same, and no writer can acquire the lock in between.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
#[must_use]
pub struct DowngradeRequest {
    /// The name.
    pub name: LockName,
    /// The token of the lease.
    pub token: Token,
}

impl DowngradeRequest {
    /// Creates a request.
    pub const fn new(name: LockName, token: Token) -> Self {
        Self { name, token }
    }
}

/// A request to change a semaphore's limit.
///
/// Held permits stay valid. If they exceed the new limit, no more are granted until enough are
/// released. A queue entry that can fit within the new limit may keep its position.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
#[must_use]
pub struct SetLimitRequest {
    /// The name.
    pub name: LockName,
    /// The new limit, from 1 to [`Mode::MAX_LIMIT`].
    pub limit: u32,
    /// The least time for which the limit is kept. No later use of the semaphore shortens it.
    pub retain: Retain,
}

impl SetLimitRequest {
    /// Creates a request that keeps the limit for [`Retain::MAX`].
    pub const fn new(name: LockName, limit: u32) -> Self {
        Self { name, limit, retain: Retain::MAX }
    }
}

/// A request to release every name that the token still holds.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
#[must_use]
pub struct ReleaseRequest {
    /// The names of the lease.
    pub names: Names,
    /// The token of the lease.
    pub token: Token,
    /// How long the record outlives the release.
    pub retain: Retain,
    /// The value that the holder wrote. A store that compares whole values checks it instead of
    /// `token`; other stores ignore it.
    pub value: Option<Arc<Proof>>,
    /// How the lease was held, if the caller knows. A store that forgets tokens uses this to tell
    /// holders that could share the name with the lease from those that took it.
    pub mode: Option<Mode>,
}

impl ReleaseRequest {
    /// Creates a request with the default retention.
    pub fn new(names: impl Into<Names>, token: Token) -> Self {
        Self { names: names.into(), token, retain: Retain::DEFAULT, value: None, mode: None }
    }
}

/// A request to replace a lease's token, creating a new grant with a higher fencing token.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
#[must_use]
pub struct ExchangeRequest {
    /// The names of the lease.
    pub names: Names,
    /// The current token.
    pub from: Token,
    /// The new token. A resent request uses the same one.
    pub to: Token,
    /// The minimum remaining time after the request.
    pub ttl: Ttl,
    /// How long the record outlives the lease.
    pub retain: Retain,
    /// The new holder's metadata.
    pub metadata: Metadata,
    /// The processes that the lease is bound to.
    pub binding: Binding,
    /// The highest fencing token that the caller has seen for these names.
    pub floor: Option<FencingToken>,
    /// The time on the store's lease clock after which the request must not be executed.
    pub deadline: Option<StoreTime>,
    /// The address for the new holder's wakeups.
    pub listener: Option<ListenerId>,
    /// The value that the holder wrote. A store that compares whole values checks it instead of
    /// `from`; other stores ignore it.
    pub value: Option<Arc<Proof>>,
}

impl ExchangeRequest {
    /// Creates a request with defaults for the other fields.
    pub fn new(names: impl Into<Names>, from: Token, to: Token, ttl: Ttl) -> Self {
        Self {
            names: names.into(),
            from,
            to,
            ttl,
            retain: Retain::DEFAULT,
            metadata: Metadata::default(),
            binding: Binding::Unbound,
            floor: None,
            deadline: None,
            listener: None,
            value: None,
        }
    }
}

/// A request to write a higher fencing token to a held lease, used for a quorum's write-back.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
#[must_use]
pub struct RaiseFenceRequest {
    /// The names of the lease, which are updated atomically.
    pub names: Names,
    /// The token of the lease.
    pub token: Token,
    /// The new fencing token. It must exceed the stored one, or equal one that this lease wrote.
    pub fencing_token: FencingToken,
}

impl RaiseFenceRequest {
    /// Creates a request.
    pub fn new(names: impl Into<Names>, token: Token, fencing_token: FencingToken) -> Self {
        Self { names: names.into(), token, fencing_token }
    }
}

/// A request to restore a lease on a quorum node that lost it. The caller must have proof that it
/// holds the lease elsewhere.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
#[must_use]
pub struct HealRequest {
    /// The names of the lease.
    pub names: Names,
    /// The token of the lease.
    pub token: Token,
    /// How long the lease lasts without renewal.
    pub ttl: Ttl,
    /// How long the record outlives the lease.
    pub retain: Retain,
    /// The holder's metadata.
    pub metadata: Metadata,
    /// The fencing token of the lease, if any.
    pub fencing_token: Option<FencingToken>,
    /// The time on the store's lease clock after which the request must not be executed.
    pub deadline: Option<StoreTime>,
    /// The owner, if the lease is one hold of a re-entrant mutex. The hold is then restored next to
    /// the owner's other holds.
    pub owner: Option<Owner>,
}

impl HealRequest {
    /// Creates a request with defaults for the other fields.
    pub fn new(names: impl Into<Names>, token: Token, ttl: Ttl) -> Self {
        Self {
            names: names.into(),
            token,
            ttl,
            retain: Retain::DEFAULT,
            metadata: Metadata::default(),
            fencing_token: None,
            deadline: None,
            owner: None,
        }
    }
}

/// A request to read the state of one name without changing it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
#[must_use]
pub struct InspectRequest {
    /// The name.
    pub name: LockName,
    /// Whether the caller will rely on the holder in the reply.
    ///
    /// If a store promises that grants survive a failover, it then reports a holder only once that
    /// is true of this one. The lease does not change. Other stores ignore this.
    pub confirm: bool,
}

impl InspectRequest {
    /// Creates a request.
    pub const fn new(name: LockName) -> Self {
        Self { name, confirm: false }
    }
}

/// An opaque position in a listing, meaningful only to the store that returned it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Cursor(Vec<u8>);

impl Cursor {
    /// Creates a cursor from store-specific bytes.
    #[must_use]
    pub fn new(bytes: impl Into<Vec<u8>>) -> Self {
        Self(bytes.into())
    }

    /// Returns the store-specific bytes.
    #[must_use]
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }
}

/// A request for one page of the held locks and foreign values whose names start with a prefix.
///
/// A lock held throughout the listing appears at least once. The order is unspecified.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
#[must_use]
pub struct ListRequest {
    /// The name prefix. An empty prefix matches all names.
    pub prefix: Vec<u8>,
    /// The position to resume from, or `None` for the first page.
    pub cursor: Option<Cursor>,
    /// The approximate page size. A short or empty page is not necessarily the last.
    pub limit: usize,
}

impl ListRequest {
    /// The maximum page size.
    pub const MAX_LIMIT: usize = 1_000;

    /// Creates a request for the first page.
    pub fn new(prefix: impl Into<Vec<u8>>) -> Self {
        Self { prefix: prefix.into(), cursor: None, limit: 100 }
    }
}

/// A request to release a name without its token. This deliberately breaks mutual exclusion.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
#[must_use]
pub struct ForceReleaseRequest {
    /// The name.
    pub name: LockName,
    /// How long the record outlives the release.
    pub retain: Retain,
}

impl ForceReleaseRequest {
    /// Creates a request with the default retention.
    pub const fn new(name: LockName) -> Self {
        Self { name, retain: Retain::DEFAULT }
    }
}

/// A request that asks the holder to release a name. It never ends the lease itself.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
#[must_use]
pub struct RevokeRequest {
    /// The name.
    pub name: LockName,
}

impl RevokeRequest {
    /// Creates a request.
    pub const fn new(name: LockName) -> Self {
        Self { name }
    }
}
