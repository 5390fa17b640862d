//! Tests the PostgreSQL store on real servers.
#![allow(clippy::unwrap_used)]

mod batching;
mod conformance;
mod connecting;
mod crowding;
mod doctor;
mod durability;
mod growth;
mod new_names;
mod passwords;
mod paused_client;
mod polls;
mod prepared;
mod refusals;
mod role_settings;
mod round_trips;
mod single_statement;
mod slow_requests;
mod support;
mod table;
mod tls;
mod wakeups;

/// Hides the developer's `~/.pgpass` and `~/.postgresql`, which the store reads as `psql` does.
#[used]
#[cfg_attr(target_os = "linux", unsafe(link_section = ".init_array"))]
static BEFORE_MAIN: extern "C" fn() = replace_home;

extern "C" fn replace_home() {
    // SAFETY: the program has only one thread before `main`.
    unsafe { std::env::set_var("HOME", env!("CARGO_TARGET_TMPDIR")) };
}
