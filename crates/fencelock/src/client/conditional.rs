//! Applies an operator's action only to a holder that was inspected earlier.

use std::fmt;

use fencelock_core::{FencingToken, InspectRequest, Inspection, LockName, Names};
use fencelock_store::{Action, Conditional, ConditionalRequest, ShareRequest};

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
    let name = checked(context, name)?;
    let Some(expected_hash) = &expected.token_hash else {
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
        Inspection::Held(holder) => holder.proof,
        _ => None,
    };
    let Some(proof) = proof else { return Ok(Conditional::HolderChanged) };
    if hash(proof.reveal()) != *expected_hash {
        return Ok(Conditional::HolderChanged);
    }

    let request = ConditionalRequest::new(inspect.name, proof, action);
    one_shot::write(context, |by| context.store.if_held(&request, by)).await.map_err(named)
}

/// Applies `action` to the grant with this number, and to no other holder.
pub(crate) async fn by_number(
    context: &Context,
    name: impl TryInto<LockName, Error: fmt::Display>,
    number: u64,
    action: Action,
) -> Result<Conditional, Error> {
    let name = checked(context, name)?;
    let inspect = InspectRequest::new(name);
    let names = Names::one(inspect.name.clone());
    let named = |error: Error| error.with_names(&names);

    let state =
        one_shot::read(context, |by| context.store.inspect(&inspect, by)).await.map_err(named)?;
    let (Inspection::Held(holder), Ok(number)) = (state, FencingToken::new(number)) else {
        return Ok(Conditional::HolderChanged);
    };

    // The holds of a re-entrant mutex all have one number, so they end together like a single lease.
    let has_separate_shares = holder.sharing.is_some_and(|sharing| sharing.owner.is_none());
    if has_separate_shares {
        let request = ShareRequest::new(inspect.name, number, action);
        let reply = one_shot::write(context, |by| context.store.if_shared(&request, by));
        return reply.await.map_err(named);
    }

    if holder.fencing_token != Some(number) {
        return Ok(Conditional::HolderChanged);
    }
    let Some(proof) = holder.proof else { return Ok(Conditional::HolderChanged) };

    let request = ConditionalRequest::new(inspect.name, proof, action);
    one_shot::write(context, |by| context.store.if_held(&request, by)).await.map_err(named)
}

/// Parses the name, and checks that the store supports conditional actions.
fn checked(
    context: &Context,
    name: impl TryInto<LockName, Error: fmt::Display>,
) -> Result<LockName, Error> {
    context.check_open()?;
    let name = name.try_into().map_err(|error| Error::config(error.to_string()))?;

    if !context.store.capabilities().conditional {
        let what = "this store or dialect does not support conditional actions";
        return Err(Error::new(ErrorKind::Unsupported, what).with_store(&context.display));
    }
    Ok(name)
}
