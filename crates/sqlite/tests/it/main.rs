//! Tests the SQLite store on real files.
#![allow(clippy::unwrap_used)]

mod binding;
mod capacity;
mod checkpoint;
mod conformance;
mod crashes;
mod creation;
mod differential;
mod exclusion;
mod foreign_rows;
mod foreign_tables;
mod newer_layout;
mod permissions;
mod queue;
mod reboot;
mod scheduling;
mod shared_locks;
mod subscriptions;
mod support;
mod sweep;
mod wal;
