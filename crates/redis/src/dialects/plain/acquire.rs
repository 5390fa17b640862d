//! Acquires all requested names atomically. A single name uses the same `SET` command as other
//! libraries, plus `GET` to distinguish a retry from a busy lock.

use std::{sync::atomic::Ordering, time::Duration};

use fencelock_core::{
    AcquireRequest, Acquired, Busy, Fence, Foreign, Grant, Holder, Inspection, Moment, Novelty,
    Proof, Refusal,
};
use fencelock_store::{Reply, StoreErrorKind, StoreResult, fork::Lazy};
use redis::Value;

use super::{
    Format, retake,
    wake::{Wake, python_list, spring_channels},
};
use crate::{
    dialects::common::{
        digest, inspection,
        ops::{DialectOps, NO_DEADLINES},
        tagged::{self, UNKNOWN_CODE, split_code},
    },
    executor::{Executor, detect, notifications},
    protocol::{
        batching::Batching,
        command::Command,
        reply::{DecodeError, bytes},
        request::{Order, Request, Resend},
        script::{Script, script},
    },
};

static SCRIPT: Lazy<Script> = script!("plain/is.lua", WRITE_CHECKS, "plain/acquire.lua");

pub(crate) async fn acquire(
    format: &Format,
    executor: &Executor,
    request: &AcquireRequest,
    by: Moment,
) -> StoreResult<Acquired> {
    let attempt = || attempt(format, executor, request, by);
    let response = match format.wake {
        Wake::Nothing => attempt().await?,
        // Boxed to keep the future small for the other formats.
        Wake::Channels => {
            Box::pin(notifications::acquire(executor, request, by, spring_channels, attempt))
                .await?
        }
        Wake::List(_) => {
            Box::pin(notifications::acquire(executor, request, by, python_list, attempt)).await?
        }
    };

    detect::describe_acquire(executor, response, by).await
}

async fn attempt(
    format: &Format,
    executor: &Executor,
    request: &AcquireRequest,
    by: Moment,
) -> StoreResult<Acquired> {
    format.check(
        executor,
        &[
            (request.floor.is_some() || request.proposed.is_some(), "fencing tokens"),
            (request.deadline.is_some(), NO_DEADLINES),
            (!request.mode.is_exclusive(), "locks with multiple holders"),
            (
                format.wake.is_cross_slot(executor, &request.names),
                "this name on a cluster; add a hash tag so that the lock and its signal list \
                 share a slot",
            ),
        ],
    )?;

    if format.has_metadata && retake::is_needed(request) {
        return Box::pin(with_chosen_token(format, executor, request, by)).await;
    }
    if request.names.len() == 1 && !executor.acl_unchecked.load(Ordering::Relaxed) {
        return one(format, executor, request, by).await;
    }
    Box::pin(by_script(format, executor, request, by)).await
}

async fn with_chosen_token(
    format: &Format,
    executor: &Executor,
    request: &AcquireRequest,
    by: Moment,
) -> StoreResult<Acquired> {
    let call = executor.script(&retake::SCRIPT, &request.names, 5, 256);
    let reply = executor.acquire(&mut retake::with_arguments(call, request), by).await?;
    tagged::read(executor, &reply, |value| decode(format, request, value))
}

/// Acquires with a script, which first checks that the user could also release the lock.
async fn by_script(
    format: &Format,
    executor: &Executor,
    request: &AcquireRequest,
    by: Moment,
) -> StoreResult<Acquired> {
    let mut call = format.wake.call(executor, &SCRIPT, request.names.as_slice());
    call.arg(&format.value(&request.token));
    call.arg(request.ttl.as_millis());
    call.arg(&format.whole(&request.token, &request.metadata));
    let signals = matches!(format.wake, Wake::List(_));
    if signals {
        call.arg("signal");
    }

    let response = executor.acquire(&mut call, by).await?;
    let reply = tagged::read(executor, &response, |value| decode(format, request, value))?;

    // Each name has its own signal list, so one grant proves nothing about another name.
    if !signals && matches!(reply.answer, Acquired::Granted(_)) {
        executor.acl_unchecked.store(false, Ordering::Relaxed);
    }
    Ok(reply)
}

fn decode(
    format: &Format,
    request: &AcquireRequest,
    value: &Value,
) -> Result<Acquired, DecodeError> {
    match split_code(value)? {
        (b'b', rest) => Ok(Acquired::Busy(busy(format, request, rest)?)),
        _ => tagged::acquired(request, value),
    }
}

fn fresh(request: &AcquireRequest) -> Acquired {
    Acquired::Granted(Grant::new(Fence::None, request.ttl.as_duration(), Novelty::Fresh))
}

/// Builds a repeated grant. If another client removed the expiry, at least the TTL remains.
fn repeated(request: &AcquireRequest, left: Option<Duration>) -> Acquired {
    let left = left.unwrap_or(request.ttl.as_duration());
    Acquired::Granted(Grant::new(Fence::None, left, Novelty::Repeated))
}

/// Builds the `SET` that acquires one name.
fn set_command(format: &Format, executor: &Executor, request: &AcquireRequest) -> Request {
    const OVERHEAD_BYTES: usize = 32;
    let name = request.names.first();
    let key = executor.key(name);
    let value = format.whole(&request.token, &request.metadata);

    let mut command = Command::with_capacity(7, key.len() + value.len() + OVERHEAD_BYTES);
    command.arg("SET");
    if let Some(key_start) = command.mark() {
        command.set_batching(Batching::Ahead(key_start));
    }
    command.arg(&key[..]).arg(&value[..]).arg("NX").arg("PX");
    command.arg(request.ttl.as_millis()).arg("GET");

    let mut call = Request::command(command, Resend::Idempotent, Order::Any);
    call.route = executor.route(name);
    call
}

async fn one(
    format: &Format,
    executor: &Executor,
    request: &AcquireRequest,
    by: Moment,
) -> StoreResult<Acquired> {
    let mut call = set_command(format, executor, request);
    let response = match executor.acquire(&mut call, by).await {
        // `WRONGTYPE` means a foreign value and is not a failure.
        Err(error) if error.kind() == StoreErrorKind::Protocol => {
            return Box::pin(of_another_type(format, executor, request, by, error)).await;
        }
        other => other?,
    };
    if response.value == Value::Nil {
        return Ok(response.reply(fresh(request)));
    }

    let stored = bytes(&response.value).map_err(|invalid| executor.decode_error(invalid))?;
    let was_ours = format.is(stored, &format.value(&request.token));
    let digest = digest_of(&format.holder(stored, None));

    let mut reply = Box::pin(held(format, executor, request, was_ours, by)).await?;
    if let Acquired::Busy(busy) = &mut reply.answer {
        // A quorum must count the holder that refused this request, even if it has released since.
        busy.digest = digest;
    }
    Ok(reply)
}

/// Handles a key that was already set, by this token if `was_ours`. Reading its TTL takes a second
/// request, by which time the holder may have changed.
async fn held(
    format: &Format,
    executor: &Executor,
    request: &AcquireRequest,
    was_ours: bool,
    by: Moment,
) -> StoreResult<Acquired> {
    let name = request.names.first();
    let token = Proof::from(request.token);
    let seen = inspection::inspect(format, executor, name, by).await?;

    let response = match seen.answer {
        Inspection::Held(holder) if was_ours => {
            let is_still_ours = holder.proof.as_ref() == Some(&token);
            if is_still_ours {
                repeated(request, holder.remaining)
            } else {
                Acquired::Refused(Refusal::TokenRetired)
            }
        }
        Inspection::Held(holder) => Acquired::Busy(Busy::new(name.clone(), without_proof(holder))),
        Inspection::Foreign(kind) => Acquired::Foreign(Foreign::new(name.clone(), kind)),
        _ if was_ours => Acquired::Refused(Refusal::TokenRetired),
        _ => Acquired::Busy(Busy::new(name.clone(), Holder::new(Some(Duration::ZERO)))),
    };

    let mut reply = Reply::new(response).with_incarnation(seen.incarnation);
    reply.started = seen.started;
    reply.replicated = seen.replicated;
    Ok(reply)
}

/// Decodes the busy name, its remaining time and its value.
pub(super) fn busy(
    format: &Format,
    request: &AcquireRequest,
    rest: &[Value],
) -> Result<Busy, DecodeError> {
    let [which @ .., value] = rest else { return Err(UNKNOWN_CODE) };
    let mut busy = tagged::busy(which, &request.names)?;
    let value = bytes(value)?;
    let holder = format.holder(value, busy.holder.remaining);
    busy.digest = digest_of(&holder);
    busy.holder = without_proof(holder);
    Ok(busy)
}

fn digest_of(holder: &Holder) -> Option<u64> {
    digest::of(holder.proof.as_ref()?.reveal())
}

/// Removes the secrets that a contender must not see.
fn without_proof(mut holder: Holder) -> Holder {
    holder.proof = None;
    holder.value = None;
    holder
}

async fn of_another_type(
    format: &Format,
    executor: &Executor,
    request: &AcquireRequest,
    by: Moment,
    error: fencelock_store::StoreError,
) -> StoreResult<Acquired> {
    let description = std::error::Error::source(&error).map(ToString::to_string);
    if !description.is_some_and(|description| description.starts_with("WRONGTYPE")) {
        return Err(error);
    }

    let name = request.names.first();
    let seen = inspection::inspect(format, executor, name, by).await?;
    let response = match seen.answer {
        Inspection::Foreign(kind) => Acquired::Foreign(Foreign::new(name.clone(), kind)),
        // The value has since gone, but the lock was not free at the time of the request.
        _ => Acquired::Busy(Busy::new(name.clone(), Holder::new(Some(Duration::ZERO)))),
    };

    let mut reply = Reply::new(response).with_incarnation(seen.incarnation);
    reply.started = seen.started;
    Ok(reply)
}
