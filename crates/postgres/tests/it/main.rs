//! Tests the PostgreSQL store on real servers.
#![allow(clippy::unwrap_used)]

mod batching;
mod conformance;
mod doctor;
mod durability;
mod growth;
mod paused_client;
mod support;
mod table;
mod wakeups;
