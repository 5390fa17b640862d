//! Asks a lock's holder to release it.

use fencelock_core::{Moment, RevokeRequest, Revoked};
use fencelock_store::{StoreResult, fork::Lazy};

use super::{UNKNOWN_CODE, inspect::holder};
use crate::{
    executor::Executor,
    protocol::script::{Script, script},
};

static SCRIPT: Lazy<Script> = script!(UNGUARDED, QUEUE, "native/revoke.lua");

pub(crate) async fn revoke(
    executor: &Executor,
    request: &RevokeRequest,
    by: Moment,
) -> StoreResult<Revoked> {
    let names = std::iter::once(&request.name);
    let mut call = executor.script_on(&SCRIPT, names, 1, 64);
    call.arg(&executor.channels(&request.name));

    let response = executor.execute(&mut call, by).await?;
    super::read(executor, &response, |letter, fields, at| match letter {
        b'r' => Ok(Revoked::Requested(holder(fields, at)?)),
        b'u' => Ok(Revoked::Unattended(holder(fields, at)?)),
        b'w' => Ok(Revoked::WasFree),
        b'f' => Ok(Revoked::Foreign(fields.foreign_kind()?)),
        _ => Err(UNKNOWN_CODE),
    })
}
