//! A plain dialect with a fencing counter per lock, compatible with redislock's `FenceKey` as found
//! in its source after 0.10.0.
//!
//! Each new grant by either library increments the counter, which is the holder's fencing token. A
//! retry with the same token receives the same number. Operations that do not use the counter match
//! the unfenced dialect.

use std::time::Duration;

use fencelock_core::{
    AcquireRequest, Acquired, ExchangeRequest, Exchanged, Fence, ForceReleaseRequest, Forced,
    Grant, HealRequest, Healed, Inspection, LockName, Moment, Novelty, Refusal, ReleaseRequest,
    Released, RenewRequest, Renewed, ShortenRequest, Shortened,
};
use fencelock_store::{Capabilities, StoreResult, fork::Lazy};
use redis::Value;

use super::{Format, acquire::busy, formats, inspect::decode_inspection, retake};
use crate::{
    connection::Response,
    dialects::common::{
        driver,
        inspection::Inspect,
        ops::{Call, DialectOps, NO_DEADLINES, operations},
        tagged::{self, UNKNOWN_CODE, foreign, split_code},
    },
    executor::{Executor, detect, fence_key::FenceKey},
    keys::KeyMapping,
    protocol::{
        reply::{DecodeError, time_left},
        request::Request,
        script::{Script, script},
    },
};

/// A plain format with fencing counters.
#[derive(Debug)]
pub(crate) struct Fenced {
    format: &'static Format,
}

/// `Options.FenceKey` of redislock.
pub(crate) static REDISLOCK: Fenced = Fenced { format: &formats::REDISLOCK_FENCED };

impl Fenced {
    /// Builds a script call whose keys are the locks followed by their counters.
    fn call<'n>(
        executor: &Executor,
        script: &'static Lazy<Script>,
        names: impl ExactSizeIterator<Item = &'n LockName> + Clone,
    ) -> Request {
        let keys: Vec<_> = names.clone().map(|name| executor.key(name)).collect();
        let locks_and_counters = 2 * keys.len();
        let sizes = (locks_and_counters + 8, 256);
        let mut call = Request::script(script, locks_and_counters, sizes);
        for key in &keys {
            call.arg(key);
        }
        if let Some(fence) = &executor.fence_key {
            for key in &keys {
                call.arg(&fence.of(key));
            }
        }

        let Some(first) = names.clone().next() else { return call };
        for name in names {
            if let Some(slot) = executor.slot(name) {
                call.route.with(first, name, slot);
            }
        }
        call
    }
}

/// Decodes the fencing token of a grant.
fn granted(value: &Value) -> Result<Fence, DecodeError> {
    match tagged::fencing_token(value)? {
        Some(token) => Ok(Fence::Token(token)),
        None => Err(DecodeError("a grant without a fencing token")),
    }
}

/// Delegates operations to the unfenced format.
macro_rules! unfenced_operations {
    ($($operation:ident($request:ident: &$asked:ty) -> $response:ty;)*) => {$(
        fn $operation<'a>(
            &'a self,
            executor: &'a Executor,
            $request: &'a $asked,
            by: Moment,
        ) -> Call<'a, $response> {
            self.format.$operation(executor, $request, by)
        }
    )*};
}

impl DialectOps for Fenced {
    fn capabilities(&self) -> Capabilities {
        let mut capabilities = self.format.capabilities();
        capabilities.fencing = true;
        // For a multi-name lock, redislock's callers choose the counter's key themselves.
        capabilities.max_names = 1;
        capabilities
    }

    fn keys(&self, prefix: Option<&str>) -> Result<KeyMapping, String> {
        self.format.keys(prefix)
    }

    fn fence_key(&self, pattern: Option<&str>) -> Result<Option<FenceKey>, String> {
        FenceKey::new(pattern.unwrap_or(FenceKey::DEFAULT)).map(Some)
    }

    operations!(
        with_self:
        acquire(request: &AcquireRequest) -> Acquired;
        exchange_token(request: &ExchangeRequest) -> Exchanged;
        force_release(request: &ForceReleaseRequest) -> Forced;
    );

    unfenced_operations!(
        renew(batch: &[RenewRequest]) -> Vec<Renewed>;
        release(request: &ReleaseRequest) -> Released;
        shorten(request: &ShortenRequest) -> Shortened;
        // Healing cannot carry a fencing token, because each node's counter advances independently.
        heal(request: &HealRequest) -> Healed;
    );
}

static ACQUIRE: Lazy<Script> =
    script!("fence.lua", "plain/is.lua", WRITE_CHECKS, "plain/fenced/acquire.lua");

async fn acquire(
    fenced: &Fenced,
    executor: &Executor,
    request: &AcquireRequest,
    by: Moment,
) -> StoreResult<Acquired> {
    let name = request.names.first();
    let is_cross_slot =
        executor.fence_key.as_ref().is_some_and(|key| key.is_cross_slot(executor, name));
    fenced.check(
        executor,
        &[
            (request.proposed.is_some(), "fencing tokens on a quorum"),
            (request.deadline.is_some(), NO_DEADLINES),
            (!request.mode.is_exclusive(), "locks with multiple holders"),
            (request.names.len() > 1, "multi-name locks"),
            (
                is_cross_slot,
                "this name on a cluster; add a hash tag so that the lock and its counter share a \
                 slot",
            ),
        ],
    )?;

    let mut call = if retake::is_needed(request) {
        let call = Fenced::call(executor, &retake::SCRIPT, request.names.iter());
        retake::with_arguments(call, request)
    } else {
        let mut call = Fenced::call(executor, &ACQUIRE, request.names.iter());
        call.arg(&fenced.format.value(&request.token));
        call.arg(request.ttl.as_millis());
        call.arg(&fenced.format.whole(&request.token, &request.metadata));
        call.arg(&tagged::floor_argument(request.floor));
        call
    };

    let response = executor.acquire(&mut call, by).await?;
    let reply = tagged::read(executor, &response, |value| decode(fenced.format, request, value))?;
    detect::describe_acquire(executor, reply, by).await
}

fn decode(
    format: &Format,
    request: &AcquireRequest,
    value: &Value,
) -> Result<Acquired, DecodeError> {
    let ttl = request.ttl.as_duration();
    let grant = |fence, left: Option<Duration>, novelty| {
        Acquired::Granted(Grant::new(fence, left.unwrap_or(ttl), novelty))
    };

    match split_code(value)? {
        (b'g', [fence]) => {
            let fence = granted(fence)?;
            Ok(grant(fence, None, Novelty::Fresh))
        }
        (b'y', [left, fence]) => {
            let fence = granted(fence)?;
            let left = time_left(left)?;
            Ok(grant(fence, left, Novelty::Repeated))
        }
        (b'o', []) => Ok(Acquired::Refused(Refusal::FenceAhead)),
        (b'b', [rest @ .., number]) => {
            let mut busy = busy(format, request, rest)?;
            busy.holder.fencing_token = tagged::fencing_token(number)?;
            Ok(Acquired::Busy(busy))
        }
        (b'f', rest) => Ok(Acquired::Foreign(foreign(rest, &request.names)?)),
        _ => Err(UNKNOWN_CODE),
    }
}

static EXCHANGE_TOKEN: Lazy<Script> =
    script!("fence.lua", PLAIN_LEASE, "plain/fenced/exchange_token.lua");

async fn exchange_token(
    fenced: &Fenced,
    executor: &Executor,
    request: &ExchangeRequest,
    by: Moment,
) -> StoreResult<Exchanged> {
    fenced.check(
        executor,
        &[
            (request.deadline.is_some(), NO_DEADLINES),
            (request.names.len() > 1, "multi-name locks"),
        ],
    )?;

    let mut call = Fenced::call(executor, &EXCHANGE_TOKEN, request.names.iter());
    call.arg(&fenced.format.expected(&request.from, request.value.as_deref()));
    call.arg(&fenced.format.value(&request.to));
    call.arg(request.ttl.as_millis());
    call.arg(&fenced.format.whole(&request.to, &request.metadata));
    call.arg(&tagged::floor_argument(request.floor));

    driver::exchange_token(executor, call, request, by, |rest| match rest {
        [fence] => granted(fence),
        _ => Err(UNKNOWN_CODE),
    })
    .await
}

static FORCE_RELEASE: Lazy<Script> = script!("plain/delete.lua", "plain/fenced/force_release.lua");

async fn force_release(
    fenced: &Fenced,
    executor: &Executor,
    request: &ForceReleaseRequest,
    by: Moment,
) -> StoreResult<Forced> {
    let names = std::slice::from_ref(&request.name);
    let call = Fenced::call(executor, &FORCE_RELEASE, names.iter());
    driver::force_release(executor, call, by, |fields| decode_fenced_inspection(fenced, fields))
        .await
}

static INSPECT: Lazy<Script> = script!("plain/fenced/inspect.lua");

impl Inspect for Fenced {
    fn inspect_call(&self, executor: &Executor, names: &[&LockName]) -> Request {
        Self::call(executor, &INSPECT, names.iter().copied())
    }

    fn decode_inspections(
        &self,
        executor: &Executor,
        response: &Response,
        count: usize,
    ) -> StoreResult<Vec<Inspection>> {
        tagged::inspections(executor, response, count, 4, |fields| {
            decode_fenced_inspection(self, fields)
        })
    }

    fn is_auxiliary(&self, executor: &Executor, name: &LockName) -> bool {
        executor.fence_key.as_ref().is_some_and(|key| key.is(&executor.key(name)))
    }
}

/// Decodes the state of one lock.
fn decode_fenced_inspection(fenced: &Fenced, fields: &[Value]) -> Result<Inspection, DecodeError> {
    let [plain @ .., number] = fields else { return Err(UNKNOWN_CODE) };
    let number = tagged::fencing_token(number)?;
    let unfenced = decode_inspection(fenced.format, plain)?;
    Ok(match unfenced {
        Inspection::Held(mut holder) => {
            holder.fencing_token = number;
            Inspection::Held(holder)
        }
        Inspection::Free { .. } => Inspection::Free { fencing_token: number },
        other => other,
    })
}
