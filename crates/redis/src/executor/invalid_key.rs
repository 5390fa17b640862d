//! Finds the auxiliary key behind a script's `WRONGTYPE` error, which the server does not name.

use std::error::Error as _;

use fencelock_core::Moment;
use fencelock_store::StoreError;

use super::{Executor, detect};
use crate::protocol::request::Request;

/// A string that must contain a number.
const COUNTER: &str = "fencing counter";

/// Names the key with invalid data. Returns any other error unchanged.
pub(super) async fn explain(
    executor: &Executor,
    failed: &Request,
    error: StoreError,
    by: Moment,
) -> StoreError {
    let is_wrong_type =
        error.source().is_some_and(|cause| cause.to_string().starts_with("WRONGTYPE "));
    if !is_wrong_type {
        return error;
    }

    let invalid = |place: String| {
        let at = executor.connections.at();
        let message = format!("{at} has invalid data in {place}; repair that key");
        StoreError::new(error.kind(), error.outcome(), message).reachable()
    };

    let mut unreadable = Vec::new();
    for (index, key) in failed.keys().into_iter().enumerate() {
        let Some(expected) = expected(executor, key, index) else { continue };
        let name = format!("`{}`", String::from_utf8_lossy(key).escape_debug());
        match detect::sample(executor, key, by).await {
            None => unreadable.push(name),
            Some(sample) if sample.kind == "none" || sample.kind == expected => {}
            Some(sample) if expected == COUNTER && sample.is_number() => {}
            Some(sample) => {
                return invalid(format!("the key {name} (a {}, not a {expected})", sample.kind));
            }
        }
    }

    if unreadable.is_empty() { error } else { invalid(unreadable.join(" or ")) }
}

/// Returns the type of an auxiliary key. Keys whose names contain a secret token are left out.
fn expected(executor: &Executor, key: &[u8], index: usize) -> Option<&'static str> {
    let starts = |text: &str| key.starts_with(text.as_bytes());
    let ends = |text: &str| key.ends_with(text.as_bytes());

    if index == 0 {
        // Except in `init`, the first key is a lock, which can have any name.
        ends("!boot").then_some("string")
    } else if let Some(counter) = &executor.fence_key {
        counter.is(key).then_some(COUNTER)
    } else if starts("redisson_lock_token:") {
        Some(COUNTER)
    } else if starts("redisson_lock_queue:") {
        Some("list")
    } else if starts("redisson_lock_timeout:") || ends(":timeout") || ends(":fencelock_permits") {
        Some("zset")
    } else if ends(":fencelock_hold:index") || ends(":fencelock_steps") {
        Some("hash")
    } else {
        None
    }
}
