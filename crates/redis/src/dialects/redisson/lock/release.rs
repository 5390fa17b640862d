//! Releases one hold on every name that the token still holds, or all holds by force.

use fencelock_core::{ForceReleaseRequest, Forced, Moment, ReleaseRequest, Released};
use fencelock_store::{StoreResult, fork::Lazy};

use super::{Lock, fair, inspect::decode_inspection, owner_argument};
use crate::{
    dialects::{
        common::{driver, ops::DialectOps},
        redisson::names::{Keys, hold, hold_index, own_field},
    },
    executor::Executor,
    protocol::script::{Script, script},
};

static SCRIPT: Lazy<Script> = script!(
    "redisson/lock/free.lua",
    "acl.lua",
    "redisson/lock/holds.lua",
    "redisson/lock/release.lua"
);

pub(crate) async fn release(
    lock: &Lock,
    executor: &Executor,
    request: &ReleaseRequest,
    by: Moment,
) -> StoreResult<Released> {
    if lock.queues {
        lock.check(executor, &[(request.names.len() > 1, "multi-name locks")])?;
        return fair::release(lock, executor, request, by).await;
    }

    let keys = Keys::new(executor, request.names.iter())
        .with_auxiliary(|key| hold(key, &request.token))
        .with_auxiliary(hold_index);
    let count = keys.names().to_string();

    let mut call = keys.call(&SCRIPT);
    call.arg(count.as_bytes()).arg(&own_field(&request.token));
    lock.push_channel(&mut call, executor, request.names.iter());
    call.arg(owner_argument(request.mode.as_ref()));
    driver::release(executor, call, by).await
}

static FORCE_RELEASE: Lazy<Script> = script!(
    "redisson/lock/look.lua",
    "redisson/lock/free.lua",
    "acl.lua",
    "redisson/lock/holds.lua",
    "redisson/lock/force_release.lua"
);

pub(crate) async fn force_release(
    lock: &Lock,
    executor: &Executor,
    request: &ForceReleaseRequest,
    by: Moment,
) -> StoreResult<Forced> {
    if lock.queues {
        return fair::force_release(lock, executor, request, by).await;
    }

    let keys = Keys::new(executor, [&request.name])
        .with_auxiliary(hold_index)
        .with_auxiliary_if(lock.fences, Lock::counter);
    let mut call = keys.call(&FORCE_RELEASE);
    lock.push_channel(&mut call, executor, std::iter::once(&request.name));
    driver::force_release(executor, call, by, |fields| decode_inspection(lock, fields)).await
}
