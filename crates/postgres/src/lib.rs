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
//! [`Store`]: fencelock_store::Store
#![forbid(unsafe_code)]

mod builder;
mod config;
mod connect;
mod doctor;
mod error;
mod executor;
mod notifications;
mod sql;
mod store;
mod table;

pub use self::{builder::Builder, store::PostgresStore};
