//! Distributed locks with loss notification and fencing tokens.
//!
//! Each lock is a lease. A store (Redis, Valkey or a local SQLite file) grants it for a time to
//! live (TTL), and a background thread, the *keeper*, renews it while the guard exists. The
//! holder's deadline is earlier than the store's expiry, so the holder detects a loss before
//! another client can acquire the lock. Each grant has a higher fencing token than the last, which
//! lets the protected resource reject stale writes.
//!
//! # Examples
//!
//! Run work under a lock, cancelling it if the lock is lost:
//!
//! ```
//! # async fn charge(token: Option<fencelock::FencingToken>) -> u32 { token.map_or(0, |_| 42) }
//! # async fn example() -> Result<(), fencelock::Error> {
//! let locks = fencelock::connect("memory:").await?;
//! let receipt = locks
//!     .mutex("invoice:42")
//!     .run(|held| async move { charge(held.fencing_token()).await })
//!     .await?;
//! assert_eq!(receipt, 42);
//! # Ok(()) }
//! # tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(example()).unwrap();
//! ```
//!
//! Or hold a guard:
//!
//! ```
//! use std::time::Duration;
//!
//! # async fn example() -> Result<(), fencelock::Error> {
//! let locks = fencelock::connect("memory:").await?;
//! let guard = locks.mutex("invoice:42").wait(Duration::from_secs(3)).lock().await?;
//! if guard.is_valid() {
//!     // ...
//! }
//! assert_eq!(guard.release().await, fencelock::Released::Held);
//! # Ok(()) }
//! # tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(example()).unwrap();
//! ```
//!
//! In the examples on individual methods, `locks` is a [`Client`] created as above.
//!
//! # Choosing a primitive
//!
//! | Goal | Use |
//! |---|---|
//! | Exclusive access | [`Client::mutex`], or [`Client::mutexes`] for several names at once |
//! | Many readers or one writer | [`Client::rwlock`] |
//! | Limit concurrency | [`Client::semaphore`] |
//! | Let the same job lock again | [`Client::reentrant`] |
//! | Wait for a number of steps to finish | [`Client::latch`] |
//! | Wait for all participants to arrive | [`Client::barrier`] |
//! | Elect a leader | [`Client::election`] |
//! | Hold several locks as one | [`Client::all_of`] |
//!
//! # Guarantees
//!
//! A lease is exclusive while [`Guard::is_valid`] returns `true`, provided clock rates differ by
//! less than the configured [`Drift`] and the store loses no records. This does *not* cover a write
//! that takes effect after the check, for example because the process was paused. Protect such
//! writes with fencing tokens; the [`fenced`] module shows how a resource checks them.
#![deny(unsafe_code)]
#![cfg_attr(docsrs, feature(doc_cfg))]

// Layers, from the bottom up. Each imports only from those before it:
// types, telemetry, fenced, lease, engine, guard, acquire, client, primitives, registry, tower,
// doctor, blocking, compat.
mod acquire;
#[cfg(feature = "blocking")]
pub mod blocking;
mod client;
mod compat;
pub mod doctor;
mod engine;
pub mod fenced;
mod guard;
mod lease;
mod primitives;
pub mod registry;
mod telemetry;
#[cfg(feature = "tower")]
pub mod tower;
mod types;

pub use fencelock_core::{FencingToken, LockName, LossReason};

#[cfg(feature = "quorum")]
pub use self::client::connect_quorum;
#[cfg(any(test, fuzzing))]
#[doc(hidden)]
pub use self::client::fuzz;
pub use self::{
    acquire::Attempt,
    client::{Client, connect},
    guard::{Guard, Held, Released},
    primitives::{Election, Mutex, RwLock, Semaphore},
    types::{Error, ErrorKind, Wait},
};

/// Inspecting, listing, revoking and force-releasing locks.
///
/// Start with [`Client::inspect`], [`Client::scan`], [`Client::revoke`] or [`Client::danger`].
pub mod admin {
    pub use fencelock_core::{ForeignKind, Kind};
    pub use fencelock_store::Conditional;

    #[cfg(feature = "redis")]
    pub use crate::client::{IfUsed, Initialised};
    pub use crate::{
        client::{Danger, Revoked, Scan},
        types::{BusyView, HolderView, Inspection, Position, SharingView, display_safe},
    };
}

/// Client builders, and the values that client and lock options take.
///
/// Start with [`Client::builder`]. Each lock's options are methods, such as [`Mutex::ttl`].
pub mod config {
    pub use fencelock_core::{Binding, Drift, Jitter, ProcessId, RetryStrategy, Ttl};
    #[cfg(feature = "redis")]
    pub use fencelock_redis::url_from_connection_info;
    #[cfg(any(feature = "postgres", feature = "redis"))]
    pub use fencelock_store::{Credentials, CredentialsProvider};

    #[cfg(feature = "quorum")]
    pub use crate::client::{ConnectQuorum, QuorumBuilder};
    #[cfg(feature = "metrics")]
    pub use crate::telemetry::describe_metrics;
    pub use crate::{
        client::{ClientBuilder, Connect, RestartGuard, dialects},
        types::Renew,
    };
}

/// The leader's and the observers' views of an [`Election`].
pub mod election {
    pub use crate::primitives::{Leader, Leadership, Leading, Observation, Observed};
}

/// Retry advice for an [`Error`], and the errors of parsers and recoverable work.
pub mod error {
    pub use fencelock_core::{
        ChosenTokenError, FencingTokenError, NamesError, OwnerError, ParseNameError,
        ParseTokenError, TtlError,
    };

    pub use crate::types::{RetryAdvice, RunError};
}

/// The interface for custom stores. Implement [`Store`](store::Store), and pass your store to
/// [`Client::with_store`].
pub mod store {
    pub use fencelock_store::*;
}

/// More primitives, their guards, and the values that every guard returns.
///
/// Each primitive is created by a method of [`Client`], such as [`Client::latch`].
pub mod sync {
    pub use fencelock_core::{LeaseState, Moment, Names};

    pub use crate::primitives::{
        AcrossGuard, AcrossHeld, AcrossSlots, Barrier, BarrierWaitResult, Composite,
        CompositeGuard, CompositeHeld, HeldPart, Latch, LimitChange, Part, Permit, PermitHeld,
        Queued, ReadGuard, ReadHeld, Reentrant, ReentrantGuard, WriteGuard,
    };
}

/// Helpers for testing code that uses locks: an in-memory store, a manual clock and fault
/// injection.
pub mod testing {
    pub use fencelock_store::{Fault, FaultyStore, ManualClock, MemoryStore, Operation};
}

/// Values that identify a lease or its owner, for example to pass it to another process.
///
/// A [`Token`](token::Token) is the secret that renews and releases a lease. The public number that
/// a resource checks is a [`FencingToken`].
pub mod token {
    pub use fencelock_core::{ChosenToken, Owner, Token};

    pub use crate::{
        guard::TokenLease,
        types::{SharedToken, Ticket},
    };
}

// Released paths. `tests/released_paths.rs` names each of them.
#[cfg(feature = "metrics")]
#[doc(hidden)]
pub use self::config::describe_metrics;
#[cfg(feature = "quorum")]
#[doc(hidden)]
pub use self::config::{ConnectQuorum, QuorumBuilder};
#[cfg(feature = "serde")]
#[doc(hidden)]
pub use self::registry::RegistryProperties;
#[doc(hidden)]
pub use self::{
    admin::{
        BusyView, Conditional, Danger, ForeignKind, HolderView, Inspection, Kind, Position,
        Revoked, Scan, SharingView, display_safe,
    },
    config::{
        Binding, ClientBuilder, Connect, Drift, Jitter, ProcessId, Renew, RestartGuard,
        RetryStrategy, Ttl, dialects,
    },
    election::{Leader, Leadership, Leading, Observation, Observed},
    error::{
        ChosenTokenError, FencingTokenError, NamesError, OwnerError, ParseNameError,
        ParseTokenError, RetryAdvice, RunError, TtlError,
    },
    registry::{Registry, RegistryGuard, RegistryLock, RegistrySettings},
    store::{Capabilities, Clock, Store},
    sync::{
        AcrossGuard, AcrossHeld, AcrossSlots, Barrier, BarrierWaitResult as BarrierPass, Composite,
        CompositeGuard, CompositeHeld, HeldPart, Latch, LeaseState, LimitChange, Moment, Names,
        Part, Permit, PermitHeld, Queued, ReadGuard, ReadHeld, Reentrant, ReentrantGuard,
        WriteGuard,
    },
    testing::{ManualClock, MemoryStore},
    token::{ChosenToken, Owner, SharedToken, Ticket, Token, TokenLease},
};
#[cfg(feature = "redis")]
#[doc(hidden)]
pub use self::{
    admin::{IfUsed, Initialised},
    config::{Credentials, CredentialsProvider, url_from_connection_info},
};
