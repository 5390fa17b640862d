//! Applies an operator's action only to a holder that was inspected earlier.

use std::fmt;

use fencelock_core::{InspectRequest, Inspection, LockName, Names};
use fencelock_store::{Action, Conditional, ConditionalRequest};

use super::one_shot;
use crate::{
    engine::Context,
    types::{Error, ErrorKind, HolderView, hash},
};

pub(crate) async fn if_held(
    context: &Context,
    name: impl TryInto<LockName, Error: fmt::Display>,
    expected: &HolderView,
    action: Action,
) -> Result<Conditional, Error> {
    context.check_open()?;
    let name = name.try_into().map_err(|error| Error::config(error.to_string()))?;
    if !context.store.capabilities().conditional {
        let what = "this store or dialect does not support conditional actions";
        return Err(Error::new(ErrorKind::Unsupported, what).with_store(&context.display));
    }
    let Some(expected) = &expected.token_hash else {
        return Err(Error::config(
            "the expected holder must come from `inspect`, `list` or `scan`",
        ));
    };
    let names = Names::one(name.clone());
    let named = |error: Error| error.with_names(&names);
    // A view has only the token's hash, and the store compares the token itself.
    let inspect = InspectRequest::new(name);
    let state =
        one_shot::read(context, |by| context.store.inspect(&inspect, by)).await.map_err(named)?;
    let proof = match state {
        Inspection::Held(holder) => holder.proof.filter(|proof| hash(proof.reveal()) == *expected),
        _ => None,
    };
    let Some(proof) = proof else { return Ok(Conditional::HolderChanged) };
    let request = ConditionalRequest::new(inspect.name, proof, action);
    one_shot::write(context, |by| context.store.if_held(&request, by)).await.map_err(named)
}
