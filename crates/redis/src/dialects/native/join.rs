//! Acquires a share of a lock that allows multiple holders.

use fencelock_core::{AcquireRequest, Acquired, Mode, Moment};
use fencelock_store::{StoreError, StoreResult, fork::Lazy};

use super::{
    acquire::{decode, push_enqueue, push_lease},
    ahead_us, calls, deadline_digits, fence_digits, retain_ms,
};
use crate::{
    executor::Executor,
    protocol::{
        command::digits,
        script::{Script, script},
    },
};

pub(super) static SCRIPT: Lazy<Script> =
    script!(UNGUARDED, FAST_JOIN, ENQUEUE, "acl.lua", "native/join.lua");
pub(super) static STRICT: Lazy<Script> =
    script!(GUARDED_GRANT, FAST_JOIN, ENQUEUE, "acl.lua", "native/join.lua");

/// Acquires a lock in any non-exclusive mode.
pub(super) async fn join(
    executor: &Executor,
    request: &AcquireRequest,
    by: Moment,
) -> StoreResult<Acquired> {
    const BYTES: usize = 256;

    calls::check_ttl(executor, request.ttl)?;
    let Some(mode) = mode(&request.mode) else {
        return Err(StoreError::unsupported(
            "this version does not support the requested lock mode",
        ));
    };

    let sizes = (8, request.metadata.as_bytes().len() + BYTES);
    let mut call = calls::granting(executor, &SCRIPT, &STRICT, &request.names, sizes);
    call.listener = request.listener;
    call.arg(&request.token.to_hex());
    call.arg(retain_ms(request.retain).as_bytes());
    push_lease(&mut call, request);
    call.arg(&deadline_digits(request.deadline));
    push_enqueue(&mut call, executor, request);
    call.arg(&fence_digits(request.floor));
    call.arg(&mode);
    call.arg(ahead_us().as_bytes());
    calls::finish(executor, &mut call);

    let response = executor.acquire(&mut call, by).await?;
    if let Some(refusal) = calls::refusal(executor, &response) {
        return Err(refusal);
    }
    let reply =
        super::read(executor, &response, |letter, fields, at| decode(request, letter, fields, at))?;

    // A shared lock is stored as a hash, like a lock with a queue.
    match &reply.answer {
        Acquired::Refused(_) | Acquired::Foreign(_) => {}
        Acquired::Busy(busy) => {
            let is_hash = busy.holder.sharing.is_some() || busy.holder.waiting > 0;
            executor.queue_hints.learn(&request.names, is_hash);
        }
        _ => executor.queue_hints.learn(&request.names, true),
    }
    Ok(reply)
}

/// Encodes a mode for `crowd.lua`. Returns `None` for an unknown mode.
fn mode(mode: &Mode) -> Option<Vec<u8>> {
    let (letter, owner): (u8, &[u8]) = match mode {
        Mode::Shared => (b's', &[]),
        Mode::Owned(owner) => (b'o', owner.as_bytes()),
        Mode::Permits { .. } => (b'p', &[]),
        Mode::CountDown { .. } => (b'c', &[]),
        Mode::Opening { .. } => (b'e', &[]),
        Mode::Meeting { .. } => (b'm', &[]),
        _ => return None,
    };

    let limit = mode.limit().unwrap_or(0);
    let owner_length = u64::try_from(owner.len()).unwrap_or(0);

    let mut text = vec![letter];
    text.extend_from_slice(&digits::<10>(u64::from(mode.weight())));
    text.extend_from_slice(&digits::<10>(u64::from(limit)));
    text.extend_from_slice(&digits::<2>(owner_length));
    text.extend_from_slice(owner);
    Some(text)
}
