//! Redisson's `RPermitExpirableSemaphore`: a count of free permits and a set of held permits with
//! their expiry times. A Fencelock token identifies one permit, or the first of several.

use fencelock_core::{
    AcquireRequest, Acquired, Busy, Fence, ForceReleaseRequest, Forced, Grant, Holder, Inspection,
    Kind, LimitSet, LockName, Mode, Moment, NotHeld, Novelty, Proof, Refusal, ReleaseRequest,
    Released, RenewRequest, Renewed, SetLimitRequest, Sharing, ShortenRequest, Shortened, Token,
};
use fencelock_store::{Capabilities, Hints, Modes, StoreResult, fork::Lazy};
use redis::Value;

use super::names::{Keys, is_auxiliary_key, prefixed, script_call, suffixed};
use crate::{
    connection::{ChannelKind, Response},
    dialects::common::{
        driver,
        inspection::Inspect,
        ops::{DialectOps, NO_DEADLINES, operations},
        tagged::{self, UNKNOWN_CODE, split_code},
    },
    executor::{
        Executor, detect,
        notifications::{self, Source, SourceKind, WakeupSources},
    },
    protocol::{
        reply::{DecodeError, bytes, foreign_type, number, time_left},
        request::Request,
        script::{Script, script},
    },
};

/// A variant of Redisson's semaphore.
#[derive(Debug)]
pub(crate) struct Permits {
    /// As in [`Dialect::name`](crate::Dialect::name).
    name: &'static str,
    /// The key suffix of the set of held permits.
    set: &'static str,
    /// Whether that set also contains Redisson's permits.
    counts_all: bool,
}

/// `RedissonClient.getPermitExpirableSemaphore`.
pub(crate) static EXPIRABLE: Permits =
    Permits { name: "redisson-permits", set: "timeout", counts_all: true };
/// `RedissonClient.getSemaphore`, whose permits have no owner or expiry. Fencelock keeps leases for
/// its own permits in a separate set, so its next request reclaims those of a dead process.
pub(crate) static PLAIN: Permits =
    Permits { name: "redisson-semaphore", set: "fencelock_permits", counts_all: false };

fn channel(key: &[u8]) -> Vec<u8> {
    prefixed("redisson_sc", key)
}

/// Returns the release channel. It wakes all waiters, because several permits may be free.
fn wakeup_sources(executor: &Executor, name: &LockName, _: &Token) -> WakeupSources {
    let key = executor.key(name);
    let kind =
        if executor.connections.is_cluster() { ChannelKind::Sharded } else { ChannelKind::Usual };
    let wakeup_sources =
        Source { kind: SourceKind::Channel(kind), wakes_all: true, ..Source::on(channel(&key)) };
    (key, vec![wakeup_sources])
}

/// Appends the publish mode and channel for `permits.lua`.
fn push_channel(call: &mut Request, executor: &Executor, name: &LockName) {
    call.arg(if executor.connections.is_cluster() { b"c" } else { b"p" });
    call.arg(&channel(&executor.key(name)));
}

impl Permits {
    /// Returns the keys of the semaphore and its set of held permits.
    fn keys_of<'a>(&self, executor: &'a Executor, name: &'a LockName) -> Keys<'a> {
        Keys::new(executor, [name]).with_auxiliary(|key| suffixed(key, self.set))
    }
}

impl DialectOps for Permits {
    fn capabilities(&self) -> Capabilities {
        let mut capabilities = Capabilities::minimal(self.name);
        capabilities.modes = Modes::NONE;
        capabilities.modes.permits = true;
        capabilities.modes.set_limit = self.counts_all;
        capabilities.wakeups = true;
        capabilities.hints = Hints::All;
        capabilities.max_names = 1;
        capabilities
    }

    fn works_on_redis_6(&self) -> bool {
        true
    }

    operations!(
        with_self:
        acquire(request: &AcquireRequest) -> Acquired;
        renew(batch: &[RenewRequest]) -> Vec<Renewed>;
        release(request: &ReleaseRequest) -> Released;
        force_release(request: &ForceReleaseRequest) -> Forced;
        shorten(request: &ShortenRequest) -> Shortened;
        set_limit(request: &SetLimitRequest) -> LimitSet;
    );
}

static ACQUIRE: Lazy<Script> =
    script!("redisson/permits/permits.lua", WRITE_CHECKS, "redisson/permits/acquire.lua");
static SET_LIMIT: Lazy<Script> =
    script!("redisson/permits/permits.lua", "acl.lua", "redisson/permits/set_limit.lua");

async fn acquire(
    permits: &Permits,
    executor: &Executor,
    request: &AcquireRequest,
    by: Moment,
) -> StoreResult<Acquired> {
    let is_fence_named = request.floor.is_some() || request.proposed.is_some();
    permits.check(
        executor,
        &[
            (is_fence_named, "fencing tokens"),
            (request.deadline.is_some(), NO_DEADLINES),
            (!permits.capabilities().modes.supports(&request.mode), "locks, only semaphores"),
            (request.names.len() > 1, "multi-name locks"),
        ],
    )?;

    let attempt = || attempt(permits, executor, request, by);
    let response = notifications::acquire(executor, request, by, wakeup_sources, attempt).await?;
    detect::describe_acquire(executor, response, by).await
}

async fn attempt(
    permits: &Permits,
    executor: &Executor,
    request: &AcquireRequest,
    by: Moment,
) -> StoreResult<Acquired> {
    let name = request.names.first();
    let (wanted, limit) = match request.mode {
        Mode::Permits { permits, limit } => (permits, limit),
        _ => (1, 1),
    };

    let mut call = permits.keys_of(executor, name).call(&ACQUIRE);
    call.arg(request.token.as_bytes());
    call.arg(wanted.to_string().as_bytes()).arg(limit.to_string().as_bytes());
    call.arg(request.ttl.as_millis());
    push_channel(&mut call, executor, name);
    call.arg(if permits.counts_all { b"a" } else { b"o" });

    let response = executor.acquire(&mut call, by).await?;
    tagged::read(executor, &response, |value| decode(request, value))
}

fn decode(request: &AcquireRequest, value: &Value) -> Result<Acquired, DecodeError> {
    match split_code(value)? {
        (b'g', [limit]) => {
            let limit = amount(limit)?;
            let mut grant = Grant::new(Fence::None, request.ttl.as_duration(), Novelty::Fresh);
            grant.lower_limit = Some(limit).filter(|&limit| Some(limit) < request.mode.limit());
            Ok(Acquired::Granted(grant))
        }
        (b'l', [limit]) => {
            let limit = amount(limit)?;
            Ok(Acquired::Refused(Refusal::LimitDiffers { limit }))
        }
        (b'b', [left, used, limit]) => {
            let mut holder = Holder::new(time_left(left)?);
            holder.kind = Kind::Semaphore;

            let used = amount(used)?;
            let limit = amount(limit)?;
            holder.sharing = Some(held(used, limit));
            Ok(Acquired::Busy(Busy::new(request.names.first().clone(), holder)))
        }
        _ => tagged::acquired(request, value),
    }
}

/// Describes the held permits. The format does not show which ones share a holder.
fn held(used: u32, limit: u32) -> Sharing {
    let mut sharing = Sharing::default();
    sharing.holders = used;
    sharing.used = used;
    sharing.limit = Some(limit);
    sharing
}

fn amount(value: &Value) -> Result<u32, DecodeError> {
    let permits = number(value)?;
    u32::try_from(permits).map_err(|_| DecodeError("an invalid permit count"))
}

async fn set_limit(
    permits: &Permits,
    executor: &Executor,
    request: &SetLimitRequest,
    by: Moment,
) -> StoreResult<LimitSet> {
    permits.check(executor, &[(!permits.counts_all, "changing the permit limit")])?;

    let mut call = permits.keys_of(executor, &request.name).call(&SET_LIMIT);
    call.arg(request.limit.to_string().as_bytes());
    push_channel(&mut call, executor, &request.name);

    let response = executor.execute(&mut call, by).await?;
    tagged::read(executor, &response, |value| match split_code(value)? {
        (b's', [before, used]) => {
            let before = number(before)?;
            // The script returns -1 if there was no limit.
            let before = u32::try_from(before).ok();
            let used = amount(used)?;
            Ok(LimitSet::Set { before, used })
        }
        (b'f', [_, word]) => {
            let type_name = bytes(word)?;
            Ok(LimitSet::Foreign(foreign_type(type_name)))
        }
        _ => Err(UNKNOWN_CODE),
    })
}

static RENEW: Lazy<Script> = script!("redisson/permits/permits.lua", "redisson/permits/renew.lua");

async fn renew(
    permits: &Permits,
    executor: &Executor,
    batch: &[RenewRequest],
    by: Moment,
) -> StoreResult<Vec<Renewed>> {
    driver::renew(executor, batch, by, decode_renewal, |part| {
        let sets: Vec<_> =
            part.iter().map(|request| permits.keys_of(executor, request.names.first())).collect();
        let mut call = script_call(&RENEW, &sets);
        call.arg(b"l");
        for request in part {
            call.arg(request.token.as_bytes());
            call.arg(request.ttl.as_millis());
        }
        call
    })
    .await
}

fn decode_renewal(
    request: &RenewRequest,
    value: &Value,
    refused: &mut Option<String>,
) -> Result<Renewed, DecodeError> {
    // This dialect never grants a multi-name lock.
    if request.names.len() > 1 {
        return Ok(Renewed::NotHeld(NotHeld::Absent));
    }
    tagged::renewed(request, value, refused)
}

async fn shorten(
    permits: &Permits,
    executor: &Executor,
    request: &ShortenRequest,
    by: Moment,
) -> StoreResult<Shortened> {
    permits.check(executor, &[(request.names.len() > 1, "multi-name locks")])?;
    let mut call = permits.keys_of(executor, request.names.first()).call(&RENEW);
    call.arg(b"n").arg(request.token.as_bytes());
    call.arg(request.ttl.as_millis());
    push_channel(&mut call, executor, request.names.first());
    driver::shorten(executor, call, request, by).await
}

static RELEASE: Lazy<Script> =
    script!("redisson/permits/permits.lua", "acl.lua", "redisson/permits/release.lua");
static FORCE: Lazy<Script> = script!(
    "redisson/permits/permits.lua",
    "redisson/permits/look.lua",
    "acl.lua",
    "redisson/permits/force_release.lua"
);

async fn release(
    permits: &Permits,
    executor: &Executor,
    request: &ReleaseRequest,
    by: Moment,
) -> StoreResult<Released> {
    permits.check(executor, &[(request.names.len() > 1, "multi-name locks")])?;
    let name = request.names.first();
    let mut call = permits.keys_of(executor, name).call(&RELEASE);
    call.arg(request.token.as_bytes());
    push_channel(&mut call, executor, name);
    driver::release(executor, call, by).await
}

async fn force_release(
    permits: &Permits,
    executor: &Executor,
    request: &ForceReleaseRequest,
    by: Moment,
) -> StoreResult<Forced> {
    let mut call = permits.keys_of(executor, &request.name).call(&FORCE);
    push_channel(&mut call, executor, &request.name);
    driver::force_release(executor, call, by, decode_inspection).await
}

static INSPECT: Lazy<Script> = script!(
    "redisson/permits/permits.lua",
    "redisson/permits/look.lua",
    "redisson/permits/inspect.lua"
);

impl Inspect for Permits {
    fn inspect_call(&self, executor: &Executor, names: &[&LockName]) -> Request {
        let sets: Vec<_> = names.iter().map(|name| self.keys_of(executor, name)).collect();
        script_call(&INSPECT, &sets)
    }

    fn decode_inspections(
        &self,
        executor: &Executor,
        response: &Response,
        count: usize,
    ) -> StoreResult<Vec<Inspection>> {
        tagged::inspections(executor, response, count, 5, decode_inspection)
    }

    fn is_auxiliary(&self, executor: &Executor, name: &LockName) -> bool {
        is_auxiliary_key(&executor.key(name))
    }
}

/// Decodes the state of one lock, as returned by `look.lua`.
fn decode_inspection(fields: &[Value]) -> Result<Inspection, DecodeError> {
    let [letter, what, left, used, limit] = fields else { return Err(UNKNOWN_CODE) };
    match bytes(letter)? {
        b"e" => Ok(Inspection::Free { fencing_token: None }),
        b"f" => {
            let type_name = bytes(what)?;
            Ok(Inspection::Foreign(foreign_type(type_name)))
        }
        b"h" => {
            let mut holder = Holder::new(time_left(left)?);
            holder.kind = Kind::Semaphore;
            let permit = bytes(what)?;
            let token = permit.try_into().ok().map(Token::from_bytes);
            holder.proof = token.map(Proof::from);

            let used = amount(used)?;
            let limit = amount(limit)?;
            holder.sharing = Some(held(used, limit));
            Ok(Inspection::Held(holder))
        }
        _ => Err(UNKNOWN_CODE),
    }
}
