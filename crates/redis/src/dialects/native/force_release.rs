//! Releases a lock regardless of its holder.

use fencelock_core::{ForceReleaseRequest, Forced, Moment};
use fencelock_store::{StoreResult, fork::Lazy};

use super::{UNKNOWN_CODE, calls, inspect::holder, retain_ms};
use crate::{
    executor::Executor,
    protocol::{
        request::Resend,
        script::{Script, script},
    },
};

static SCRIPT: Lazy<Script> = script!(UNGUARDED, QUEUE, "native/force_release.lua");
static STRICT: Lazy<Script> = script!(GUARDED, QUEUE, "native/force_release.lua");

pub(crate) async fn force_release(
    executor: &Executor,
    request: &ForceReleaseRequest,
    by: Moment,
) -> StoreResult<Forced> {
    let names = std::iter::once(&request.name);
    // A resent copy could remove the next holder.
    let mut call =
        calls::hand_off(executor, &SCRIPT, &STRICT, names, (1, 16)).resend(Resend::Never);
    call.arg(retain_ms(request.retain).as_bytes());
    calls::finish(executor, &mut call);

    let response = executor.execute(&mut call, by).await?;
    super::read(executor, &response, |letter, fields, at| match letter {
        b'r' => Ok(Forced::Removed(holder(fields, at)?)),
        b'w' => Ok(Forced::WasFree),
        b'f' => Ok(Forced::Foreign(fields.foreign_kind()?)),
        _ => Err(UNKNOWN_CODE),
    })
}
