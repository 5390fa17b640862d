//! Restores a lease that is provably held on other nodes, if the lock is free on this one.

use fencelock_core::{Busy, HealRequest, Healed, Moment};
use fencelock_store::{StoreResult, fork::Lazy};

use super::{UNKNOWN_CODE, ahead_us, calls, deadline_digits, fence_digits, refusal, retain_ms};
use crate::{
    executor::Executor,
    protocol::{
        command::ttl_digits,
        script::{Script, script},
    },
};

static SCRIPT: Lazy<Script> = script!("acl.lua", "native/clock.lua", RECORDS, "native/heal.lua");

pub(crate) async fn heal(
    executor: &Executor,
    request: &HealRequest,
    by: Moment,
) -> StoreResult<Healed> {
    calls::check_ttl(executor, request.ttl)?;

    let metadata = request.metadata.as_bytes();
    let mut call = executor.script(&SCRIPT, &request.names, 8, metadata.len() + 128);
    call.arg(&request.token.to_hex());
    call.arg(&ttl_digits(request.ttl));
    call.arg(retain_ms(request.retain).as_bytes());
    call.arg(metadata);
    call.arg(&deadline_digits(request.deadline));
    call.arg(&fence_digits(request.fencing_token));
    call.arg(ahead_us().as_bytes());
    match &request.owner {
        Some(owner) => call.arg(owner.as_bytes()),
        None => call.arg(""),
    };

    let response = executor.execute(&mut call, by).await?;
    super::read(executor, &response, |letter, mut fields, at| match letter {
        b'k' => Ok(Healed::Healed),
        b'b' => {
            let name = fields.name(&request.names)?.clone();
            let holder = fields.holder(at)?;
            Ok(Healed::Busy(Busy::new(name, holder)))
        }
        b'f' => Ok(Healed::Foreign(fields.foreign(&request.names)?)),
        other => refusal(other).map(Healed::Refused).ok_or(UNKNOWN_CODE),
    })
}
