//! Lets a queued waiter with a chosen token re-take the lock from a holder that carries it.

use std::time::Duration;

use fencelock_core::Busy;

use super::{plan::Plan, polling, wait_state::WaitState};
use crate::{
    guard::Guard,
    types::{Error, metadata},
};

/// How often a queued waiter looks for a holder with its chosen token.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Shortens a waiter's polling interval if it has a chosen token.
pub(super) fn interval(plan: &Plan, usual: Duration) -> Duration {
    if plan.chosen_token().is_some() { usual.min(POLL_INTERVAL) } else { usual }
}

/// Attempts a re-take if the holder in a busy reply carries the waiter's chosen token.
pub(super) async fn if_carried(
    wait: &mut WaitState<'_>,
    busy: &Busy,
) -> Result<Option<Guard>, Error> {
    match wait.plan.chosen_token() {
        Some(chosen) if metadata::carries(&busy.holder.metadata, chosen) => {
            Box::pin(polling::lock_if_free(wait)).await
        }
        _ => Ok(None),
    }
}
