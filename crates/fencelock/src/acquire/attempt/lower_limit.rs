//! Tells a caller that a semaphore's stored limit keeps it below its own.

use fencelock_core::{AcquireRequest, Acquired, Mode, Queued};
use fencelock_store::warn_once;

/// Logs a stored limit that is below the request's, once for each semaphore in a process.
pub(super) fn report(request: &AcquireRequest, answer: &Acquired, store: &str) {
    let Mode::Permits { limit: own, .. } = request.mode else { return };
    let Some(stored) = stored_limit(answer).filter(|&stored| stored < own) else { return };

    let name = request.names.first();
    let is_new = warn_once::record("lower limit", &format!("{store} {name}"));
    if is_new {
        tracing::warn!(
            target: "fencelock::limit",
            %store,
            "semaphore `{name}` keeps its stored limit of {stored}, although this client allows \
             {own}; to raise it, use `fencelock resize` or `set_limit`"
        );
    }
}

fn stored_limit(answer: &Acquired) -> Option<u32> {
    match answer {
        Acquired::Granted(grant) => grant.lower_limit,
        Acquired::Busy(busy) | Acquired::Queued(Queued { busy, .. }) => {
            busy.holder.sharing.as_ref()?.limit
        }
        _ => None,
    }
}
