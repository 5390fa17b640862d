//! Detects self-deadlock: a command started by `fencelock run` requests the lock that this `run`
//! holds.
//!
//! The environment is only a hint, and the holder that the store reports decides. The same name in
//! another store or dialect is a different lock, which may be nested.

use std::env;
use std::process;

use fencelock::{
    Error,
    admin::{HolderView, Kind},
};

use crate::child::parent_of;

/// Returns whether this process runs under a `run`.
pub(crate) fn is_nested() -> bool {
    env::var_os(VARIABLE).is_some()
}

/// Returns whether waiting would deadlock, because the enclosing `run` holds the lock.
pub(crate) fn would_deadlock(error: &Error) -> bool {
    let Some(names) = error.names() else { return false };
    let Some(holder) = error.holder() else { return false };
    if !error.is_wait_expired() {
        return false;
    }

    let exported = env::var(VARIABLE).unwrap_or_default();
    let is_exported = names.iter().any(|name| {
        let hex = hex::encode(name.as_bytes());
        exported.lines().any(|line| line.as_bytes() == name.as_bytes() || line == hex)
    });
    is_exported && is_holder(holder) && !others_may_release(holder)
}

/// Returns whether `holder` is an ancestor of this process.
pub(crate) fn is_holder(holder: &HolderView) -> bool {
    let Some(pid) = holder.pid else { return false };
    if !is_nested() {
        return false;
    }

    let here = rustix::system::uname().nodename().to_string_lossy().into_owned();
    holder.host.as_ref() == Some(&here) && is_ancestor(pid)
}

/// Returns whether other holders have permits and may release enough of them.
fn others_may_release(holder: &HolderView) -> bool {
    let holders = holder.sharing.as_ref().map_or(1, |sharing| sharing.holders);
    holder.kind == Kind::Semaphore && holders > 1
}

fn is_ancestor(wanted: u32) -> bool {
    let mut pid = process::id();
    for _ in 0..GENERATIONS_MAX {
        match parent_of(pid) {
            Some(parent) if parent == wanted => return true,
            Some(parent) => pid = parent,
            None => return false,
        }
    }
    false
}

/// The lock names that `run` exports, one per line.
const VARIABLE: &str = "FENCELOCK_NAME";
/// Bounds the search, because the chain of parents can change while it is read.
const GENERATIONS_MAX: usize = 64;
