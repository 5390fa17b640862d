//! Revokes or releases a lock only if it has the expected holder.

use fencelock_core::Moment;
use fencelock_store::{Action, Conditional, ConditionalRequest, StoreResult, fork::Lazy};

use super::{UNKNOWN_CODE, calls, retain_ms};
use crate::{
    executor::Executor,
    protocol::{
        request::Resend,
        script::{Script, script},
    },
};

static REVOKE: Lazy<Script> = script!(UNGUARDED, QUEUE, "native/if_held.lua", "native/revoke.lua");
static RELEASE: Lazy<Script> =
    script!(UNGUARDED, QUEUE, "native/if_held.lua", "native/force_release.lua");
static STRICT_RELEASE: Lazy<Script> =
    script!(GUARDED, QUEUE, "native/if_held.lua", "native/force_release.lua");

pub(crate) async fn if_held(
    executor: &Executor,
    request: &ConditionalRequest,
    by: Moment,
) -> StoreResult<Conditional> {
    let names = std::iter::once(&request.name);
    let call = match request.action {
        Action::Revoke => {
            let mut call = executor.script_on(&REVOKE, names, 2, 96);
            call.arg(&executor.channels(&request.name)).arg(request.holder.reveal());
            call
        }
        Action::ForceRelease(retain) => {
            let mut call = calls::hand_off(executor, &RELEASE, &STRICT_RELEASE, names, (2, 48));
            call.arg(retain_ms(retain).as_bytes()).arg(request.holder.reveal());
            calls::finish(executor, &mut call);
            call
        }
    };
    // A retry would be harmless, but would report a changed holder after the first copy succeeded.
    let response = executor.execute(&mut call.resend(Resend::Never), by).await?;
    super::read(executor, &response, |code, _, _| match code {
        b'r' => Ok(Conditional::Applied),
        b'u' => Ok(Conditional::Unattended),
        b'w' | b'f' => Ok(Conditional::HolderChanged),
        _ => Err(UNKNOWN_CODE),
    })
}
