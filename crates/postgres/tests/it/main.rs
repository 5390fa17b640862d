//! Tests the PostgreSQL store on real servers.
#![allow(clippy::unwrap_used)]

mod batching;
mod conformance;
mod connecting;
mod doctor;
mod durability;
mod growth;
mod passwords;
mod paused_client;
mod prepared;
mod support;
mod table;
mod tls;
mod wakeups;
