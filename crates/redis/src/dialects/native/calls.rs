//! Validates and builds the calls that grant, extend or hand off a lease.
//!
//! These calls are subject to the store's [`RestartGuard`], if it has one.

use fencelock_core::{LockName, Names, RenewRequest, Ttl};
use fencelock_store::{StoreError, fork::Lazy};

use crate::{
    connection::{
        Response,
        restart_guard::{Form, RestartGuard},
    },
    executor::Executor,
    protocol::{
        request::{Admission, Request},
        script::Script,
    },
};

fn strict_guard(executor: &Executor) -> Option<&RestartGuard> {
    executor.connections.guard().filter(|guard| guard.form == Form::Scripts)
}

/// Rejects a TTL above the guard's maximum.
pub(super) fn check_ttl(executor: &Executor, ttl: Ttl) -> Result<(), StoreError> {
    match executor.connections.guard() {
        Some(guard) if ttl > guard.max_ttl => Err(too_long(executor, ttl, guard)),
        _ => Ok(()),
    }
}

/// Applies [`RestartGuard::within_max_ttl`] to a batch of renewals.
pub(super) fn within_max_ttl(
    executor: &Executor,
    batch: &[RenewRequest],
) -> Result<Option<Vec<RenewRequest>>, StoreError> {
    let Some(guard) = executor.connections.guard() else { return Ok(None) };
    guard.within_max_ttl(batch).map_err(|longest| too_long(executor, longest, guard))
}

fn too_long(executor: &Executor, ttl: Ttl, guard: &RestartGuard) -> StoreError {
    match executor.connections.check_open() {
        Ok(()) => guard.too_long(ttl, executor.connections.at()),
        Err(closed) => closed,
    }
}

/// Builds a call that can grant a lock, and so must pass the restart guard.
pub(super) fn granting(
    executor: &Executor,
    usual: &'static Lazy<Script>,
    strict: &'static Lazy<Script>,
    names: &Names,
    sizes: (usize, usize),
) -> Request {
    let call = match strict_guard(executor) {
        Some(guard) => guard.call_with_marker(strict, &executor.keys, names.iter(), sizes),
        None => executor.script(usual, names, sizes.0, sizes.1),
    };
    call.admission(Admission::Granting)
}

/// Builds a call that can hand off a lock. It runs during quarantine, so the strict variant checks
/// the marker first.
pub(super) fn hand_off<'n>(
    executor: &Executor,
    usual: &'static Lazy<Script>,
    strict: &'static Lazy<Script>,
    names: impl Iterator<Item = &'n LockName> + Clone,
    sizes: (usize, usize),
) -> Request {
    match strict_guard(executor) {
        Some(guard) => guard
            .call_with_marker(strict, &executor.keys, names, sizes)
            .admission(Admission::WithRunId),
        None => executor.script_on(usual, names, sizes.0, sizes.1),
    }
}

/// Ends a call from [`granting`] or [`hand_off`] with the argument that a strict script expects.
pub(super) fn finish(executor: &Executor, request: &mut Request) {
    if let Some(guard) = strict_guard(executor) {
        guard.push_max_ttl(request);
    }
}

/// Returns the error if a strict script refused a call from [`granting`].
pub(super) fn refusal(executor: &Executor, response: &Response) -> Option<StoreError> {
    strict_guard(executor)?.refusal(response, executor.connections.at())
}
