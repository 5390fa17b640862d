//! Decides when the stores read the system's certificate authorities.
//!
//! On Linux, they are files that each connection rereads. On macOS, a read takes about 300 ms and
//! can crash a forked child. Outside Linux, the first read that finds any therefore serves every
//! store until the process exits, and children inherit it.
//!
//! To test that on Linux, set `TEST_FENCELOCK_PORTABLE`. Release builds ignore that variable.

use std::sync::Mutex;

use once_cell::race::OnceBox;

use crate::{
    fork::{self, PerProcess},
    rt::IgnorePoison,
};

/// The certificates in DER, so that this crate needs no TLS library.
static CACHED: OnceBox<Vec<Vec<u8>>> = OnceBox::new();
/// Makes other threads wait for a read instead of repeating it.
static READING: PerProcess<Mutex<()>> = PerProcess::new();

/// Returns whether the authorities are read only once. If so, a store must call [`system`] when it
/// is built, because its first connection has a deadline and may be made in a child.
#[must_use]
pub fn are_cached() -> bool {
    if cfg!(target_os = "linux") {
        cfg!(debug_assertions) && std::env::var_os("TEST_FENCELOCK_PORTABLE").is_some()
    } else {
        true
    }
}

/// Returns the system's authorities, from the cache or else from `read`.
pub fn system<C>(read: impl FnOnce() -> Vec<C>) -> Vec<C>
where
    C: AsRef<[u8]> + From<Vec<u8>>,
{
    if !are_cached() {
        return read();
    }

    // Only a read needs the locks, which could otherwise hold up a connection during a fork.
    let cached = || CACHED.get().map(|all| all.iter().cloned().map(C::from).collect());
    if let Some(found) = cached() {
        return found;
    }

    // A fork waits until the result is stored, so that the child need not read.
    let _delay = fork::delay_for_authorities();
    let _reading = READING.get().lock().ignore_poison();
    if let Some(found) = cached() {
        return found;
    }

    // Caching a failed read would make every server untrusted until a restart.
    let found = read();
    if !found.is_empty() {
        let encoded = found.iter().map(|certificate| certificate.as_ref().to_vec()).collect();
        CACHED.get_or_init(|| Box::new(encoded));
    }
    found
}
