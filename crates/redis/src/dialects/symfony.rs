//! The dialect of Symfony Lock 5.2 and later (PHP): a sorted set of holders scored by expiry on the
//! server's clock, plus a member that marks a write lock. It has no notifications, so waiters poll.

use fencelock_core::{
    AcquireRequest, Acquired, DowngradeRequest, Downgraded, ExchangeRequest, Exchanged,
    ForceReleaseRequest, Forced, HealRequest, Healed, Holder, Inspection, LockName, Moment,
    ReleaseRequest, Released, RenewRequest, Renewed, Sharing, ShortenRequest, Shortened, Token,
};
use fencelock_store::{Capabilities, Modes, StoreResult, fork::Lazy};
use redis::Value;

use super::common::{
    digest, driver,
    inspection::Inspect,
    ops::{DialectOps, NO_DEADLINES, operations},
    tagged::{self, UNKNOWN_CODE, not_held, split_code},
    token_format::TokenFormat,
};
use crate::{
    connection::Response,
    executor::{Executor, detect},
    protocol::{
        reply::{DecodeError, bytes, foreign_type, number, time_left},
        request::Request,
        script::{Script, script},
    },
};

/// The sorted set of Symfony's RedisStore.
#[derive(Debug)]
pub(crate) struct Symfony;

/// The encoding of a token in the set.
const TOKEN_FORMAT: TokenFormat = TokenFormat::Base64;

fn member(token: &Token) -> Vec<u8> {
    TOKEN_FORMAT.write(token)
}

impl DialectOps for Symfony {
    fn capabilities(&self) -> Capabilities {
        let mut capabilities = Capabilities::minimal("symfony");
        capabilities.modes = Modes::EXCLUSIVE;
        capabilities.modes.shared = true;
        capabilities.modes.downgrade = true;
        capabilities
    }

    fn works_on_redis_6(&self) -> bool {
        true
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

static ACQUIRE: Lazy<Script> = script!("symfony/members.lua", WRITE_CHECKS, "symfony/acquire.lua");
static HEAL: Lazy<Script> = script!("symfony/members.lua", "acl.lua", "symfony/heal.lua");

async fn acquire(
    executor: &Executor,
    request: &AcquireRequest,
    by: Moment,
) -> StoreResult<Acquired> {
    let is_fence_named = request.floor.is_some() || request.proposed.is_some();
    Symfony.check(
        executor,
        &[
            (is_fence_named, "fencing tokens"),
            (request.deadline.is_some(), NO_DEADLINES),
            (!Symfony.capabilities().modes.supports(&request.mode), "this lock mode"),
        ],
    )?;

    let mut call = executor.script(&ACQUIRE, &request.names, 3, 64);
    call.arg(&member(&request.token));
    call.arg(if request.mode.is_exclusive() { b"w" } else { b"r" });
    call.arg(request.ttl.as_millis());

    let response = executor.acquire(&mut call, by).await?;
    let reply = tagged::read(executor, &response, |value| decode_acquire(request, value))?;
    detect::describe_acquire(executor, reply, by).await
}

fn decode_acquire(request: &AcquireRequest, value: &Value) -> Result<Acquired, DecodeError> {
    match split_code(value)? {
        (b'b', rest) => {
            tagged::identified_busy(rest, &request.names, digest::of).map(Acquired::Busy)
        }
        _ => tagged::acquired(request, value),
    }
}

async fn heal(executor: &Executor, request: &HealRequest, by: Moment) -> StoreResult<Healed> {
    Symfony.check(
        executor,
        &[
            (request.fencing_token.is_some(), "fencing tokens"),
            (request.deadline.is_some(), NO_DEADLINES),
        ],
    )?;

    let mut call = executor.script(&HEAL, &request.names, 2, 64);
    call.arg(&member(&request.token));
    call.arg(request.ttl.as_millis());
    driver::heal(executor, call, request, by).await
}

static MOVE: Lazy<Script> = script!("symfony/members.lua", "acl.lua", "symfony/move.lua");
static DOWNGRADE: Lazy<Script> = script!("symfony/members.lua", "symfony/downgrade.lua");

async fn renew(
    executor: &Executor,
    batch: &[RenewRequest],
    by: Moment,
) -> StoreResult<Vec<Renewed>> {
    const LATER: &[u8] = b"l";

    driver::renew(executor, batch, by, tagged::renewed, |part| {
        let names = part.iter().flat_map(|request| request.names.iter());
        let arguments = 1 + 4 * part.len();
        let mut call = executor.script_on(&MOVE, names, arguments, 64 * part.len());
        call.arg(LATER);
        for request in part {
            call.arg(request.names.len());
            call.arg(&member(&request.token));
            call.arg(request.ttl.as_millis());
            call.arg(tagged::reader_argument(request.mode.as_ref()));
        }
        call
    })
    .await
}

async fn shorten(
    executor: &Executor,
    request: &ShortenRequest,
    by: Moment,
) -> StoreResult<Shortened> {
    const NEARER: &[u8] = b"n";

    let mut call = executor.script(&MOVE, &request.names, 5, 64);
    call.arg(NEARER).arg(request.names.len());
    call.arg(&member(&request.token));
    call.arg(request.ttl.as_millis());
    call.arg(tagged::reader_argument(request.mode.as_ref()));
    driver::shorten(executor, call, request, by).await
}

async fn downgrade(
    executor: &Executor,
    request: &DowngradeRequest,
    by: Moment,
) -> StoreResult<Downgraded> {
    let names = std::iter::once(&request.name);
    let mut call = executor.script_on(&DOWNGRADE, names, 1, 32);
    call.arg(&member(&request.token));

    let response = executor.execute(&mut call, by).await?;
    tagged::read(executor, &response, |value| match split_code(value)? {
        (b'd', [left]) => {
            let Some(remaining) = time_left(left)? else { return Err(UNKNOWN_CODE) };
            Ok(Downgraded::Shared { remaining })
        }
        (b'n', [why]) => not_held(why).map(Downgraded::NotHeld),
        _ => Err(UNKNOWN_CODE),
    })
}

static EXCHANGE_TOKEN: Lazy<Script> =
    script!("symfony/members.lua", "acl.lua", "symfony/exchange_token.lua");

async fn exchange_token(
    executor: &Executor,
    request: &ExchangeRequest,
    by: Moment,
) -> StoreResult<Exchanged> {
    Symfony.check(
        executor,
        &[(request.floor.is_some(), "fencing tokens"), (request.deadline.is_some(), NO_DEADLINES)],
    )?;

    let mut call = executor.script(&EXCHANGE_TOKEN, &request.names, 3, 96);
    call.arg(&member(&request.from)).arg(&member(&request.to));
    call.arg(request.ttl.as_millis());
    driver::exchange_token(executor, call, request, by, tagged::no_fence).await
}

static RELEASE: Lazy<Script> = script!("symfony/members.lua", "acl.lua", "symfony/release.lua");
static FORCE: Lazy<Script> =
    script!("symfony/members.lua", "symfony/look.lua", "symfony/force_release.lua");

async fn release(
    executor: &Executor,
    request: &ReleaseRequest,
    by: Moment,
) -> StoreResult<Released> {
    let mut call = executor.script(&RELEASE, &request.names, 2, 32);
    call.arg(&member(&request.token));
    call.arg(tagged::reader_argument(request.mode.as_ref()));
    driver::release(executor, call, by).await
}

async fn force_release(
    executor: &Executor,
    request: &ForceReleaseRequest,
    by: Moment,
) -> StoreResult<Forced> {
    let names = std::iter::once(&request.name);
    let call = executor.script_on(&FORCE, names, 0, 0);
    driver::force_release(executor, call, by, decode_inspection).await
}

static INSPECT: Lazy<Script> =
    script!("symfony/members.lua", "symfony/look.lua", "symfony/inspect.lua");

impl Inspect for Symfony {
    fn inspect_call(&self, executor: &Executor, names: &[&LockName]) -> Request {
        executor.script_on(&INSPECT, names.iter().copied(), 0, 0)
    }

    fn decode_inspections(
        &self,
        executor: &Executor,
        response: &Response,
        count: usize,
    ) -> StoreResult<Vec<Inspection>> {
        tagged::inspections(executor, response, count, 4, decode_inspection)
    }
}

/// Decodes the state of one lock, as returned by `look.lua`.
fn decode_inspection(fields: &[Value]) -> Result<Inspection, DecodeError> {
    let [letter, what, left, readers] = fields else { return Err(UNKNOWN_CODE) };
    match bytes(letter)? {
        b"e" => Ok(Inspection::Free { fencing_token: None }),
        b"f" => {
            let type_name = bytes(what)?;
            Ok(Inspection::Foreign(foreign_type(type_name)))
        }
        way @ (b"w" | b"r") => {
            let mut holder = Holder::new(time_left(left)?);
            let member = bytes(what)?;
            holder.proof = Some(TOKEN_FORMAT.proof(member));
            if way == b"r" {
                let readers = number(readers)?;
                let mut sharing = Sharing::default();
                sharing.holders = tagged::holder_count(readers);
                sharing.used = sharing.holders;
                holder.sharing = Some(sharing);
            }
            Ok(Inspection::Held(holder))
        }
        _ => Err(UNKNOWN_CODE),
    }
}
