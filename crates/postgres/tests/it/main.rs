//! Tests the PostgreSQL store on real servers.
#![allow(clippy::unwrap_used)]

mod batching;
mod conformance;
mod connecting;
mod crowding;
mod doctor;
mod durability;
mod growth;
mod lost_statements;
mod new_names;
mod passwords;
mod paused_client;
mod polls;
mod pooled_statements;
mod prepared;
mod refusals;
mod role_settings;
mod round_trips;
mod single_statement;
mod slow_commits;
mod slow_requests;
mod support;
mod table;
mod tls;
mod wakeups;

fencelock_testkit::hide_home!();
