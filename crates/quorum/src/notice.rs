//! Warnings about a quorum's configuration, each logged once per process.
//!
//! The command line selects them by their `tracing` targets.

use std::{fmt::Display, sync::Mutex, time::Duration};

use fencelock_store::{fork::PerProcess, rt::IgnorePoison};

/// Warns that a quorum of two nodes tolerates no failure.
pub(crate) fn no_spare(store: &impl Display) {
    if let Some(store) = first_time("no_spare", store) {
        tracing::warn!(store, "a quorum of two servers tolerates no failure; use three");
    }
}

/// Warns that the client's maximum ttl is not the recorded one.
pub(crate) fn max_ttl_differs(store: &impl Display, own: Duration, recorded: Duration) {
    if let Some(store) = first_time("max_ttl", store) {
        tracing::warn!(
            target: "fencelock_quorum::max_ttl",
            store,
            "this client's maximum ttl is {own:?}, but the servers have {recorded:?} recorded; all \
             clients must use the same value to be safe across restarts"
        );
    }
}

/// Returns the store's name, unless this warning has already been logged for it.
fn first_time(warning: &'static str, store: &impl Display) -> Option<String> {
    /// Bounds the memory of a process that opens many stores.
    const MAX: usize = 64;
    static LOGGED: PerProcess<Mutex<Vec<(&str, String)>>> = PerProcess::new();

    let entry = (warning, store.to_string());
    let mut logged = LOGGED.get().lock().ignore_poison();
    if logged.len() >= MAX || logged.contains(&entry) {
        return None;
    }

    logged.push(entry.clone());
    Some(entry.1)
}
