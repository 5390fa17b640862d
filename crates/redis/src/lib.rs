//! A Fencelock store for Redis and Valkey.
//!
//! Start with [`RedisStore`]. A [`RedisUrl`] selects a single server, Sentinel or Cluster, and a
//! [`Dialect`] selects the lock format. The dialect translates each operation into a script or
//! command and parses the reply.
//!
//! The Lua scripts implement the same rules as [`LockTable`](fencelock_core::LockTable), and tests
//! compare the two. This crate keeps no lock state and never modifies a value
//! that it cannot parse.
#![forbid(unsafe_code)]
#![cfg_attr(docsrs, feature(doc_cfg))]

// Layers, from the bottom up. A module imports only those before it:
//
//   error, notice, eviction, keys, config, protocol, connection, topology, executor, dialects,
//   doctor, store
//
// The paths of `notice` and `eviction` are `tracing` targets that users filter on.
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
