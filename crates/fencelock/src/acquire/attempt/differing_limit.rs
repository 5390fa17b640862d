//! Tells a caller which limit applies if a semaphore's stored one differs from its own.

use fencelock_core::{AcquireRequest, Acquired, Mode, Queued};
use fencelock_store::warn_once;

/// Warns of a lower stored limit, and makes a busy reply show the caller's own limit if that is lower.
pub(super) fn reconcile(request: &AcquireRequest, answer: &mut Acquired, store: &str) {
    let Mode::Permits { limit: own, .. } = request.mode else { return };

    let stored = match answer {
        Acquired::Granted(grant) => grant.lower_limit,
        Acquired::Busy(busy) | Acquired::Queued(Queued { busy, .. }) => {
            let Some(sharing) = &mut busy.holder.sharing else { return };
            sharing.limit = sharing.limit.map(|stored| stored.min(own));
            sharing.limit
        }
        _ => None,
    };

    if let Some(stored) = stored.filter(|&stored| stored < own) {
        warn(request, stored, own, store);
    }
}

/// Logs once for each semaphore, up to the number of warnings that `warn_once` allows a process.
fn warn(request: &AcquireRequest, stored: u32, own: u32, store: &str) {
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
