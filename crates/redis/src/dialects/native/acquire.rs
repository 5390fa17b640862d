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
        batching::Mark,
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
    let response = executor.acquire(&mut call, by).await?;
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
    // These are operations of `bundle.lua`.
    const ACQUIRE: u8 = b'a';
    const ACQUIRE_OR_WAIT: u8 = b'w';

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

    let bundled_until = push_options(&mut call, executor, request);
    if retakes {
        let tokens: Vec<&[u8]> = request.replaces.iter().map(Proof::reveal).collect();
        call.arg(&tokens[..]);
    }
    calls::finish(executor, &mut call);

    let is_probably_free = || !retakes && !executor.queue_hints.is_probable(&request.names);
    if request.names.len() == 1 && is_probably_free() {
        // The script starts with `SET`, which a replica rejects.
        call.skip_role_check();
    }

    // Bundle only if the lock is probably free. A request that must queue would be sent twice.
    if request.unordered && is_probably_free() {
        let operation = if request.place.is_some() { ACQUIRE_OR_WAIT } else { ACQUIRE };
        call.share(&BUNDLE, Some(operation), bundled_until);
    }
    call
}

/// Appends the deadline, queue entry and fencing tokens, up to the last one that the request uses.
/// Returns the end of the arguments that a bundle needs.
fn push_options(call: &mut Request, executor: &Executor, request: &AcquireRequest) -> Option<Mark> {
    // The arguments are positional, so each needs those before it.
    let sends_fences = request.floor.is_some() || request.proposed.is_some();
    let sends_entry =
        sends_fences || request.place.is_some() || request.barging || request.reserve > 0;
    let sends_deadline = sends_entry || request.deadline.is_some();

    if sends_deadline {
        call.arg(&deadline_digits(request.deadline));
    }
    let after_deadline = call.mark();

    if sends_entry {
        push_enqueue(call, executor, request);
    }
    if sends_fences {
        call.arg(&fence_digits(request.floor));
        call.arg(&fence_digits(request.proposed));
        call.arg(ahead_us().as_bytes());
    }

    // A bundle never queues, so it needs the rest only for fencing tokens.
    let bundle_needs_all = sends_fences || request.reserve > 0;
    if bundle_needs_all { call.mark() } else { after_deadline }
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

    let reserve = request.reserve.min(AcquireRequest::MAX_RESERVE);
    let pieces: &[&[u8]] = &[
        &digits::<8>(u64::from(claim)),
        &digits::<8>(live.min(LIVE_MS_MAX)),
        &digits::<10>(millis(request.retain.as_duration())),
        queue_mode(executor, request),
        &digits::<4>(u64::from(reserve)),
        &executor.channels(request.names.first()),
    ];
    call.arg(pieces);
}

/// Returns the code that tells the script how to treat the wait queue.
fn queue_mode(executor: &Executor, request: &AcquireRequest) -> &'static [u8] {
    const FAIR: &[u8] = b"0";
    const BARGING: &[u8] = b"1";
    const EXPECTS_QUEUE: &[u8] = b"2";
    const KEEPS_RESERVATIONS: &[u8] = b"3";

    let keeps_reservations = request.place.is_some_and(|place| place.keeps_reservations);
    if request.barging {
        BARGING
    } else if request.names.len() > 1 && keeps_reservations {
        KEEPS_RESERVATIONS
    } else if executor.queue_hints.is_probable(&request.names) {
        EXPECTS_QUEUE
    } else {
        FAIR
    }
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
            let holder = fields.holder(at)?;
            Ok(Acquired::Busy(Busy::new(name, holder)))
        }
        b'q' => {
            let name = fields.name(&request.names)?.clone();
            let position = fields.waiting()?;
            let holder = fields.holder(at)?;
            let busy = Busy::new(name, holder);
            Ok(Acquired::Queued(Queued::new(busy, position)))
        }
        b'f' => Ok(Acquired::Foreign(fields.foreign(&request.names)?)),
        b'c' => Ok(Acquired::Refused(Refusal::CrowdFull)),
        b'i' => Ok(Acquired::Refused(Refusal::Impossible)),
        b'o' => {
            let limit = fields.amount()?;
            Ok(Acquired::Refused(Refusal::LimitDiffers { limit }))
        }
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
        grant.last_fence = fields.fencing_token_other_than(fence.token())?;
        grant.waiting = fields.waiting()?;
    }
    if !fields.is_empty() {
        grant.lower_limit = Some(fields.amount()?);
    }
    Ok(grant)
}
