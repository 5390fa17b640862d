//! Finds the holders that an attempt with a chosen token takes over.
//!
//! A re-take is a compare-and-swap: the attempt inspects the names, then sends one atomic acquire
//! that replaces exactly the holders it saw. A delayed copy of an abandoned attempt therefore
//! cannot displace a later one.

use fencelock_core::{ChosenToken, Holder, InspectRequest, Inspection, Moment, Names, Proof};
use fencelock_store::StoreError;

use crate::{engine::Context, types::metadata};

/// Returns the holder of each name if all of them carry `chosen`, and an empty list otherwise.
pub(super) async fn find(
    context: &Context,
    names: &Names,
    chosen: &ChosenToken,
    limit: Moment,
) -> Result<Vec<Proof>, StoreError> {
    let mut proofs = Vec::new();
    for name in names {
        let request = InspectRequest::new(name.clone());
        let by = context.timeouts().single(limit);
        let reply = context.call(context.store.inspect(&request, by)).await.result?;

        let Inspection::Held(holder) = reply.answer else { return Ok(Vec::new()) };
        let Some(proof) = proof_if_carrying(holder, chosen) else { return Ok(Vec::new()) };
        proofs.push(proof);
    }
    Ok(proofs)
}

fn proof_if_carrying(holder: Holder, chosen: &ChosenToken) -> Option<Proof> {
    // Every lock with a chosen token expires. Any other value is unrelated data.
    let _expires_in = holder.remaining?;

    if let Some(value) = holder.value {
        let is_carried = chosen.matches(value.reveal());
        return if is_carried { Some(Proof::clone(&value)) } else { None };
    }

    let is_carried = holder.sharing.is_none() && metadata::carries(&holder.metadata, chosen);
    if is_carried { holder.proof } else { None }
}
