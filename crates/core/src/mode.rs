//! Lock modes, and the kind of lock that each belongs to.
//!
//! ```text
//!   kind        mode            behaviour
//!   Lock        Exclusive       excludes all other holders
//!               Shared          compatible with Shared
//!               Owned(owner)    compatible with the same owner
//!   Semaphore   Permits         compatible up to the limit
//!   Latch       CountDown       one of `count` steps that open the latch
//!               Opening         waits for the latch to open, holding nothing
//!   Barrier     Meeting         waits until `parties` callers are waiting
//! ```
//!
//! A name has one kind at a time. A request for another kind is refused as foreign.

use alloc::vec::Vec;
use core::fmt;

/// How a lease shares its name with other leases. Only [`Mode::Exclusive`] supports several names.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Default)]
#[non_exhaustive]
pub enum Mode {
    /// A mutex or write lock, which excludes all other holders.
    #[default]
    Exclusive,
    /// A read lock, compatible with other read locks.
    Shared,
    /// A re-entrant hold, compatible with holds of the same owner and sharing their fencing token.
    Owned(Owner),
    /// Permits of a semaphore.
    Permits {
        /// The number of permits requested, from 1 to `limit`.
        permits: u32,
        /// The caller's limit on the total. A grant must fit both this and the stored limit, which
        /// this becomes if there is none.
        limit: u32,
    },
    /// One step of a latch. Each step extends the earlier ones, and all remain until the latch
    /// expires.
    CountDown {
        /// The number of steps that open the latch.
        count: u32,
    },
    /// Waits until a latch is open. The grant holds nothing.
    Opening {
        /// The number of steps that open the latch.
        count: u32,
    },
    /// Waits until all parties have reached a barrier.
    #[doc(alias = "barrier")]
    Meeting {
        /// The number of parties.
        parties: u32,
    },
}

impl Mode {
    /// The maximum semaphore limit, which every store and format can represent.
    pub const MAX_LIMIT: u32 = 1_000_000;

    /// The maximum number of latch steps or barrier parties, equal to the limit on shares per name.
    pub const MAX_PARTIES: u32 = 1_024;

    /// Returns the kind of lock that this mode belongs to.
    #[must_use]
    pub const fn kind(&self) -> Kind {
        match self {
            Self::Exclusive | Self::Shared | Self::Owned(_) => Kind::Lock,
            Self::Permits { .. } => Kind::Semaphore,
            Self::CountDown { .. } | Self::Opening { .. } => Kind::Latch,
            Self::Meeting { .. } => Kind::Barrier,
        }
    }

    /// Returns the part of the limit that a lease in this mode uses.
    #[must_use]
    pub const fn weight(&self) -> u32 {
        match self {
            Self::Permits { permits, .. } => *permits,
            Self::Opening { .. } => 0,
            _ => 1,
        }
    }

    /// Returns the limit, or `None` if this kind of lock has none.
    #[must_use]
    pub const fn limit(&self) -> Option<u32> {
        match self {
            Self::Permits { limit, .. } => Some(*limit),
            Self::CountDown { count } | Self::Opening { count } => Some(*count),
            Self::Meeting { parties } => Some(*parties),
            Self::Exclusive | Self::Shared | Self::Owned(_) => None,
        }
    }

    /// Returns `true` if all counts are at least 1, the permits fit the limit, and the limit does
    /// not exceed its maximum.
    #[must_use]
    pub const fn is_valid(&self) -> bool {
        match self {
            Self::Permits { permits, limit } => {
                *permits >= 1 && *permits <= *limit && *limit <= Self::MAX_LIMIT
            }
            Self::CountDown { count }
            | Self::Opening { count }
            | Self::Meeting { parties: count } => *count >= 1 && *count <= Self::MAX_PARTIES,
            Self::Exclusive | Self::Shared | Self::Owned(_) => true,
        }
    }

    /// Returns `true` for [`Mode::Exclusive`].
    #[must_use]
    pub const fn is_exclusive(&self) -> bool {
        matches!(self, Self::Exclusive)
    }
}

/// The kind of lock at a name, which is fixed while it has holders or waiters.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Default, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Kind {
    /// A mutex, read-write lock or re-entrant mutex. These share a kind because they exclude each
    /// other.
    #[default]
    Lock,
    /// A semaphore.
    Semaphore,
    /// A latch.
    Latch,
    /// A barrier.
    Barrier,
}

impl Kind {
    /// All kinds.
    pub const ALL: [Self; 4] = [Self::Lock, Self::Semaphore, Self::Latch, Self::Barrier];

    /// Returns the kind's lower-case name.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Lock => "lock",
            Self::Semaphore => "semaphore",
            Self::Latch => "latch",
            Self::Barrier => "barrier",
        }
    }

    /// Returns `true` if this kind has holders. Latches and barriers are only waited on.
    #[must_use]
    pub const fn is_held(self) -> bool {
        matches!(self, Self::Lock | Self::Semaphore)
    }

    /// Returns the letter that encodes this kind in records.
    #[must_use]
    pub const fn letter(self) -> char {
        match self {
            Self::Lock => 'm',
            Self::Semaphore => 's',
            Self::Latch => 'l',
            Self::Barrier => 'b',
        }
    }

    /// Decodes a kind from its letter.
    #[must_use]
    pub fn from_letter(letter: char) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.letter() == letter)
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// The owner of a re-entrant mutex: an identifier of 1 to 64 bytes, chosen by the caller.
///
/// It is not tied to a thread or process. Any caller with the same identifier can enter.
#[derive(Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Owner(Vec<u8>);

impl Owner {
    /// The maximum length in bytes.
    pub const MAX_BYTES: usize = 64;

    /// Creates an owner from bytes.
    ///
    /// # Errors
    ///
    /// Fails if `bytes` is empty or longer than [`Owner::MAX_BYTES`].
    pub fn new(bytes: impl Into<Vec<u8>>) -> Result<Self, OwnerError> {
        let bytes = bytes.into();
        match bytes.len() {
            1..=Self::MAX_BYTES => Ok(Self(bytes)),
            length => Err(OwnerError { length }),
        }
    }

    /// Returns the raw bytes.
    #[must_use]
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }
}

impl fmt::Debug for Owner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Owner({})", self.0.escape_ascii())
    }
}

/// The owner is empty or too long.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OwnerError {
    length: usize,
}

impl fmt::Display for OwnerError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let most = Owner::MAX_BYTES;
        let length = self.length;
        write!(f, "the owner of a re-entrant lock must be 1 to {most} bytes, not {length}")
    }
}

impl core::error::Error for OwnerError {}
