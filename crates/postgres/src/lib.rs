//! A Fencelock [`Store`] in a PostgreSQL table.
//!
//! [`PostgresStore`] keeps one row per lock name. Each request is a short transaction that locks the
//! rows, applies [`Rules`](fencelock_core::Rules) and commits durably, so a grant survives a crash
//! of the server. Requests need no session state, so they also work through a pooler in transaction
//! mode. The first acquire creates the table.
//!
//! Most programs enable the `postgres` feature of `fencelock` and pass a `postgres://` URL to
//! `fencelock::connect` instead of using this crate.
//!
//! TLS uses the rustls provider that the program has installed, or else that of the default feature
//! `ring`.
//!
//! # Durability
//!
//! A transaction that grants, extends or confirms a lease commits with `synchronous_commit = on`,
//! or with `remote_apply` if the role has that. A change to a queue does not wait for the disk, and
//! neither does a release that grants nothing and has at most a minute of its lease left.
//!
//! If the wait for a replica is cancelled, PostgreSQL reports success with a warning, and the row
//! becomes visible. The store treats that as an unknown outcome and notifies no waiter. A resent
//! request writes the row again, so it is granted only after a commit that the replica confirmed.
//! A waiter that polls may leave that commit to the extension of its claim. An inspection reports the
//! visible row.
//!
//! If a process exits while its commit waits for an unreachable replica, its connection stays in
//! use until the replica returns, and that name can then stay held for its TTL.
//!
//! # Columns
//!
//! `record` and `queue` hold the lock's state in a binary format, and the other columns serve for
//! monitoring. `holder` has one `key=value` line for each item of metadata, and `fencing_token` is
//! the highest one issued or reserved.
//!
//! [`Store`]: fencelock_store::Store
#![deny(unsafe_code)]

mod builder;
mod config;
mod connect;
mod doctor;
mod error;
mod executor;
mod notifications;
mod sql;
mod store;
mod sys;
mod table;

#[doc(hidden)] // For the command line.
pub use self::config::Variables;
pub use self::{builder::Builder, store::PostgresStore};
