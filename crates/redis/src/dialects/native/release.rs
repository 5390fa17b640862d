//! Releases every name that the token still holds.

use fencelock_core::{Moment, ReleaseRequest, Released};
use fencelock_store::{StoreResult, fork::Lazy};

use super::{BUNDLE, ROUNDING_MS, UNKNOWN_CODE, calls, millis};
use crate::{
    executor::Executor,
    protocol::{
        reply::DecodeError,
        request::Order,
        script::{Script, script},
    },
};

pub(super) static SCRIPT: Lazy<Script> =
    script!(UNGUARDED, FAST_RELEASE, QUEUE, "native/release.lua");
pub(super) static STRICT: Lazy<Script> =
    script!(GUARDED, FAST_RELEASE, QUEUE, "native/release.lua");

pub(crate) async fn release(
    executor: &Executor,
    request: &ReleaseRequest,
    by: Moment,
) -> StoreResult<Released> {
    const EXPECTS_QUEUE: &[u8] = b"1";
    const BUNDLED_RELEASE: u8 = b'r';

    let names = request.names.iter();
    let mut call = calls::hand_off(executor, &SCRIPT, &STRICT, names, (3, 64)).order(Order::Behind);
    call.arg(&request.token.to_hex());
    let record_ttl = match millis(request.retain.as_duration()) {
        0 => 0,
        retain => retain + ROUNDING_MS,
    };
    call.arg(record_ttl);

    if executor.queue_hints.is_probable(&request.names) {
        call.arg(EXPECTS_QUEUE);
    } else {
        let until = call.mark();
        call.share(&BUNDLE, Some(BUNDLED_RELEASE), until);
    }
    calls::finish(executor, &mut call);

    let response = executor.execute(&mut call, by).await?;
    let resent = response.resent;
    let reply = super::read(executor, &response, |letter, _, _| decode(letter))?;
    executor.settle_release(reply, resent)
}

pub(super) fn decode(letter: u8) -> Result<Released, DecodeError> {
    match letter {
        b'w' => Ok(Released::Withdrawn),
        b'h' => Ok(Released::Held),
        b'x' => Ok(Released::Expired),
        b't' => Ok(Released::Taken),
        _ => Err(UNKNOWN_CODE),
    }
}
