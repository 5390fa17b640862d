//! Releases every name that the token still holds.

use fencelock_core::{Moment, ReleaseRequest, Released};
use fencelock_store::{Outcome, Reply, StoreError, StoreErrorKind, StoreResult, fork::Lazy};
use redis::Value;

use super::{
    BUNDLE, Format,
    wake::{Deleting, Wake},
};
use crate::{
    dialects::common::tagged,
    executor::Executor,
    protocol::{
        command::Command,
        request::{Order, Request, Resend},
        script::{Script, script},
    },
};

static DELETING: Deleting = Deleting { alone: &ALONE, signals: &SIGNALS, publishes: &PUBLISHES };
static ALONE: Lazy<Script> =
    script!("plain/at_once.lua", "plain/is.lua", "plain/delete.lua", "plain/release.lua");
static SIGNALS: Lazy<Script> =
    script!("plain/is.lua", "acl.lua", "plain/signal.lua", "plain/release.lua");
static PUBLISHES: Lazy<Script> = script!("plain/is.lua", "plain/publish.lua", "plain/release.lua");

pub(crate) async fn release(
    format: &Format,
    executor: &Executor,
    request: &ReleaseRequest,
    by: Moment,
) -> StoreResult<Released> {
    let mut resent = false;
    if let Some(command) = delete_command(format, executor, request) {
        match Box::pin(try_compare_and_delete(executor, command, by)).await? {
            Deletion::Deleted(reply) => return Ok(reply),
            Deletion::Not { was_resent } => resent = was_resent,
        }
    }

    let mut call = release_call(format, executor, request);
    let response = executor.execute(&mut call, by).await?;
    let reply = tagged::read(executor, &response, tagged::released)?;
    executor.settle_release(reply, response.resent || resent)
}

/// Builds a compare-and-delete command, if the server has one and the release needs nothing more.
fn delete_command(
    format: &Format,
    executor: &Executor,
    request: &ReleaseRequest,
) -> Option<Command> {
    if request.names.len() != 1 || format.wake != Wake::Nothing || format.has_metadata {
        return None;
    }

    let compare_and_delete = executor.connections.compare_and_delete()?;
    if !compare_and_delete.is_supported() {
        return None;
    }

    let key = executor.key(request.names.first());
    compare_and_delete.delete(&key, &format.value(&request.token))
}

fn release_call(format: &Format, executor: &Executor, request: &ReleaseRequest) -> Request {
    let names = request.names.as_slice();
    let value = format.expected(&request.token, request.value.as_deref());
    let call = match format.wake {
        // This script infers the number of names from its keys.
        Wake::Nothing => DELETING.call(format, executor, names, &[&value]),
        Wake::Channels | Wake::List(_) => {
            let count = names.len().to_string();
            DELETING.call(format, executor, names, &[&value, count.as_bytes()])
        }
    };

    let mut call = call.order(Order::Behind);
    if format.wake == Wake::Nothing {
        let until = call.mark();
        call.share(&BUNDLE, None, until);
    }
    call
}

/// The result of a compare-and-delete command.
enum Deletion {
    Deleted(Reply<Released>),
    /// The key was not deleted. The script determines why.
    Not {
        was_resent: bool,
    },
}

/// Releases with a single command. If that deletes nothing, the caller falls back to the script.
async fn try_compare_and_delete(
    executor: &Executor,
    command: Command,
    by: Moment,
) -> Result<Deletion, StoreError> {
    let mut call = Request::command(command, Resend::Idempotent, Order::Behind);
    match executor.execute(&mut call, by).await {
        Ok(response) if response.value == Value::Int(1) => {
            Ok(Deletion::Deleted(response.reply(Released::Held)))
        }
        Ok(response) => Ok(Deletion::Not { was_resent: response.resent }),
        // The key has another type. The next arm handles an unknown or denied command.
        Err(error) if error.kind() == StoreErrorKind::Protocol => {
            Ok(Deletion::Not { was_resent: false })
        }
        Err(error) if error.outcome() == Outcome::NotDone && is_refused(&error) => {
            if let Some(compare_and_delete) = executor.connections.compare_and_delete() {
                compare_and_delete.forget();
            }
            Ok(Deletion::Not { was_resent: false })
        }
        Err(error) => Err(error),
    }
}

fn is_refused(error: &StoreError) -> bool {
    matches!(error.kind(), StoreErrorKind::Config | StoreErrorKind::Denied)
}
