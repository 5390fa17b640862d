//! Redisson's `RCountDownLatch`, stored as the remaining count. A missing key is an open latch, so
//! waiting on an uninitialised latch returns immediately, as it does in Redisson.

use fencelock_core::{
    AcquireRequest, Acquired, Busy, Fence, ForceReleaseRequest, Forced, Grant, Holder, Inspection,
    Kind, LimitSet, LockName, Mode, Moment, Novelty, ReleaseRequest, Released, RenewRequest,
    Renewed, SetLimitRequest, Sharing, Token,
};
use fencelock_store::{Capabilities, Hints, Modes, Reply, StoreResult, fork::Lazy};
use redis::Value;

use super::names::{Keys, is_auxiliary_key, suffixed};
use crate::{
    connection::{ChannelKind, Response},
    dialects::common::{
        driver,
        inspection::{self, Inspect},
        ops::{Call, DialectOps, NO_DEADLINES, operations},
        tagged::{self, UNKNOWN_CODE, foreign, split_code},
    },
    executor::{
        Executor, detect,
        notifications::{self, Source, SourceKind, WakeupSources},
    },
    protocol::{
        reply::{DecodeError, bytes, foreign_type, number},
        request::Request,
        script::{Script, script},
    },
};

/// `RedissonClient.getCountDownLatch`.
#[derive(Debug)]
pub(crate) struct CountDown;

/// Returns the latch's channel. Braces are added even if the key has its own.
fn channel(key: &[u8]) -> Vec<u8> {
    [&b"redisson_countdownlatch__channel__{"[..], key, b"}"].concat()
}

/// Returns the channel that announces an opened or closed latch. It wakes all waiters.
fn wakeup_sources(executor: &Executor, name: &LockName, _: &Token) -> WakeupSources {
    let key = executor.key(name);
    let kind =
        if executor.connections.is_cluster() { ChannelKind::Sharded } else { ChannelKind::Usual };
    let wakeup_sources =
        Source { kind: SourceKind::Channel(kind), wakes_all: true, ..Source::on(channel(&key)) };
    (key, vec![wakeup_sources])
}

/// Appends the publish mode and channel for `latch.lua`.
fn push_channel(call: &mut Request, executor: &Executor, name: &LockName) {
    call.arg(if executor.connections.is_cluster() { b"c" } else { b"p" });
    call.arg(&channel(&executor.key(name)));
}

/// Returns the keys of the latch and of Fencelock's record of countdowns.
fn keys_of<'a>(executor: &'a Executor, name: &'a LockName) -> Keys<'a> {
    Keys::new(executor, [name]).with_auxiliary(|key| suffixed(key, "fencelock_steps"))
}

impl DialectOps for CountDown {
    fn capabilities(&self) -> Capabilities {
        let mut capabilities = Capabilities::minimal("redisson-latch");
        capabilities.modes = Modes::NONE;
        capabilities.modes.latch = true;
        capabilities.modes.latch_set_up = true;
        capabilities.wakeups = true;
        capabilities.hints = Hints::All;
        capabilities.max_names = 1;
        capabilities
    }

    fn works_on_redis_6(&self) -> bool {
        true
    }

    /// A latch has no leases, because a countdown outlives its process.
    fn renew<'a>(
        &'a self,
        executor: &'a Executor,
        _: &'a [RenewRequest],
        _: Moment,
    ) -> Call<'a, Vec<Renewed>> {
        let refused = self.refuse(executor, "leases; a latch countdown cannot be undone");
        Box::pin(std::future::ready(Err(refused)))
    }

    fn release<'a>(
        &'a self,
        executor: &'a Executor,
        _: &'a ReleaseRequest,
        _: Moment,
    ) -> Call<'a, Released> {
        // Nothing is sent, so no copy can arrive later.
        let reply = Reply::new(Released::Expired).once(true);
        let released = executor.connections.check_open().map(|()| reply);
        Box::pin(std::future::ready(released))
    }

    operations!(
        without_self:
        acquire(request: &AcquireRequest) -> Acquired;
        force_release(request: &ForceReleaseRequest) -> Forced;
        set_limit(request: &SetLimitRequest) -> LimitSet;
    );
}

static STEP: Lazy<Script> =
    script!("redisson/latch/latch.lua", "acl.lua", "redisson/latch/step.lua");
static SET_UP: Lazy<Script> =
    script!("redisson/latch/latch.lua", "acl.lua", "redisson/latch/set_up.lua");

async fn acquire(
    executor: &Executor,
    request: &AcquireRequest,
    by: Moment,
) -> StoreResult<Acquired> {
    let is_fence_named = request.floor.is_some() || request.proposed.is_some();
    CountDown.check(
        executor,
        &[
            (is_fence_named, "fencing tokens"),
            (request.deadline.is_some(), NO_DEADLINES),
            (!CountDown.capabilities().modes.supports(&request.mode), "locks, only latches"),
            (request.names.len() > 1, "multi-name locks"),
        ],
    )?;

    let response = match request.mode {
        Mode::Opening { .. } => {
            let attempt = || opening(executor, request, by);
            notifications::acquire(executor, request, by, wakeup_sources, attempt).await?
        }
        _ => step(executor, request, by).await?,
    };
    detect::describe_acquire(executor, response, by).await
}

fn granted(request: &AcquireRequest, novelty: Novelty) -> Acquired {
    Acquired::Granted(Grant::new(Fence::None, request.ttl.as_duration(), novelty))
}

async fn step(executor: &Executor, request: &AcquireRequest, by: Moment) -> StoreResult<Acquired> {
    let name = request.names.first();
    let mut call = keys_of(executor, name).call(&STEP);
    call.arg(&request.token.to_hex()[..]);
    call.arg(request.ttl.as_millis());
    push_channel(&mut call, executor, name);

    let response = executor.acquire(&mut call, by).await?;
    tagged::read(executor, &response, |value| match split_code(value)? {
        (b'g', []) => Ok(granted(request, Novelty::Fresh)),
        (b'y', []) => Ok(granted(request, Novelty::Repeated)),
        (b'f', rest) => Ok(Acquired::Foreign(foreign(rest, &request.names)?)),
        _ => Err(UNKNOWN_CODE),
    })
}

async fn opening(
    executor: &Executor,
    request: &AcquireRequest,
    by: Moment,
) -> StoreResult<Acquired> {
    let name = request.names.first();
    let reply = inspection::inspect(&CountDown, executor, name, by).await?;
    Ok(reply.map(|state| match state {
        Inspection::Held(holder) => Acquired::Busy(Busy::new(name.clone(), holder)),
        Inspection::Foreign(kind) => {
            Acquired::Foreign(fencelock_core::Foreign::new(name.clone(), kind))
        }
        _ => granted(request, Novelty::Fresh),
    }))
}

/// Initialises an open latch. For a closed one, returns the existing count.
async fn set_limit(
    executor: &Executor,
    request: &SetLimitRequest,
    by: Moment,
) -> StoreResult<LimitSet> {
    let mut call = keys_of(executor, &request.name).call(&SET_UP);
    call.arg(request.limit.to_string().as_bytes());
    push_channel(&mut call, executor, &request.name);

    let response = executor.acquire(&mut call, by).await?;
    tagged::read(executor, &response, |value| match split_code(value)? {
        (b's', [before]) => {
            let before = number(before)?;
            // The script returns -1 if there was no count.
            let before = u32::try_from(before).ok();
            Ok(LimitSet::Set { before, used: 0 })
        }
        (b'f', [_, word]) => {
            let type_name = bytes(word)?;
            Ok(LimitSet::Foreign(foreign_type(type_name)))
        }
        _ => Err(UNKNOWN_CODE),
    })
}

static INSPECT: Lazy<Script> = script!("redisson/latch/latch.lua", "redisson/latch/inspect.lua");
static FORCE: Lazy<Script> =
    script!("redisson/latch/latch.lua", "redisson/latch/force_release.lua");

/// Decodes the state of one latch. An open latch counts as free.
fn decode_inspection(fields: &[Value]) -> Result<Inspection, DecodeError> {
    let [value] = fields else { return Err(DecodeError("a result count other than one")) };
    Ok(match number(value) {
        Ok(0) => Inspection::Free { fencing_token: None },
        Ok(left) => Inspection::Held(closed(u32::try_from(left).unwrap_or(u32::MAX))),
        Err(_) => {
            let type_name = bytes(value)?;
            Inspection::Foreign(foreign_type(type_name))
        }
    })
}

/// Describes a latch with this remaining count. The initial count is not stored.
fn closed(left: u32) -> Holder {
    let mut holder = Holder::new(None);
    holder.kind = Kind::Latch;
    let mut sharing = Sharing::default();
    sharing.limit = Some(left);
    holder.sharing = Some(sharing);
    holder
}

impl Inspect for CountDown {
    fn inspect_call(&self, executor: &Executor, names: &[&LockName]) -> Request {
        Keys::new(executor, names.iter().copied()).call(&INSPECT)
    }

    fn decode_inspections(
        &self,
        executor: &Executor,
        response: &Response,
        count: usize,
    ) -> StoreResult<Vec<Inspection>> {
        tagged::inspections(executor, response, count, 1, decode_inspection)
    }

    fn is_auxiliary(&self, executor: &Executor, name: &LockName) -> bool {
        is_auxiliary_key(&executor.key(name))
    }
}

async fn force_release(
    executor: &Executor,
    request: &ForceReleaseRequest,
    by: Moment,
) -> StoreResult<Forced> {
    let mut call = keys_of(executor, &request.name).call(&FORCE);
    push_channel(&mut call, executor, &request.name);
    driver::force_release(executor, call, by, decode_inspection).await
}
