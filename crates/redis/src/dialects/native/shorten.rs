//! Shortens a lease.

use fencelock_core::{Moment, ShortenRequest, Shortened};
use fencelock_store::{StoreResult, fork::Lazy};

use super::{UNKNOWN_CODE, retain_ms};
use crate::{
    executor::Executor,
    protocol::{
        command::ttl_digits,
        script::{Script, script},
    },
};

static SCRIPT: Lazy<Script> = script!(UNGUARDED, QUEUE, "native/shorten.lua");

pub(crate) async fn shorten(
    executor: &Executor,
    request: &ShortenRequest,
    by: Moment,
) -> StoreResult<Shortened> {
    let mut call = executor.script(&SCRIPT, &request.names, 3, 64);
    call.arg(&request.token.to_hex());
    call.arg(&ttl_digits(request.ttl));
    call.arg(retain_ms(request.retain).as_bytes());

    let response = executor.execute(&mut call, by).await?;
    super::read(executor, &response, |letter, mut fields, at| match letter {
        b'k' => {
            let lease = fields.lease()?;
            Ok(Shortened::Shortened { remaining: lease.remaining(at) })
        }
        b'n' => Ok(Shortened::NotHeld(fields.not_held()?)),
        _ => Err(UNKNOWN_CODE),
    })
}
