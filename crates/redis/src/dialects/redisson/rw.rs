//! Redisson's `RReadWriteLock`: a hash with the mode and the readers or writer. Each reader's lease
//! has a separate key.

use fencelock_core::{
    AcquireRequest, Acquired, DowngradeRequest, Downgraded, ExchangeRequest, Exchanged,
    ForceReleaseRequest, Forced, HealRequest, Healed, Holder, Inspection, LockName, Moment, Owner,
    Proof, ReleaseRequest, Released, RenewRequest, Renewed, Sharing, ShortenRequest, Shortened,
    Token,
};
use fencelock_store::{Capabilities, Hints, Modes, StoreError, StoreResult, fork::Lazy};
use redis::Value;

use super::names::{
    Keys, digest_of, is_auxiliary_key, own_field, prefixed, script_call, suffixed, token_of,
};
use crate::{
    connection::{ChannelKind, Response},
    dialects::common::{
        driver,
        inspection::Inspect,
        ops::{DialectOps, NO_DEADLINES, operations},
        tagged::{self, UNKNOWN_CODE, not_held, split_code},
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

/// `RedissonClient.getReadWriteLock`.
#[derive(Debug)]
pub(crate) struct Rw;

fn channel(key: &[u8]) -> Vec<u8> {
    prefixed("redisson_rwlock", key)
}

/// Returns the release channel. It wakes all waiters, because several readers can follow a writer.
fn wakeup_sources(executor: &Executor, name: &LockName, _: &Token) -> WakeupSources {
    let key = executor.key(name);
    let kind =
        if executor.connections.is_cluster() { ChannelKind::Sharded } else { ChannelKind::Usual };
    let wakeup_sources =
        Source { kind: SourceKind::Channel(kind), wakes_all: true, ..Source::on(channel(&key)) };
    (key, vec![wakeup_sources])
}

/// Returns the publish mode for `free.lua`.
fn publish_mode(executor: &Executor) -> &'static [u8] {
    if executor.connections.is_cluster() { b"c" } else { b"p" }
}

/// Returns the key of a reader's lease.
fn lease(key: &[u8], token: &Token) -> Vec<u8> {
    let field = own_field(token);
    suffixed(key, &format!("{}:rwlock_timeout:1", String::from_utf8_lossy(&field)))
}

fn keys<'a>(
    executor: &'a Executor,
    names: impl IntoIterator<Item = &'a LockName>,
    token: &Token,
) -> Keys<'a> {
    Keys::new(executor, names).with_auxiliary(|key| lease(key, token))
}

impl DialectOps for Rw {
    fn capabilities(&self) -> Capabilities {
        let mut capabilities = Capabilities::minimal("redisson-rw");
        capabilities.modes = Modes::EXCLUSIVE;
        capabilities.modes.shared = true;
        capabilities.modes.downgrade = true;
        capabilities.wakeups = true;
        capabilities.hints = Hints::All;
        capabilities
    }

    operations!(
        without_self:
        acquire(request: &AcquireRequest) -> Acquired;
        renew(batch: &[RenewRequest]) -> Vec<Renewed>;
        release(request: &ReleaseRequest) -> Released;
        force_release(request: &ForceReleaseRequest) -> Forced;
        shorten(request: &ShortenRequest) -> Shortened;
        exchange_token(request: &ExchangeRequest) -> Exchanged;
        downgrade(request: &DowngradeRequest) -> Downgraded;
        heal(request: &HealRequest) -> Healed;
    );
}

static ACQUIRE: Lazy<Script> = script!(
    WRITE_CHECKS,
    "redisson/is_lock.lua",
    "redisson/rw/readers.lua",
    "redisson/rw/acquire.lua"
);

async fn acquire(
    executor: &Executor,
    request: &AcquireRequest,
    by: Moment,
) -> StoreResult<Acquired> {
    let is_fence_named = request.floor.is_some() || request.proposed.is_some();
    Rw.check(
        executor,
        &[
            (is_fence_named, "fencing tokens"),
            (request.deadline.is_some(), NO_DEADLINES),
            (!Rw.capabilities().modes.supports(&request.mode), "this lock mode"),
        ],
    )?;

    let attempt = || attempt(executor, request, by);
    let response = notifications::acquire(executor, request, by, wakeup_sources, attempt).await?;
    detect::describe_acquire(executor, response, by).await
}

async fn attempt(
    executor: &Executor,
    request: &AcquireRequest,
    by: Moment,
) -> StoreResult<Acquired> {
    let keys = keys(executor, request.names.iter(), &request.token);
    let count = keys.names().to_string();
    let mut call = keys.call(&ACQUIRE);
    call.arg(count.as_bytes()).arg(&own_field(&request.token));
    call.arg(if request.mode.is_exclusive() { b"w" } else { b"r" });
    call.arg(request.ttl.as_millis());
    for name in request.names.iter() {
        call.arg(&suffixed(&executor.key(name), ""));
    }

    let response = executor.acquire(&mut call, by).await?;
    tagged::read(executor, &response, |value| decode_acquire(request, value))
}

fn decode_acquire(request: &AcquireRequest, value: &Value) -> Result<Acquired, DecodeError> {
    match split_code(value)? {
        (b'b', rest) => {
            tagged::identified_busy(rest, &request.names, digest_of).map(Acquired::Busy)
        }
        _ => tagged::acquired(request, value),
    }
}

static HEAL: Lazy<Script> = script!("acl.lua", "redisson/rw/heal.lua");

async fn heal(executor: &Executor, request: &HealRequest, by: Moment) -> StoreResult<Healed> {
    Rw.check(
        executor,
        &[
            (request.fencing_token.is_some(), "fencing tokens"),
            (request.deadline.is_some(), NO_DEADLINES),
        ],
    )?;

    let keys = keys(executor, request.names.iter(), &request.token);
    let count = keys.names().to_string();
    let mut call = keys.call(&HEAL);
    call.arg(count.as_bytes()).arg(&own_field(&request.token));
    call.arg(request.ttl.as_millis());
    driver::heal(executor, call, request, by).await
}

static RENEW: Lazy<Script> = script!(REDISSON_RW_LEASE, "redisson/rw/renew.lua");

async fn renew(
    executor: &Executor,
    batch: &[RenewRequest],
    by: Moment,
) -> StoreResult<Vec<Renewed>> {
    driver::renew(executor, batch, by, tagged::renewed, |part| {
        let sets = part.iter().map(|request| keys(executor, request.names.iter(), &request.token));
        let mut call = script_call(&RENEW, &sets.collect::<Vec<_>>());
        for request in part {
            call.arg(request.names.len());
            call.arg(&own_field(&request.token));
            call.arg(request.ttl.as_millis());
            call.arg(tagged::reader_argument(request.mode.as_ref()));
        }
        call
    })
    .await
}

static SHORTEN: Lazy<Script> = script!(
    REDISSON_RW_LEASE,
    "acl.lua",
    "redisson/rw/readers.lua",
    "redisson/rw/free.lua",
    "redisson/rw/shorten.lua"
);

async fn shorten(
    executor: &Executor,
    request: &ShortenRequest,
    by: Moment,
) -> StoreResult<Shortened> {
    let keys = keys(executor, request.names.iter(), &request.token);
    let count = keys.names().to_string();
    let mut call = keys.call(&SHORTEN);
    call.arg(count.as_bytes()).arg(&own_field(&request.token));
    call.arg(request.ttl.as_millis());

    call.arg(publish_mode(executor));
    for name in request.names.iter() {
        let key = executor.key(name);
        call.arg(&channel(&key)).arg(&suffixed(&key, ""));
    }
    call.arg(tagged::reader_argument(request.mode.as_ref()));

    driver::shorten(executor, call, request, by).await
}

static EXCHANGE_TOKEN: Lazy<Script> = script!(
    REDISSON_RW_LEASE,
    "acl.lua",
    "redisson/rw/readers.lua",
    "redisson/rw/exchange_token.lua"
);

async fn exchange_token(
    executor: &Executor,
    request: &ExchangeRequest,
    by: Moment,
) -> StoreResult<Exchanged> {
    Rw.check(
        executor,
        &[(request.floor.is_some(), "fencing tokens"), (request.deadline.is_some(), NO_DEADLINES)],
    )?;

    let keys = keys(executor, request.names.iter(), &request.from)
        .with_auxiliary(|key| lease(key, &request.to));
    let count = keys.names().to_string();
    let mut call = keys.call(&EXCHANGE_TOKEN);
    call.arg(count.as_bytes());
    call.arg(&own_field(&request.from)).arg(&own_field(&request.to));
    call.arg(request.ttl.as_millis());
    driver::exchange_token(executor, call, request, by, tagged::no_fence).await
}

static DOWNGRADE: Lazy<Script> = script!(
    REDISSON_RW_LEASE,
    "redisson/rw/readers.lua",
    "redisson/rw/free.lua",
    "acl.lua",
    "redisson/rw/downgrade.lua"
);

async fn downgrade(
    executor: &Executor,
    request: &DowngradeRequest,
    by: Moment,
) -> StoreResult<Downgraded> {
    let mut call = keys(executor, [&request.name], &request.token).call(&DOWNGRADE);
    call.arg(&own_field(&request.token)).arg(publish_mode(executor));
    call.arg(&channel(&executor.key(&request.name)));

    let response = driver::execute_as_holder(executor, call, by).await?;
    let reply = tagged::read(executor, &response, |value| match split_code(value)? {
        (b'd', [left]) => match time_left(left)? {
            Some(remaining) => Ok(Some(Downgraded::Shared { remaining })),
            None => Ok(None),
        },
        (b'n', [why]) => {
            let why = not_held(why)?;
            Ok(Some(Downgraded::NotHeld(why)))
        }
        _ => Err(UNKNOWN_CODE),
    })?;

    let Some(downgraded) = reply.answer.clone() else {
        return Err(StoreError::unknown("a held lease whose expiry was removed by another client"));
    };
    Ok(reply.map(|_| downgraded))
}

static RELEASE: Lazy<Script> = script!(
    "redisson/rw/readers.lua",
    "redisson/rw/free.lua",
    "acl.lua",
    "redisson/rw/release.lua"
);

async fn release(
    executor: &Executor,
    request: &ReleaseRequest,
    by: Moment,
) -> StoreResult<Released> {
    let keys = keys(executor, request.names.iter(), &request.token);
    let count = keys.names().to_string();
    let mut call = keys.call(&RELEASE);
    call.arg(count.as_bytes()).arg(&own_field(&request.token)).arg(publish_mode(executor));
    for name in request.names.iter() {
        let key = executor.key(name);
        call.arg(&channel(&key)).arg(&suffixed(&key, ""));
    }
    call.arg(tagged::reader_argument(request.mode.as_ref()));

    driver::release(executor, call, by).await
}

static FORCE_RELEASE: Lazy<Script> =
    script!("redisson/rw/look.lua", "redisson/rw/free.lua", "redisson/rw/force_release.lua");

async fn force_release(
    executor: &Executor,
    request: &ForceReleaseRequest,
    by: Moment,
) -> StoreResult<Forced> {
    let keys = Keys::new(executor, [&request.name]);
    let mut call = keys.call(&FORCE_RELEASE);
    call.arg(publish_mode(executor)).arg(&channel(&executor.key(&request.name)));
    driver::force_release(executor, call, by, decode_inspection).await
}

static INSPECT: Lazy<Script> = script!("redisson/rw/look.lua", "redisson/rw/inspect.lua");

impl Inspect for Rw {
    fn inspect_call(&self, executor: &Executor, names: &[&LockName]) -> Request {
        Keys::new(executor, names.iter().copied()).call(&INSPECT)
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
    let [letter, what, holds, left, readers] = fields else { return Err(UNKNOWN_CODE) };
    match bytes(letter)? {
        b"e" => Ok(Inspection::Free { fencing_token: None }),
        b"f" => {
            let type_name = bytes(what)?;
            Ok(Inspection::Foreign(foreign_type(type_name)))
        }
        way @ (b"w" | b"r") => {
            let field = bytes(what)?;
            let ours = token_of(field);
            let mut holder = Holder::new(time_left(left)?);
            holder.proof = match ours {
                Some(token) => Some(Proof::from(token)),
                None => Some(Proof::new(field)),
            };

            let mut sharing = Sharing::default();
            if way == b"r" {
                let readers = number(readers)?;
                sharing.holders = tagged::holder_count(readers);
                sharing.used = sharing.holders;
                holder.sharing = Some(sharing);
            } else if ours.is_none() {
                // Redisson's write lock is re-entrant.
                let holds = number(holds)?;
                sharing.holders = tagged::holder_count(holds);
                sharing.used = sharing.holders;
                sharing.owner = Owner::new(field).ok();
                holder.sharing = Some(sharing);
            }
            Ok(Inspection::Held(holder))
        }
        _ => Err(UNKNOWN_CODE),
    }
}
