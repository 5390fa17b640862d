//! A Fencelock store for Redis and Valkey.
//!
//! Start with [`RedisStore`]. A [`RedisUrl`] selects a single server, Sentinel or Cluster, and a
//! [`Dialect`] selects the lock format. The dialect translates each operation into a script or
//! command and parses the reply.
//!
//! The Lua scripts implement the same rules as [`LockTable`](fencelock_core::LockTable), and tests
//! compare the two. This crate keeps no lock state and never modifies a value
//! that it cannot parse.
//!
//! TLS uses the rustls provider that the program has installed, or else that of the default feature
//! `ring`.
//!
//! # Limits
//!
//! - On a cluster, clock steps are not detected, and an acquire carries no deadline for the server
//!   to check. One that arrives after its caller has given up can take the lock, which then stays
//!   held until the client's background release arrives or the lease expires.
//! - When a slot moves, its waiters keep their positions. During the move, callers poll instead of
//!   starting a new queue, and a listing may miss or repeat the slot's names.
//! - After the server's clock steps back, a native ticket cannot be adopted while its fencing token
//!   is over ten seconds ahead of that clock.
//! - With more than eight shared holders, the remaining time that a contender sees is a lower
//!   bound. Inspection stays exact.
//! - A native record remembers the last 32 released shares, and a retried release older than that
//!   returns `Expired`. Plain string formats remember no released tokens, so a retried release that
//!   finds no key returns `Unknown`.
//! - If the replica that a Sentinel has selected is frozen or cut off, requests wait until it
//!   answers or Sentinel's `failover-timeout` ends. If it rejects its promotion, clients that saw
//!   the failover start return to the old primary after about 7 s, and later clients wait for the
//!   timeout.
//! - After a manual swap under Sentinel, the Sentinels name a replica for tens of seconds, during
//!   which requests fail and leases expire.
//! - Releases are never acknowledged, so one that a failover loses leaves the lock held until it
//!   expires.
//!
//! # Denied requests
//!
//! A denied acquire holds nothing, and an acquire is denied if the user could not release the lock.
//! The exception is a single name in a string dialect other than `redislock-fenced`. That acquire
//! is one `SET`, which cannot check the permission to release. A client with a password therefore
//! checks it separately until its first grant (always, in `python-redis-lock`), and one without a
//! password skips the check.
//!
//! If a release is denied anyway, as after an ACL change, the lock stays held until its TTL
//! expires. On a native lock with waiters, a denial can also leave a queue entry, a completed
//! hand-off, or a partly renewed or released set.
#![forbid(unsafe_code)]
#![cfg_attr(docsrs, feature(doc_cfg))]

// Layers, from the bottom up. A module imports only those before it:
//
//   error, notice, eviction, keys, config, protocol, connection, topology, executor, dialects,
//   doctor, store
//
// The path of `notice` is a `tracing` target that users filter on.
mod announced;
mod config;
mod connection;
mod dialects;
mod doctor;
mod error;
mod eviction;
mod executor;
#[cfg(any(test, fuzzing))]
#[doc(hidden)]
pub mod fuzz;
mod keys;
mod notice;
mod protocol;
mod store;
mod sys;
mod topology;

pub use fencelock_store::{Credentials, CredentialsProvider};

pub use self::{
    config::url::{Acknowledge, RedisUrl, url_from_connection_info},
    dialects::{
        Dialect, UnknownDialect,
        native::{IfUsed, Initialised},
    },
    store::{RedisStore, RedisStoreBuilder},
};
