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
// doctor, blocking.
mod acquire;
#[cfg(feature = "blocking")]
pub mod blocking;
mod client;
pub mod doctor;
mod engine;
pub mod fenced;
mod guard;
mod lease;
mod primitives;
mod registry;
mod telemetry;
#[cfg(feature = "tower")]
pub mod tower;
mod types;

pub use fencelock_core::{
    Binding, ChosenToken, ChosenTokenError, Drift, FencingToken, FencingTokenError, ForeignKind,
    Jitter, Kind, LeaseState, LockName, LossReason, Moment, Names, NamesError, Owner, OwnerError,
    ParseNameError, ParseTokenError, ProcessId, RetryStrategy, Token, Ttl, TtlError,
};
pub use fencelock_store::{Capabilities, Clock, Conditional, ManualClock, MemoryStore, Store};

#[cfg(any(test, fuzzing))]
#[doc(hidden)]
pub use self::client::fuzz;
#[cfg(feature = "quorum")]
pub use self::client::{ConnectQuorum, QuorumBuilder, connect_quorum};
#[cfg(feature = "redis")]
pub use self::client::{IfUsed, Initialised};
#[cfg(feature = "serde")]
pub use self::registry::RegistryProperties;
#[cfg(feature = "metrics")]
pub use self::telemetry::describe_metrics;
pub use self::{
    acquire::Attempt,
    client::{
        Client, ClientBuilder, Connect, Danger, RestartGuard, Revoked, Scan, connect, dialects,
    },
    guard::{Guard, Held, Released, TokenLease},
    primitives::{
        AcrossGuard, AcrossHeld, AcrossSlots, Barrier, BarrierPass, Composite, CompositeGuard,
        CompositeHeld, Election, HeldPart, Latch, Leader, Leadership, Leading, LimitChange, Mutex,
        Observation, Observed, Part, Permit, PermitHeld, Queued, ReadGuard, ReadHeld, Reentrant,
        ReentrantGuard, RwLock, Semaphore, WriteGuard,
    },
    registry::{Registry, RegistryGuard, RegistryLock, RegistrySettings},
    types::{
        BusyView, Error, ErrorKind, HolderView, Inspection, Position, Renew, RetryAdvice, RunError,
        SharedToken, SharingView, Ticket, Wait, display_safe,
    },
};
#[cfg(feature = "redis")]
pub use fencelock_redis::url_from_connection_info;
#[cfg(any(feature = "postgres", feature = "redis"))]
pub use fencelock_store::{Credentials, CredentialsProvider};

/// The interface for custom stores, and test helpers: an in-memory store, a manual clock and fault
/// injection.
pub mod store {
    pub use fencelock_store::*;
}
