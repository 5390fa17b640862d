//! Tests what a forked child does with the guards and waits that it inherits, and with new clients.

// Only these builds can behave as either platform.
#[cfg(all(target_os = "linux", debug_assertions))]
mod authorities;
mod blocking;
pub(crate) mod child;
mod guards;
mod new_clients;
mod sqlite;
mod waiting;
