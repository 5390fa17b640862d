//! Renews, shortens, exchanges and heals a held lease.

use std::time::Duration;

use fencelock_core::{
    ExchangeRequest, Exchanged, HealRequest, Healed, Moment, RenewRequest, Renewed, ShortenRequest,
    Shortened,
};
use fencelock_store::{StoreResult, fork::Lazy};
use redis::Value;

use super::{Format, Wake};
use crate::{
    dialects::common::{
        driver,
        ops::{DialectOps, NO_DEADLINES},
        tagged,
    },
    executor::Executor,
    protocol::{
        reply::DecodeError,
        script::{Script, script},
    },
};

static RENEW: Lazy<Script> = script!(PLAIN_LEASE, "plain/renew.lua");

pub(crate) async fn renew(
    format: &Format,
    executor: &Executor,
    batch: &[RenewRequest],
    by: Moment,
) -> StoreResult<Vec<Renewed>> {
    driver::renew(executor, batch, by, decode_renewal, |part| {
        let names = part.iter().flat_map(|request| request.names.iter());
        let mut call = executor.script_on(&RENEW, names, 3 * part.len(), 64 * part.len());
        for request in part {
            call.arg(request.names.len());
            call.arg(&format.expected(&request.token, request.value.as_deref()));
            call.arg(request.ttl.as_millis());
        }
        call
    })
    .await
}

pub(super) fn decode_renewal(
    request: &RenewRequest,
    value: &Value,
    refused: &mut Option<String>,
) -> Result<Renewed, DecodeError> {
    match tagged::renewed(request, value, refused)? {
        // The script compares and extends atomically, so the lease cannot have expired.
        Renewed::Extended { remaining: Duration::ZERO, .. } => {
            Err(DecodeError("a renewed lease without a remaining TTL"))
        }
        renewed => Ok(renewed),
    }
}

static SHORTEN: Lazy<Script> = script!(PLAIN_LEASE, "plain/shorten.lua");
static SHORTEN_AND_SIGNAL: Lazy<Script> =
    script!(PLAIN_LEASE, "acl.lua", "plain/signal.lua", "plain/shorten.lua");

pub(crate) async fn shorten(
    format: &Format,
    executor: &Executor,
    request: &ShortenRequest,
    by: Moment,
) -> StoreResult<Shortened> {
    let script = if matches!(format.wake, Wake::List(_)) { &SHORTEN_AND_SIGNAL } else { &SHORTEN };

    let mut call = format.wake.call(executor, script, request.names.as_slice());
    call.arg(&format.expected(&request.token, request.value.as_deref()));
    call.arg(request.ttl.as_millis());
    call.arg(request.names.len());
    driver::shorten(executor, call, request, by).await
}

static EXCHANGE_TOKEN: Lazy<Script> = script!(PLAIN_LEASE, "plain/exchange_token.lua");

pub(crate) async fn exchange_token(
    format: &Format,
    executor: &Executor,
    request: &ExchangeRequest,
    by: Moment,
) -> StoreResult<Exchanged> {
    format.check(
        executor,
        &[(request.floor.is_some(), "fencing tokens"), (request.deadline.is_some(), NO_DEADLINES)],
    )?;

    let mut call = executor.script(&EXCHANGE_TOKEN, &request.names, 3, 96);
    call.arg(&format.expected(&request.from, request.value.as_deref()));
    call.arg(&format.value(&request.to));
    call.arg(request.ttl.as_millis());
    call.arg(&format.whole(&request.to, &request.metadata));

    driver::exchange_token(executor, call, request, by, tagged::no_fence).await
}

static HEAL: Lazy<Script> = script!("plain/is.lua", "plain/heal.lua");

pub(crate) async fn heal(
    format: &Format,
    executor: &Executor,
    request: &HealRequest,
    by: Moment,
) -> StoreResult<Healed> {
    format.check(
        executor,
        &[
            (request.fencing_token.is_some(), "fencing tokens"),
            (request.deadline.is_some(), NO_DEADLINES),
        ],
    )?;

    let mut call = executor.script(&HEAL, &request.names, 2, 64);
    call.arg(&format.value(&request.token));
    call.arg(request.ttl.as_millis());
    call.arg(&format.whole(&request.token, &request.metadata));

    driver::heal(executor, call, request, by).await
}
