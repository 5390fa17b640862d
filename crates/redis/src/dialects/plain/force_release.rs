//! Releases a lock regardless of its holder.

use fencelock_core::{ForceReleaseRequest, Forced, Moment};
use fencelock_store::{StoreResult, fork::Lazy};

use super::{Format, inspect::decode_inspection, wake::Deleting};
use crate::{
    dialects::common::driver,
    executor::Executor,
    protocol::script::{Script, script},
};

static DELETING: Deleting = Deleting { alone: &ALONE, signals: &SIGNALS, publishes: &PUBLISHES };
static ALONE: Lazy<Script> = script!("plain/delete.lua", "plain/force_release.lua");
static SIGNALS: Lazy<Script> = script!("acl.lua", "plain/signal.lua", "plain/force_release.lua");
static PUBLISHES: Lazy<Script> = script!("plain/publish.lua", "plain/force_release.lua");

pub(crate) async fn force_release(
    format: &Format,
    executor: &Executor,
    request: &ForceReleaseRequest,
    by: Moment,
) -> StoreResult<Forced> {
    let names = std::slice::from_ref(&request.name);
    let call = DELETING.call(format, executor, names, &[]);
    driver::force_release(executor, call, by, |fields| decode_inspection(format, fields)).await
}
