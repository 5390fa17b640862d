//! Remembers which warnings this process has logged, so that each appears once for each store.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Mutex,
};

use crate::{fork::PerProcess, rt::IgnorePoison};

/// Bounds the memory and the log of a process that opens many stores. Each kind of warning has this
/// much room, so that a frequent one cannot silence another.
const STORES_MAX: usize = 64;

/// Records a warning about `store`, and returns whether the caller should log it.
///
/// Returns `false` if this `kind` was already recorded for the store, or for too many others.
#[must_use]
pub fn record(kind: &'static str, store: &str) -> bool {
    static LOGGED: PerProcess<Mutex<BTreeMap<&str, BTreeSet<String>>>> = PerProcess::new();

    let mut logged = LOGGED.get().lock().ignore_poison();
    let stores = logged.entry(kind).or_default();
    if stores.len() >= STORES_MAX {
        return false;
    }

    stores.insert(store.to_owned())
}
