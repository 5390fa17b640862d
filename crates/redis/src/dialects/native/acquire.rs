//! Acquires all requested names atomically.

use fencelock_core::{
    AcquireRequest, Acquired, Busy, Fence, Grant, Moment, Novelty, Proof, Queued, Refusal,
};
use fencelock_store::{StoreResult, fork::Lazy};

use super::{
    BUNDLE, LIVE_MS_MAX, ROUNDING_MS, UNKNOWN_CODE, ahead_us, calls, deadline_digits, fence_digits,
    join::join, listener_digits, mark_unattended, millis, refusal,
};
use crate::{
    executor::Executor,
    protocol::{
        command::{digits, ttl_digits},
        reply::{DecodeError, Fields},
        request::Request,
        script::{Script, script},
    },
};

pub(super) static SCRIPT: Lazy<Script> = script!(
    UNGUARDED,
    "native/seize.lua",
    "native/take.lua",
    ENQUEUE,
    "acl.lua",
    "native/acquire.lua"
);
pub(super) static STRICT: Lazy<Script> = script!(
    GUARDED_GRANT,
    "native/seize.lua",
    "native/take.lua",
    ENQUEUE,
    "acl.lua",
    "native/acquire.lua"
);
static RETAKE: Lazy<Script> =
    script!(UNGUARDED, ENQUEUE, "native/retake.lua", "acl.lua", "native/acquire.lua");
static RETAKE_STRICT: Lazy<Script> =
    script!(GUARDED_GRANT, ENQUEUE, "native/retake.lua", "acl.lua", "native/acquire.lua");

pub(crate) async fn acquire(
    executor: &Executor,
    request: &AcquireRequest,
    by: Moment,
) -> StoreResult<Acquired> {
    if !request.mode.is_exclusive() {
        return join(executor, request, by).await;
    }
    calls::check_ttl(executor, request.ttl)?;

    let mut call = exclusive_call(executor, request);
    let response = executor.execute(&mut call, by).await?;
    if let Some(refusal) = calls::refusal(executor, &response) {
        return Err(refusal);
    }
    let reply =
        super::read(executor, &response, |letter, fields, at| decode(request, letter, fields, at))?;

    match &reply.answer {
        Acquired::Queued(_) => executor.queue_hints.learn(&request.names, true),
        Acquired::Busy(busy) => executor.queue_hints.learn(&request.names, busy.holder.waiting > 0),
        Acquired::Granted(grant) => executor.queue_hints.learn(&request.names, grant.waiting > 0),
        _ => {}
    }
    Ok(reply)
}

/// Builds the call for an exclusive lock, leaving out the trailing arguments that it does not need.
fn exclusive_call(executor: &Executor, request: &AcquireRequest) -> Request {
    const HEAD_BYTES: usize = 64;

    let metadata = request.metadata.as_bytes();
    let sizes = (8, metadata.len() + 3 * HEAD_BYTES);
    let retakes = !request.replaces.is_empty();
    let (usual, strict) = if retakes { (&RETAKE, &RETAKE_STRICT) } else { (&SCRIPT, &STRICT) };
    let mut call = calls::granting(executor, usual, strict, &request.names, sizes);
    call.listener = request.listener;

    let record_ttl = request.ttl.as_duration() + request.retain.as_duration();
    call.arg(&request.token.to_hex());
    call.arg(millis(record_ttl) + ROUNDING_MS);
    push_lease(&mut call, request);

    let names_a_fence = request.floor.is_some() || request.proposed.is_some();
    let has_options = request.place.is_some() || request.barging || request.reserve > 0;
    if names_a_fence || has_options || request.deadline.is_some() {
        call.arg(&deadline_digits(request.deadline));
    }
    let mut bundled_until = call.mark();
    if names_a_fence || has_options {
        push_enqueue(&mut call, executor, request);
    }
    if names_a_fence {
        call.arg(&fence_digits(request.floor));
        call.arg(&fence_digits(request.proposed));
        call.arg(ahead_us().as_bytes());
    }
    if names_a_fence || request.reserve > 0 {
        bundled_until = call.mark();
    }

    if retakes {
        let tokens: Vec<&[u8]> = request.replaces.iter().map(Proof::reveal).collect();
        call.arg(&tokens[..]);
    }
    calls::finish(executor, &mut call);

    if request.names.len() == 1 && !retakes && !executor.queue_hints.is_probable(&request.names) {
        // The script starts with `SET`, which a replica rejects.
        call.skip_role_check();
    }

    // Bundle only if the lock is probably free. A request that must queue would be sent twice.
    if request.unordered && !retakes && !executor.queue_hints.is_probable(&request.names) {
        let operation = if request.place.is_some() { b'w' } else { b'a' };
        call.share(&BUNDLE, Some(operation), bundled_until);
    }
    call
}

/// Appends the TTL, listener, flags and metadata.
pub(super) fn push_lease(call: &mut Request, request: &AcquireRequest) {
    let pieces: &[&[u8]] = &[
        &ttl_digits(request.ttl),
        &listener_digits(request.listener),
        &[mark_unattended(request.unattended)],
        request.metadata.as_bytes(),
    ];
    call.arg(pieces);
}

/// Appends the queue entry and the settings for a hand-off.
pub(super) fn push_enqueue(call: &mut Request, executor: &Executor, request: &AcquireRequest) {
    let (claim, live) = match &request.place {
        Some(place) => (place.claim.min(request.ttl).as_millis(), millis(place.live)),
        None => (0, 0),
    };

    let keeps_reservations = request.place.is_some_and(|place| place.keeps_reservations);
    let line = if request.barging {
        b"1"
    } else if request.names.len() > 1 && keeps_reservations {
        b"3"
    } else if executor.queue_hints.is_probable(&request.names) {
        b"2"
    } else {
        b"0"
    };

    let reserve = request.reserve.min(AcquireRequest::MAX_RESERVE);
    let pieces: &[&[u8]] = &[
        &digits::<8>(u64::from(claim)),
        &digits::<8>(live.min(LIVE_MS_MAX)),
        &digits::<10>(millis(request.retain.as_duration())),
        line,
        &digits::<4>(u64::from(reserve)),
        &executor.channels(request.names.first()),
    ];
    call.arg(pieces);
}

pub(super) fn decode(
    request: &AcquireRequest,
    letter: u8,
    mut fields: Fields<'_>,
    at: fencelock_core::StoreTime,
) -> Result<Acquired, DecodeError> {
    match letter {
        b'g' => Ok(Acquired::Granted(fresh_grant(request, fields)?)),
        b'y' => Ok(Acquired::Granted(fields.repeated(at)?)),
        b'b' => {
            let name = fields.name(&request.names)?.clone();
            Ok(Acquired::Busy(Busy::new(name, fields.holder(at)?)))
        }
        b'q' => {
            let name = fields.name(&request.names)?.clone();
            let position = fields.waiting()?;
            let busy = Busy::new(name, fields.holder(at)?);
            Ok(Acquired::Queued(Queued::new(busy, position)))
        }
        b'f' => Ok(Acquired::Foreign(fields.foreign(&request.names)?)),
        b'c' => Ok(Acquired::Refused(Refusal::CrowdFull)),
        b'i' => Ok(Acquired::Refused(Refusal::Impossible)),
        b'o' => Ok(Acquired::Refused(Refusal::LimitDiffers { limit: fields.amount()? })),
        other => refusal(other).map(Acquired::Refused).ok_or(UNKNOWN_CODE),
    }
}

fn fresh_grant(request: &AcquireRequest, mut fields: Fields<'_>) -> Result<Grant, DecodeError> {
    let fence = fields.fence()?;
    if matches!(fence, Fence::None) {
        return Err(DecodeError("a grant without a fencing token"));
    }

    let mut grant = Grant::new(fence, request.ttl.as_duration(), Novelty::Fresh);
    if !fields.is_empty() {
        grant.last_fence = fields.fencing_token()?.filter(|last| Some(*last) != fence.token());
        grant.waiting = fields.waiting()?;
    }
    Ok(grant)
}
