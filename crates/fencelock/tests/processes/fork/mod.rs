//! Tests what a forked child does with the guards and waits that it inherits, and with new clients.

mod blocking;
pub(crate) mod child;
mod guards;
mod new_clients;
mod sqlite;
mod waiting;
