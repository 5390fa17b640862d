//! Tests the SQLite store on real files.
#![allow(clippy::unwrap_used)]

mod common;
mod conformance;
mod differential;
mod file;
mod growth;
mod permissions;
mod processes;
mod queue;
mod scheduling;
mod subscriptions;
mod wal;
