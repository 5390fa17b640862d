//! Replaces a lease's token with a new one.

use fencelock_core::{ExchangeRequest, Exchanged, Fence, Grant, Moment, Novelty};
use fencelock_store::{StoreResult, fork::Lazy};

use super::{
    UNKNOWN_CODE, ahead_us, calls, deadline_digits, fence_digits, listener_digits, refusal,
    retain_ms,
};
use crate::{
    executor::Executor,
    protocol::{
        command::ttl_digits,
        reply::DecodeError,
        script::{Script, script},
    },
};

static SCRIPT: Lazy<Script> = script!("native/clock.lua", RECORDS, "native/exchange_token.lua");

pub(crate) async fn exchange_token(
    executor: &Executor,
    request: &ExchangeRequest,
    by: Moment,
) -> StoreResult<Exchanged> {
    calls::check_ttl(executor, request.ttl)?;

    let metadata = request.metadata.as_bytes();
    let mut call = executor.script(&SCRIPT, &request.names, 9, metadata.len() + 192);
    call.arg(&request.from.to_hex());
    call.arg(&request.to.to_hex());
    call.arg(&ttl_digits(request.ttl));
    call.arg(retain_ms(request.retain).as_bytes());
    call.arg(metadata);
    call.arg(&deadline_digits(request.deadline));
    call.arg(&fence_digits(request.floor));
    call.arg(ahead_us().as_bytes());
    call.arg(&listener_digits(request.listener));

    call.may_grant = true;
    let response = executor.execute(&mut call, by).await?;
    super::read(executor, &response, |letter, mut fields, at| match letter {
        b'g' => {
            let Some(fence) = fields.fencing_token()? else {
                return Err(DecodeError("a grant without a fencing token"));
            };
            let remaining = fields.lease()?.remaining(at);
            let grant = Grant::new(Fence::Token(fence), remaining, Novelty::Fresh);
            Ok(Exchanged::Granted(grant))
        }
        b'y' => Ok(Exchanged::Granted(fields.repeated(at)?)),
        b'n' => Ok(Exchanged::NotHeld(fields.not_held()?)),
        other => refusal(other).map(Exchanged::Refused).ok_or(UNKNOWN_CODE),
    })
}
