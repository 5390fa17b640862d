//! Implements `inspect`, `list` and `connect` on top of a dialect's inspection script.

use std::error::Error;

use fencelock_core::{Inspection, ListRequest, LockName, Moment, Page};
use fencelock_store::{Reply, StoreErrorKind, StoreResult};

use crate::{
    connection::Response,
    executor::{Executor, scan::scan},
    protocol::{request::Request, route::Route},
    topology::cluster::fan_out,
};

/// Reads the state of locks in one dialect.
pub(crate) trait Inspect: Sync {
    /// Builds the call that inspects `names`, which may be empty and are all in one slot.
    fn inspect_call(&self, executor: &Executor, names: &[&LockName]) -> Request;

    /// Decodes the reply to that call, which must describe `count` names.
    fn decode_inspections(
        &self,
        executor: &Executor,
        response: &Response,
        count: usize,
    ) -> StoreResult<Vec<Inspection>>;

    /// Returns whether a name found by `SCAN` is a helper key, such as a counter, and not a lock.
    fn is_auxiliary(&self, _: &Executor, _: &LockName) -> bool {
        false
    }
}

/// Inspects one name.
pub(crate) async fn inspect(
    dialect: &dyn Inspect,
    executor: &Executor,
    name: &LockName,
    by: Moment,
) -> StoreResult<Inspection> {
    let reply = inspect_all(dialect, executor, std::slice::from_ref(name), by).await?;
    Ok(reply.map(|mut all| all.pop().unwrap_or(Inspection::Free { fencing_token: None })))
}

/// Lists one page of the locks that are not free.
pub(crate) async fn list(
    dialect: &dyn Inspect,
    executor: &Executor,
    request: &ListRequest,
    by: Moment,
) -> StoreResult<Page> {
    let mut found = scan(executor, request, by).await?;
    found.names.retain(|name| !dialect.is_auxiliary(executor, name));
    let reply = inspect_all(dialect, executor, &found.names, by).await?;

    Ok(reply.map(|states| {
        let locks = found.names.into_iter().zip(states);
        let in_use = locks.filter(|(_, state)| !matches!(state, Inspection::Free { .. }));
        Page::new(in_use.collect(), found.next)
    }))
}

/// Checks that the server, or every primary of a cluster, is reachable and allows scripts.
pub(crate) async fn connect(
    dialect: &dyn Inspect,
    executor: &Executor,
    by: Moment,
) -> StoreResult<()> {
    let mut last_reply = None;
    for (_, server) in executor.connections.primaries(&executor.clock, by).await? {
        let mut call = dialect.inspect_call(executor, &[]);
        call.route = Route::Server(server);
        let reply = execute(dialect, executor, call, 0, by).await?;
        last_reply = Some(reply);
    }

    let reply = match last_reply {
        Some(reply) => reply,
        None => inspect_slot(dialect, executor, Vec::new(), by).await?,
    };
    Ok(reply.map(drop))
}

async fn inspect_all(
    dialect: &dyn Inspect,
    executor: &Executor,
    names: &[LockName],
    by: Moment,
) -> StoreResult<Vec<Inspection>> {
    if !executor.is_sharded() || names.is_empty() {
        match inspect_slot(dialect, executor, names.iter().collect(), by).await {
            // A proxy shards the keys, so each slot needs its own call.
            Err(error) if error.kind() == StoreErrorKind::CrossSlot && names.len() > 1 => {}
            result => return result,
        }
    }

    let groups = executor.by_slot(names.iter()).unwrap_or_default();
    fan_out::gather(&groups, None, |number| {
        let group = groups[number].iter().map(|index| &names[*index]).collect();
        inspect_slot(dialect, executor, group, by)
    })
    .await
}

async fn inspect_slot(
    dialect: &dyn Inspect,
    executor: &Executor,
    names: Vec<&LockName>,
    by: Moment,
) -> StoreResult<Vec<Inspection>> {
    execute(dialect, executor, dialect.inspect_call(executor, &names), names.len(), by).await
}

/// Runs a call that inspects `count` names.
async fn execute(
    dialect: &dyn Inspect,
    executor: &Executor,
    mut call: Request,
    count: usize,
    by: Moment,
) -> StoreResult<Vec<Inspection>> {
    // ElastiCache Serverless rejects scripts without keys, which still shows that it is reachable.
    let needs_keys =
        |cause: &(dyn Error + 'static)| cause.to_string().contains("without any input keys");

    match executor.execute(&mut call, by).await {
        Err(error) if count == 0 && error.source().is_some_and(needs_keys) => {
            Ok(Reply::new(Vec::new()))
        }
        Err(error) => Err(error),
        Ok(response) => dialect.decode_inspections(executor, &response, count),
    }
}
