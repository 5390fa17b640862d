//! Redisson's `RFairLock`: the `RLock` hash plus a wait queue. Each waiter is queued by token and
//! notified on its own channel.
//!
//! Redisson keeps an absent waiter's position for the timeout that the waiter declared, five
//! minutes by default. Fencelock declares [`QUEUE_TIMEOUT`] and retries before it elapses.

use std::time::Duration;

use fencelock_core::{
    AcquireRequest, Acquired, ForceReleaseRequest, Forced, LockName, Moment, ReleaseRequest,
    Released, Token,
};
use fencelock_store::{StoreResult, fork::Lazy};

use super::{Lock, acquire::decode, inspect::decode_inspection};
use crate::{
    connection::ChannelKind,
    dialects::{
        common::{driver, tagged},
        redisson::names::{Keys, own_field, prefixed},
    },
    executor::{
        Executor,
        notifications::{Source, SourceKind, WakeupSources},
    },
    protocol::script::{Script, script},
};

static ACQUIRE: Lazy<Script> = script!(
    "redisson/lock/queue.lua",
    WRITE_CHECKS,
    "redisson/is_lock.lua",
    "redisson/lock/fair_acquire.lua"
);
static RELEASE: Lazy<Script> =
    script!("redisson/lock/queue.lua", "acl.lua", "redisson/lock/fair_release.lua");
static FORCE: Lazy<Script> = script!(
    "redisson/lock/look.lua",
    "redisson/lock/queue.lua",
    "acl.lua",
    "redisson/lock/fair_force.lua"
);

/// How long a dead Fencelock waiter blocks the queue: three of its polling intervals.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(15);

/// Returns the key of a lock's list of waiters.
pub(super) fn queue(key: &[u8]) -> Vec<u8> {
    prefixed("redisson_lock_queue", key)
}

fn keys<'a>(executor: &'a Executor, name: &'a LockName) -> Keys<'a> {
    Keys::new(executor, [name])
        .with_auxiliary(queue)
        .with_auxiliary(|key| prefixed("redisson_lock_timeout", key))
}

/// Returns the waiter's private channel.
pub(super) fn wakeup_sources(executor: &Executor, name: &LockName, token: &Token) -> WakeupSources {
    let mut channel = Lock::channel(&executor.key(name));
    channel.push(b':');
    channel.extend_from_slice(&own_field(token));

    let kind =
        if executor.connections.is_cluster() { ChannelKind::Sharded } else { ChannelKind::Usual };
    let source = Source { kind: SourceKind::Channel(kind), ..Source::on(channel.clone()) };
    (channel, vec![source])
}

pub(super) async fn acquire(
    lock: &Lock,
    executor: &Executor,
    request: &AcquireRequest,
    by: Moment,
) -> StoreResult<Acquired> {
    let mut call = keys(executor, request.names.first()).call(&ACQUIRE);
    call.arg(&own_field(&request.token));
    call.arg(request.ttl.as_millis());

    // Queue only a waiter that can be notified. Any other would hold up the queue.
    let queues = request.place.is_some() && request.listener.is_some();
    let wait = if queues { QUEUE_TIMEOUT.as_millis().to_string() } else { String::new() };
    call.arg(wait.as_bytes());

    let response = executor.acquire(&mut call, by).await?;
    tagged::read(executor, &response, |value| decode(lock, request, value))
}

pub(super) async fn release(
    lock: &Lock,
    executor: &Executor,
    request: &ReleaseRequest,
    by: Moment,
) -> StoreResult<Released> {
    let name = request.names.first();
    let mut call = keys(executor, name).call(&RELEASE);
    call.arg(&own_field(&request.token));
    lock.push_channel(&mut call, executor, std::iter::once(name));
    call.arg(QUEUE_TIMEOUT.as_millis().to_string().as_bytes());
    driver::release(executor, call, by).await
}

pub(super) async fn force_release(
    lock: &Lock,
    executor: &Executor,
    request: &ForceReleaseRequest,
    by: Moment,
) -> StoreResult<Forced> {
    let mut call = keys(executor, &request.name).call(&FORCE);
    lock.push_channel(&mut call, executor, std::iter::once(&request.name));
    driver::force_release(executor, call, by, |fields| decode_inspection(lock, fields)).await
}
