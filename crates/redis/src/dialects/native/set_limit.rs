//! Changes a semaphore's permit limit.

use fencelock_core::{LimitSet, Moment, SetLimitRequest};
use fencelock_store::{StoreResult, fork::Lazy};

use super::{UNKNOWN_CODE, calls, retain_ms};
use crate::{
    executor::Executor,
    protocol::{
        command::digits,
        script::{Script, script},
    },
};

static SCRIPT: Lazy<Script> = script!(UNGUARDED, QUEUE, "native/set_limit.lua");
static STRICT: Lazy<Script> = script!(GUARDED, QUEUE, "native/set_limit.lua");

pub(crate) async fn set_limit(
    executor: &Executor,
    request: &SetLimitRequest,
    by: Moment,
) -> StoreResult<LimitSet> {
    let names = std::iter::once(&request.name);
    let mut call = calls::hand_off(executor, &SCRIPT, &STRICT, names, (2, 64));
    call.arg(&digits::<10>(u64::from(request.limit)));
    call.arg(retain_ms(request.retain).as_bytes());
    calls::finish(executor, &mut call);

    let response = executor.execute(&mut call, by).await?;
    super::read(executor, &response, |letter, mut fields, _| match letter {
        b'k' => {
            let before = match fields.amount()? {
                0 => None,
                limit => Some(limit),
            };
            let used = fields.amount()?;
            Ok(LimitSet::Set { before, used })
        }
        b'f' => Ok(LimitSet::Foreign(fields.foreign_kind()?)),
        _ => Err(UNKNOWN_CODE),
    })
}
