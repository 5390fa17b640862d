//! Raises the fencing token of a held lease.

use fencelock_core::{Moment, RaiseFenceRequest, Raised, Refusal};
use fencelock_store::{StoreResult, fork::Lazy};

use super::{UNKNOWN_CODE, ahead_us, fence_digits};
use crate::{
    executor::Executor,
    protocol::{
        reply::DecodeError,
        script::{Script, script},
    },
};

pub(super) static SCRIPT: Lazy<Script> =
    script!("native/clock.lua", RECORDS, "native/raise_fence.lua");

pub(crate) async fn raise_fence(
    executor: &Executor,
    request: &RaiseFenceRequest,
    by: Moment,
) -> StoreResult<Raised> {
    let mut call = executor.script(&SCRIPT, &request.names, 3, 80);
    call.arg(&request.token.to_hex());
    call.arg(&fence_digits(Some(request.fencing_token)));
    call.arg(ahead_us().as_bytes());

    let response = executor.execute(&mut call, by).await?;
    super::read(executor, &response, |letter, mut fields, _| match letter {
        b'k' => Ok(Raised::Raised),
        b'h' => match fields.fencing_token()? {
            Some(highest) => Ok(Raised::Behind(highest)),
            None => Err(DecodeError("no fencing token")),
        },
        b'a' => Ok(Raised::Refused(Refusal::FenceAhead)),
        b'n' => Ok(Raised::NotHeld(fields.not_held()?)),
        _ => Err(UNKNOWN_CODE),
    })
}
