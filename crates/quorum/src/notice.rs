//! Warnings about a quorum's configuration, each logged once per process.
//!
//! The command line selects them by their `tracing` targets.

use std::{fmt::Display, time::Duration};

use fencelock_store::warn_once;

/// Warns that a quorum of two nodes tolerates no failure.
pub(crate) fn no_spare(store: &impl Display) {
    let store = store.to_string();
    let is_new = warn_once::record("quorum::no_spare", &store);
    if is_new {
        tracing::warn!(store, "a quorum of two servers tolerates no failure; use three");
    }
}

/// Warns that the client's maximum ttl is not the recorded one.
pub(crate) fn max_ttl_differs(store: &impl Display, own: Duration, recorded: Duration) {
    let store = store.to_string();
    let is_new = warn_once::record("quorum::max_ttl", &store);
    if is_new {
        tracing::warn!(
            target: "fencelock_quorum::max_ttl",
            store,
            "this client's maximum ttl is {own:?}, but the servers have {recorded:?} recorded; all \
             clients must use the same value to be safe across restarts"
        );
    }
}
