//! Renews, shortens, exchanges and heals a held lease.

use fencelock_core::{
    AcquireRequest, Acquired, ExchangeRequest, Exchanged, HealRequest, Healed, Mode, Moment,
    Refusal, RenewRequest, Renewed, ShortenRequest, Shortened,
};
use fencelock_store::{StoreResult, fork::Lazy};

use super::{Lock, fair, owner_argument};
use crate::{
    dialects::{
        common::{
            driver,
            ops::{DialectOps, NO_DEADLINES},
            tagged::{self, UNKNOWN_CODE},
        },
        redisson::names::{Keys, hold, hold_index, own_field, script_call},
    },
    executor::Executor,
    protocol::script::{Script, script},
};

static RENEW: Lazy<Script> = script!(REDISSON_LEASE, "redisson/lock/renew.lua");

pub(crate) async fn renew(
    _: &Lock,
    executor: &Executor,
    batch: &[RenewRequest],
    by: Moment,
) -> StoreResult<Vec<Renewed>> {
    driver::renew(executor, batch, by, tagged::renewed, |part| {
        let sets = part.iter().map(|request| {
            Keys::new(executor, request.names.iter())
                .with_auxiliary(|key| hold(key, &request.token))
                .with_auxiliary(hold_index)
        });
        let mut call = script_call(&RENEW, &sets.collect::<Vec<_>>());
        for request in part {
            call.arg(request.names.len());
            call.arg(&own_field(&request.token));
            call.arg(request.ttl.as_millis());
            call.arg(owner_argument(request.mode.as_ref()));
        }
        call
    })
    .await
}

static SHORTEN: Lazy<Script> =
    script!(REDISSON_LEASE, "redisson/lock/free.lua", "redisson/lock/shorten.lua");

pub(crate) async fn shorten(
    lock: &Lock,
    executor: &Executor,
    request: &ShortenRequest,
    by: Moment,
) -> StoreResult<Shortened> {
    let keys = Keys::new(executor, request.names.iter())
        .with_auxiliary(|key| hold(key, &request.token))
        .with_auxiliary(hold_index)
        .with_auxiliary_if(lock.queues, fair::queue);
    let count = keys.names().to_string();

    let mut call = keys.call(&SHORTEN);
    call.arg(count.as_bytes()).arg(&own_field(&request.token));
    call.arg(request.ttl.as_millis());
    lock.push_channel(&mut call, executor, request.names.iter());
    driver::shorten(executor, call, request, by).await
}

static EXCHANGE_TOKEN: Lazy<Script> =
    script!("fence.lua", REDISSON_LEASE, "redisson/lock/exchange_token.lua");

pub(crate) async fn exchange_token(
    lock: &Lock,
    executor: &Executor,
    request: &ExchangeRequest,
    by: Moment,
) -> StoreResult<Exchanged> {
    lock.check(
        executor,
        &[
            (request.floor.is_some() && !lock.fences, "fencing tokens"),
            (request.deadline.is_some(), NO_DEADLINES),
        ],
    )?;

    let keys = Keys::new(executor, request.names.iter())
        .with_auxiliary(|key| hold(key, &request.from))
        .with_auxiliary(|key| hold(key, &request.to))
        .with_auxiliary(hold_index)
        .with_auxiliary_if(lock.fences, Lock::counter);
    let count = keys.names().to_string();

    let mut call = keys.call(&EXCHANGE_TOKEN);
    call.arg(count.as_bytes());
    call.arg(&own_field(&request.from)).arg(&own_field(&request.to));
    call.arg(request.ttl.as_millis());
    call.arg(&tagged::floor_argument(request.floor));

    driver::exchange_token(executor, call, request, by, |rest| match rest {
        [fence] => lock.granted(fence),
        _ => Err(UNKNOWN_CODE),
    })
    .await
}

static HEAL: Lazy<Script> = script!("acl.lua", "redisson/lock/heal.lua");

pub(crate) async fn heal(
    lock: &Lock,
    executor: &Executor,
    request: &HealRequest,
    by: Moment,
) -> StoreResult<Healed> {
    lock.check(
        executor,
        &[
            // Healing cannot carry a fencing token, because each node's counter advances
            // independently.
            (request.fencing_token.is_some(), "fencing tokens on a quorum"),
            (request.deadline.is_some(), NO_DEADLINES),
        ],
    )?;

    if let Some(owner) = &request.owner {
        // Acquiring is idempotent for a token, so it restores the hold exactly once.
        let mut hold = AcquireRequest::new(request.names.clone(), request.token, request.ttl);
        hold.mode = Mode::Owned(owner.clone());

        let reply = lock.acquire(executor, &hold, by).await?;
        return Ok(reply.map(|acquired| match acquired {
            Acquired::Granted(_) => Healed::Healed,
            Acquired::Busy(busy) => Healed::Busy(busy),
            Acquired::Foreign(foreign) => Healed::Foreign(foreign),
            Acquired::Refused(refusal) => Healed::Refused(refusal),
            _ => Healed::Refused(Refusal::TokenRetired),
        }));
    }

    let mut call = Keys::new(executor, request.names.iter()).call(&HEAL);
    call.arg(&own_field(&request.token));
    call.arg(request.ttl.as_millis());
    driver::heal(executor, call, request, by).await
}
