//! Acquires all requested names atomically.

use std::time::Duration;

use fencelock_core::{AcquireRequest, Acquired, Grant, Moment, Novelty, Refusal};
use fencelock_store::{StoreResult, fork::Lazy};
use redis::Value;

use super::{Lock, fair, field_of, wakeup_sources};
use crate::{
    dialects::{
        common::{
            ops::{DialectOps, NO_DEADLINES},
            tagged::{self, UNKNOWN_CODE, foreign, identified_busy, split_code},
        },
        redisson::names::{Keys, digest_of, hold, hold_index, own_field},
    },
    executor::{Executor, detect, notifications},
    protocol::{
        reply::{DecodeError, time_left},
        script::{Script, script},
    },
};

static SCRIPT: Lazy<Script> = script!(
    "fence.lua",
    "acl.lua",
    "redisson/lock/holds.lua",
    "writable.lua",
    "redisson/is_lock.lua",
    "redisson/lock/acquire.lua"
);

pub(crate) async fn acquire(
    lock: &Lock,
    executor: &Executor,
    request: &AcquireRequest,
    by: Moment,
) -> StoreResult<Acquired> {
    let field = field_of(&request.mode);
    lock.check(
        executor,
        &[
            (request.floor.is_some() && !lock.fences, "fencing tokens"),
            (request.proposed.is_some(), "fencing tokens on a quorum"),
            (request.deadline.is_some(), NO_DEADLINES),
            (!lock.capabilities().modes.supports(&request.mode), "this lock mode"),
            (field.is_err(), field.err().unwrap_or_default()),
            (lock.queues && request.names.len() > 1, "multi-name locks"),
        ],
    )?;

    if lock.queues {
        let attempt = || fair::acquire(lock, executor, request, by);
        let response =
            notifications::acquire(executor, request, by, fair::wakeup_sources, attempt).await?;
        return detect::describe_acquire(executor, response, by).await;
    }

    let attempt = || attempt(lock, executor, request, by);
    let response = if lock.publishes {
        notifications::acquire(executor, request, by, wakeup_sources, attempt).await?
    } else {
        attempt().await?
    };
    detect::describe_acquire(executor, response, by).await
}

async fn attempt(
    lock: &Lock,
    executor: &Executor,
    request: &AcquireRequest,
    by: Moment,
) -> StoreResult<Acquired> {
    let keys = Keys::new(executor, request.names.iter())
        .with_auxiliary(|key| hold(key, &request.token))
        .with_auxiliary(hold_index)
        .with_auxiliary_if(lock.fences, Lock::counter);
    let count = keys.names().to_string();

    let mut call = keys.call(&SCRIPT);
    call.arg(count.as_bytes()).arg(&own_field(&request.token));
    call.arg(field_of(&request.mode).unwrap_or_default());
    call.arg(request.ttl.as_millis());
    call.arg(&tagged::floor_argument(request.floor));

    let response = executor.acquire(&mut call, by).await?;
    tagged::read(executor, &response, |value| decode(lock, request, value))
}

pub(super) fn decode(
    lock: &Lock,
    request: &AcquireRequest,
    value: &Value,
) -> Result<Acquired, DecodeError> {
    let ttl = request.ttl.as_duration();
    let grant = |fence, left: Option<Duration>, novelty| {
        Acquired::Granted(Grant::new(fence, left.unwrap_or(ttl), novelty))
    };

    match split_code(value)? {
        (b'g', [fence]) => {
            let fence = lock.granted(fence)?;
            Ok(grant(fence, None, Novelty::Fresh))
        }
        (b'g', [fence, left]) => {
            let fence = lock.granted(fence)?;
            let left = time_left(left)?;
            Ok(grant(fence, left, Novelty::Fresh))
        }
        (b'y', [left, fence]) => {
            let fence = lock.granted(fence)?;
            let left = time_left(left)?;
            Ok(grant(fence, left, Novelty::Repeated))
        }
        (b's', []) => Ok(Acquired::Refused(Refusal::TokenRetired)),
        (b'o', []) => Ok(Acquired::Refused(Refusal::FenceAhead)),
        (b'b', [rest @ .., fence]) => {
            let mut busy = identified_busy(rest, &request.names, digest_of)?;
            busy.holder.fencing_token = lock.fence(fence)?;
            Ok(Acquired::Busy(busy))
        }
        (b'f', rest) => Ok(Acquired::Foreign(foreign(rest, &request.names)?)),
        _ => Err(UNKNOWN_CODE),
    }
}
