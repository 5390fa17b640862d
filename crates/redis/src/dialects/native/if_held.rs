//! Revokes or releases a lock only if it has the expected holder, or one holder of a shared lock.

use fencelock_core::Moment;
use fencelock_store::{
    Action, Conditional, ConditionalRequest, ShareRequest, StoreResult, fork::Lazy,
};

use super::{UNKNOWN_CODE, calls, fence_digits, retain_ms};
use crate::{
    executor::Executor,
    protocol::{
        request::{Request, Resend},
        script::{Script, script},
    },
};

static REVOKE: Lazy<Script> = script!(UNGUARDED, QUEUE, "native/if_held.lua", "native/revoke.lua");
static RELEASE: Lazy<Script> =
    script!(UNGUARDED, QUEUE, "native/if_held.lua", "native/force_release.lua");
static STRICT_RELEASE: Lazy<Script> =
    script!(GUARDED, QUEUE, "native/if_held.lua", "native/force_release.lua");
static SHARE: Lazy<Script> = script!(UNGUARDED, QUEUE, "native/if_shared.lua");
static STRICT_SHARE: Lazy<Script> = script!(GUARDED, QUEUE, "native/if_shared.lua");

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

    send(executor, call, by).await
}

pub(crate) async fn if_shared(
    executor: &Executor,
    request: &ShareRequest,
    by: Moment,
) -> StoreResult<Conditional> {
    let names = std::iter::once(&request.name);
    let mut call = calls::hand_off(executor, &SHARE, &STRICT_SHARE, names, (3, 96));
    call.arg(&fence_digits(Some(request.number)));
    match request.action {
        Action::Revoke => call.arg(b"r").arg(&executor.channels(&request.name)),
        Action::ForceRelease(retain) => call.arg(b"f").arg(retain_ms(retain).as_bytes()),
    };
    calls::finish(executor, &mut call);

    send(executor, call, by).await
}

async fn send(executor: &Executor, call: Request, by: Moment) -> StoreResult<Conditional> {
    // A retry would be harmless, but would report a changed holder after the first copy succeeded.
    let response = executor.execute(&mut call.resend(Resend::Never), by).await?;
    super::read(executor, &response, |code, _, _| match code {
        b'r' => Ok(Conditional::Applied),
        b'u' => Ok(Conditional::Unattended),
        b'w' | b'f' => Ok(Conditional::HolderChanged),
        _ => Err(UNKNOWN_CODE),
    })
}
