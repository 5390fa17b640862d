//! Finds the holders that an attempt with a chosen token takes over.
//!
//! A re-take is a compare-and-swap: the attempt inspects the names, then sends one atomic acquire
//! that replaces exactly the holders it saw. A delayed copy of an abandoned attempt therefore
//! cannot displace a later one.

use std::time::Duration;

use fencelock_core::{
    Busy, ChosenToken, Holder, InspectRequest, Inspection, Moment, Names, Proof, RetryStrategy,
};
use fencelock_store::StoreError;

use super::{plan::Plan, polling, wait_state::WaitState};
use crate::{
    engine::Context,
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
            Box::pin(polling::poll(wait, &RetryStrategy::None)).await
        }
        _ => Ok(None),
    }
}

/// Returns the holder of each name if all of them carry `chosen`, and an empty list otherwise.
pub(crate) async fn predecessors(
    context: &Context,
    names: &Names,
    chosen: &ChosenToken,
    limit: Moment,
) -> Result<Vec<Proof>, StoreError> {
    let mut proofs = Vec::new();
    for name in names {
        let request = InspectRequest::new(name.clone());
        let by = context.call_limit(limit);
        let reply = context.call(context.store.inspect(&request, by)).await.result?;
        let Inspection::Held(holder) = reply.answer else { return Ok(Vec::new()) };
        let Some(proof) = proof_if_carrying(holder, chosen) else { return Ok(Vec::new()) };
        proofs.push(proof);
    }
    Ok(proofs)
}

fn proof_if_carrying(holder: Holder, chosen: &ChosenToken) -> Option<Proof> {
    // Every lock with a chosen token expires. Any other value is unrelated data.
    holder.remaining?;
    match holder.value {
        Some(value) => chosen.matches(value.reveal()).then(|| Proof::clone(&value)),
        None if holder.sharing.is_some() => None,
        None => holder.proof.filter(|_| metadata::carries(&holder.metadata, chosen)),
    }
}
