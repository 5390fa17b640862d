//! Runs the operations whose replies are the same in all non-native dialects.
//!
//! The dialect builds the script call. These functions send it and decode the result.

use fencelock_core::{
    ExchangeRequest, Exchanged, Fence, Forced, Grant, HealRequest, Healed, Inspection, Moment,
    Novelty, Refusal, Released, RenewRequest, Renewed, ShortenRequest, Shortened,
};
use fencelock_store::{Reply, StoreError, StoreResult};
use redis::Value;

use super::tagged::{self, UNKNOWN_CODE, busy, foreign, not_held, server_error, split_code};
use crate::{
    connection::Response,
    executor::{Batch, Executor},
    protocol::{
        reply::{DecodeError, bytes, list, number, time_left},
        request::{Order, Request, Resend},
    },
};

/// Decodes one lease's renewal, storing a server error in the last argument.
type RenewalDecoder =
    fn(&RenewRequest, &Value, &mut Option<String>) -> Result<Renewed, DecodeError>;

/// Renews a batch, using `build` to make the call for each chunk of it.
pub(crate) async fn renew(
    executor: &Executor,
    batch: &[RenewRequest],
    by: Moment,
    decode: RenewalDecoder,
    build: impl Fn(&[RenewRequest]) -> Request,
) -> StoreResult<Vec<Renewed>> {
    let batch = Batch::new(batch);
    executor
        .renew_in_chunks(&batch, by, |part| renew_chunk(executor, build(part), part, by, decode))
        .await
}

async fn renew_chunk(
    executor: &Executor,
    mut call: Request,
    part: &[RenewRequest],
    by: Moment,
    decode: RenewalDecoder,
) -> StoreResult<Vec<Renewed>> {
    let response = executor.execute(&mut call, by).await?;

    let mut refused = None;
    let reply: Reply<Vec<_>> = tagged::read(executor, &response, |value| {
        let values = tagged::list_of(value, part.len())?;
        let results = part.iter().zip(values);
        results.map(|(request, value)| decode(request, value, &mut refused)).collect()
    })?;

    if let Some(text) = refused
        && executor.embedded_error(&text).voids(&reply.answer)
    {
        return Err(Box::pin(executor.explain_embedded_error(&call, &text, by)).await);
    }
    Ok(reply)
}

pub(crate) async fn shorten(
    executor: &Executor,
    mut call: Request,
    request: &ShortenRequest,
    by: Moment,
) -> StoreResult<Shortened> {
    let response = executor.execute(&mut call, by).await?;

    // Dialects that shorten with their renewal script return a batch of one.
    let value = match list(&response.value) {
        Ok([only]) => only,
        _ => &response.value,
    };
    if let Some(refused) = bytes(value).ok().and_then(server_error) {
        return Err(Box::pin(executor.explain_embedded_error(&call, &refused, by)).await);
    }

    tagged::read(executor, &response, |_| {
        if number(value).is_ok() {
            let left = time_left(value)?;
            let remaining = left.unwrap_or(request.ttl.as_duration());
            return Ok(Shortened::Shortened { remaining });
        }
        not_held(value).map(Shortened::NotHeld)
    })
}

/// Exchanges a token. `fence` decodes the fields that follow a grant's remaining time.
pub(crate) async fn exchange_token(
    executor: &Executor,
    mut call: Request,
    request: &ExchangeRequest,
    by: Moment,
    fence: impl Fn(&[Value]) -> Result<Fence, DecodeError>,
) -> StoreResult<Exchanged> {
    call.may_grant = true;
    let response = execute_as_holder(executor, call, by).await?;

    let granted = |left: &Value, rest: &[Value], novelty| {
        let left = time_left(left)?;
        let fence = fence(rest)?;
        let remaining = left.unwrap_or(request.ttl.as_duration());
        Ok(Exchanged::Granted(Grant::new(fence, remaining, novelty)))
    };
    tagged::read(executor, &response, |value| match split_code(value)? {
        (b'g', [left, rest @ ..]) => granted(left, rest, Novelty::Fresh),
        (b'y', [left, rest @ ..]) => granted(left, rest, Novelty::Repeated),
        (b's', []) => Ok(Exchanged::Refused(Refusal::TokenRetired)),
        (b'o', []) => Ok(Exchanged::Refused(Refusal::FenceAhead)),
        (b'n', [why]) => not_held(why).map(Exchanged::NotHeld),
        _ => Err(UNKNOWN_CODE),
    })
}

/// Runs a script that checks ownership, and fails if the server rejected that check.
pub(crate) async fn execute_as_holder(
    executor: &Executor,
    mut call: Request,
    by: Moment,
) -> Result<Response, StoreError> {
    let response = executor.execute(&mut call, by).await?;
    if let Ok((b'n', [why])) = split_code(&response.value)
        && let Some(refused) = bytes(why).ok().and_then(server_error)
    {
        return Err(Box::pin(executor.explain_embedded_error(&call, &refused, by)).await);
    }
    Ok(response)
}

pub(crate) async fn heal(
    executor: &Executor,
    mut call: Request,
    request: &HealRequest,
    by: Moment,
) -> StoreResult<Healed> {
    let response = executor.execute(&mut call, by).await?;
    tagged::read(executor, &response, |value| match split_code(value)? {
        (b'k', []) => Ok(Healed::Healed),
        (b'b', rest) => Ok(Healed::Busy(busy(rest, &request.names)?)),
        (b'f', rest) => Ok(Healed::Foreign(foreign(rest, &request.names)?)),
        _ => Err(UNKNOWN_CODE),
    })
}

/// Sends a release, which must not overtake its acquire.
pub(crate) async fn release(
    executor: &Executor,
    call: Request,
    by: Moment,
) -> StoreResult<Released> {
    let response = executor.execute(&mut call.order(Order::Behind), by).await?;
    let reply = tagged::read(executor, &response, tagged::released)?;
    executor.settle_release(reply, response.resent)
}

/// Sends a forced release. `decode` reads the state that the lock had before.
pub(crate) async fn force_release(
    executor: &Executor,
    call: Request,
    by: Moment,
    decode: impl Fn(&[Value]) -> Result<Inspection, DecodeError>,
) -> StoreResult<Forced> {
    // A resent copy could remove the next holder.
    let response = executor.execute(&mut call.resend(Resend::Never), by).await?;

    tagged::read(executor, &response, |value| {
        let fields = list(value)?;
        match decode(fields)? {
            Inspection::Held(holder) => Ok(Forced::Removed(holder)),
            Inspection::Free { .. } => Ok(Forced::WasFree),
            Inspection::Foreign(kind) => Ok(Forced::Foreign(kind)),
            _ => Err(UNKNOWN_CODE),
        }
    })
}
