//! The features of a store or dialect. Rule 10 of the [contract](crate::Store#contract) covers
//! requests for missing features.

use std::time::Duration;

use fencelock_core::{Mode, Ttl};

/// The features that a store supports, as far as they are known before connecting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Capabilities {
    /// The name of the storage format, such as `native` or `plain`.
    pub dialect: &'static str,
    /// Grants carry a fencing token.
    pub fencing: bool,
    /// Clients can write fencing tokens, through [`Store::raise_fence`](crate::Store::raise_fence),
    /// a proposal in an acquire, or a heal.
    pub writes_fences: bool,
    /// Holder metadata is stored.
    pub metadata: bool,
    /// The last released token is stored, so a resent release returns `Held` and a delayed acquire
    /// is refused.
    pub remembers_tokens: bool,
    /// Replies include the store's time, and request deadlines are enforced.
    pub store_time: bool,
    /// A lease can be bound to processes of this machine.
    pub binding: bool,
    /// The store has wait queues, hands a released lock to the next waiter, and can reserve ranges
    /// of fencing tokens.
    pub queue: bool,
    /// The supported lock modes.
    pub modes: Modes,
    /// [`Store::revoke`](crate::Store::revoke) is supported.
    pub revoke: bool,
    /// [`Store::listen`](crate::Store::listen) is supported. Without `queue`, only `barging`
    /// waiters are woken, to retry rather than with a grant.
    pub wakeups: bool,
    /// Whether `wakeups` come from holders' release notifications instead of a queue.
    ///
    /// If so, a caller that asked to be queued for a busy name is woken by a release, one waiter
    /// per listener at a time, and retries with the same token.
    pub hints: Hints,
    /// All names use one clock, so a reply's time applies to every name. This is false if names are
    /// spread across servers.
    pub one_clock: bool,
    /// The maximum number of names in one atomic acquire.
    pub max_names: usize,
    /// The longest TTL that a request may ask for. A quorum or a restart guard lowers it.
    pub max_ttl: Ttl,
    /// An acquire can take over the holders named in
    /// [`replaces`](fencelock_core::AcquireRequest::replaces), which chosen tokens need.
    pub chosen_tokens: bool,
    /// A lock is one value, the token followed by the metadata, and a request that carries a
    /// `value` is compared with all of it. True for the redislock dialects.
    pub whole_values: bool,
    /// [`Store::if_held`](crate::Store::if_held) is supported.
    pub conditional: bool,
    /// The time that a request needs for replicas or disks to acknowledge its grant, if the store
    /// is configured to wait for them.
    pub acknowledgement: Duration,
}

/// Which holders publish release notifications, in dialects that leave this to the holder.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Hints {
    /// No holders do, or the store sends its own wakeups for a queue or ballot.
    None,
    /// Some holders do, so waiters must still poll at the usual rate.
    Some,
    /// All holders do, so waiters poll only when the lease should have expired.
    All,
}

/// The lock modes that a store supports. Other modes fail with `Unsupported`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Modes {
    /// Supports [`Mode::Exclusive`].
    pub exclusive: bool,
    /// Supports [`Mode::Shared`].
    pub shared: bool,
    /// Supports [`Store::downgrade`](crate::Store::downgrade), from exclusive to shared.
    pub downgrade: bool,
    /// Supports [`Mode::Owned`].
    pub owned: bool,
    /// Supports [`Mode::Permits`].
    pub permits: bool,
    /// Supports [`Store::set_limit`](crate::Store::set_limit).
    pub set_limit: bool,
    /// Supports [`Mode::CountDown`] and [`Mode::Opening`].
    pub latch: bool,
    /// A latch is open until [`Store::set_limit`](crate::Store::set_limit) sets its count. In other
    /// stores, a latch needs no set-up.
    pub latch_set_up: bool,
    /// Supports [`Mode::Meeting`].
    pub barrier: bool,
}

impl Modes {
    /// No modes.
    pub const NONE: Self = Self {
        exclusive: false,
        shared: false,
        downgrade: false,
        owned: false,
        permits: false,
        set_limit: false,
        latch: false,
        latch_set_up: false,
        barrier: false,
    };

    /// Only mutexes.
    pub const EXCLUSIVE: Self = Self { exclusive: true, ..Self::NONE };

    /// All modes.
    pub const ALL: Self = Self {
        exclusive: true,
        shared: true,
        downgrade: true,
        owned: true,
        permits: true,
        set_limit: true,
        latch: true,
        latch_set_up: false,
        barrier: true,
    };

    /// Returns `true` if `mode` is supported.
    #[must_use]
    pub const fn supports(&self, mode: &Mode) -> bool {
        match mode {
            Mode::Exclusive => self.exclusive,
            Mode::Shared => self.shared,
            Mode::Owned(_) => self.owned,
            Mode::Permits { .. } => self.permits,
            Mode::CountDown { .. } | Mode::Opening { .. } => self.latch,
            Mode::Meeting { .. } => self.barrier,
            _ => false,
        }
    }

    /// Returns `true` if any mode with several holders is supported.
    #[must_use]
    pub const fn any_shared(&self) -> bool {
        self.shared || self.owned || self.permits || self.latch || self.barrier
    }
}

impl Capabilities {
    /// Returns the capabilities of a full-featured format named `dialect`.
    ///
    /// Binding, queues, revocation and wakeups are off; a store enables those that it supports.
    #[must_use]
    pub const fn full(dialect: &'static str) -> Self {
        Self {
            dialect,
            fencing: true,
            writes_fences: true,
            metadata: true,
            remembers_tokens: true,
            store_time: true,
            binding: false,
            queue: false,
            modes: Modes::EXCLUSIVE,
            revoke: false,
            wakeups: false,
            hints: Hints::None,
            one_clock: true,
            max_names: fencelock_core::Names::MAX,
            max_ttl: Ttl::MAX,
            chosen_tokens: false,
            whole_values: false,
            conditional: false,
            acknowledgement: Duration::ZERO,
        }
    }

    /// Returns the capabilities of a format named `dialect` that stores only a token with a TTL.
    #[must_use]
    pub const fn minimal(dialect: &'static str) -> Self {
        Self {
            fencing: false,
            writes_fences: false,
            metadata: false,
            remembers_tokens: false,
            store_time: false,
            ..Self::full(dialect)
        }
    }
}
