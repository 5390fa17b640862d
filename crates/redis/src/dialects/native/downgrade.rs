//! Downgrades an exclusive lease to a shared one.

use fencelock_core::{DowngradeRequest, Downgraded, Moment};
use fencelock_store::{StoreResult, fork::Lazy};

use super::{UNKNOWN_CODE, calls};
use crate::{
    executor::Executor,
    protocol::script::{Script, script},
};

static SCRIPT: Lazy<Script> = script!(UNGUARDED, ENQUEUE, "native/downgrade.lua");
static STRICT: Lazy<Script> = script!(GUARDED, ENQUEUE, "native/downgrade.lua");

pub(crate) async fn downgrade(
    executor: &Executor,
    request: &DowngradeRequest,
    by: Moment,
) -> StoreResult<Downgraded> {
    let names = std::iter::once(&request.name);
    let mut call = calls::hand_off(executor, &SCRIPT, &STRICT, names, (2, 128));
    call.arg(&request.token.to_hex());
    call.arg(&executor.channels(&request.name));
    calls::finish(executor, &mut call);

    let response = executor.execute(&mut call, by).await?;
    super::read(executor, &response, |letter, mut fields, at| match letter {
        b'k' => {
            let lease = fields.lease()?;
            Ok(Downgraded::Shared { remaining: lease.remaining(at) })
        }
        b'n' => Ok(Downgraded::NotHeld(fields.not_held()?)),
        _ => Err(UNKNOWN_CODE),
    })
}
