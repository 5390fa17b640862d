//! Holders and foreign values, as reported by a store.

use alloc::{sync::Arc, vec::Vec};
use core::{fmt, time::Duration};

use crate::{FencingToken, Kind, LockName, Metadata, Owner, Token};

/// The secret bytes that identify a holder in the store: an encoded [`Token`] or another library's
/// value.
///
/// `Debug` shows only the length.
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct Proof(Vec<u8>);

impl Proof {
    /// Creates a proof from raw bytes.
    #[must_use]
    pub fn new(bytes: impl Into<Vec<u8>>) -> Self {
        Self(bytes.into())
    }

    /// Builds the redislock value for a random token: its base64url form, then the metadata.
    #[must_use]
    pub fn from_value(token: Token, metadata: &Metadata) -> Self {
        Self([token.reveal_base64url().as_bytes(), metadata.as_bytes()].concat())
    }

    /// Returns the secret bytes. Never log them.
    #[must_use]
    pub fn reveal(&self) -> &[u8] {
        &self.0
    }
}

impl From<Token> for Proof {
    fn from(token: Token) -> Self {
        Self(token.to_hex().to_vec())
    }
}

impl fmt::Debug for Proof {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Proof({} bytes)", self.0.len())
    }
}

/// A store's information about the holder of a lock.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Holder {
    /// The kind of lock.
    pub kind: Kind,
    /// The proof of ownership. `None` in replies to contenders.
    pub proof: Option<Proof>,
    /// The holder's metadata.
    pub metadata: Metadata,
    /// The holder's fencing token, if the store issues them.
    pub fencing_token: Option<FencingToken>,
    /// Whether `fencing_token` is left from an earlier grant, because the store has not accepted
    /// one from this holder. Always `false` for a shared lock.
    pub fence_inherited: bool,
    /// Whether the name is only reserved, for a waiter that has yet to be granted its lock.
    pub reserved: bool,
    /// The end of the holder's reserved range of fencing tokens, if any.
    pub last_fence: Option<FencingToken>,
    /// The lease's remaining time. `None` if another tool wrote it without an expiry.
    pub remaining: Option<Duration>,
    /// The number of waiters in the store's queue.
    pub waiting: u32,
    /// Whether a client has requested a release.
    pub revoked: bool,
    /// Whether the lease has no automatic renewal.
    pub unattended: bool,
    /// Details of a shared lock. `None` if the lock is exclusive.
    ///
    /// If set, the other fields describe one of the holders, except for these: `remaining` covers
    /// the longest lease, `revoked` is set if any holder was revoked, and `unattended` is set if no
    /// lease is renewed. A contender's `remaining` may be too short if there are many holders.
    pub sharing: Option<Sharing>,
    /// The stored value, if the store compares whole values. `None` in a reply to a contender.
    pub value: Option<Arc<Proof>>,
}

impl Holder {
    /// Creates a holder for which only the remaining time is known.
    #[must_use]
    pub fn new(remaining: Option<Duration>) -> Self {
        Self {
            kind: Kind::Lock,
            proof: None,
            metadata: Metadata::default(),
            fencing_token: None,
            fence_inherited: false,
            reserved: false,
            last_fence: None,
            remaining,
            waiting: 0,
            revoked: false,
            unattended: false,
            sharing: None,
            value: None,
        }
    }
}

/// A summary of a name's shared holders.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct Sharing {
    /// The number of holders.
    pub holders: u32,
    /// The number of permits held or latch steps completed.
    pub used: u32,
    /// The limit, or `None` if this kind of lock has none.
    pub limit: Option<u32>,
    /// The owner, if the lock is a re-entrant mutex.
    pub owner: Option<Owner>,
    /// Up to [`Sharing::MAX_OTHERS`] other holders, newest first. Set only by inspection.
    pub others: Vec<Holder>,
}

impl Sharing {
    /// The maximum number of additional holders in an inspection, which keeps list pages small.
    pub const MAX_OTHERS: usize = 15;
}

/// A value at a lock's key that this store cannot read as a record.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Foreign {
    /// The name whose key contains the value.
    pub name: LockName,
    /// The kind of value.
    pub kind: ForeignKind,
}

impl Foreign {
    /// Creates a description of a foreign value.
    #[must_use]
    pub const fn new(name: LockName, kind: ForeignKind) -> Self {
        Self { name, kind }
    }
}

/// The kind of a foreign value. No operation modifies such a value, not even a forced release.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ForeignKind {
    /// A string that is not a record.
    String,
    /// A value of another type.
    Type(
        /// The store's name for the type, such as `hash` or `list`.
        Arc<str>,
    ),
    /// A value in another library's format.
    #[doc(alias = "detected format")]
    Looks(
        /// A description, such as `a read lock of Redisson, held by ...`.
        Arc<str>,
    ),
    /// A record of another layout version.
    Version(
        /// The version in the record.
        Arc<str>,
    ),
    /// A held record of another kind of lock.
    Kind(
        /// The kind in the record.
        Arc<str>,
    ),
    /// The key exists, but the store did not reveal its value.
    Unreadable,
}

impl fmt::Display for ForeignKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::String => write!(f, "a string that is not a fencelock record"),
            Self::Type(name) => write!(f, "a value of type {name}"),
            Self::Looks(words) => write!(f, "{words}"),
            Self::Version(version) => {
                write!(f, "a fencelock record of layout version {version}")
            }
            Self::Kind(kind) => write!(f, "a fencelock record of kind {kind}"),
            Self::Unreadable => write!(f, "an unreadable value"),
        }
    }
}
