//! Sends requests that have no retry loop, without blaming the store for a blocked caller.

use fencelock_core::Moment;
use fencelock_store::{BoxFuture, StoreError, StoreResult};

use crate::{engine::Context, types::Error};

/// Sends a request that changes nothing, and repeats it once if the caller was blocked past its
/// deadline.
pub(super) async fn read<'a, A>(
    context: &Context,
    send: impl Fn(Moment) -> BoxFuture<'a, StoreResult<A>>,
) -> Result<A, Error> {
    let mut may_repeat = true;
    loop {
        let by = context.timeouts().single(Moment::NEVER);
        let error = match context.call(send(by)).await.result {
            Ok(reply) => return Ok(reply.answer),
            Err(error) => error,
        };

        let repeats =
            may_repeat && error.is_transient() && context.timeouts().overdue(by).is_some();
        if !repeats {
            return Err(failure(context, error, by));
        }
        may_repeat = false;
    }
}

/// Sends a request once, because a repetition could affect a later holder.
pub(super) async fn write<'a, A>(
    context: &Context,
    send: impl FnOnce(Moment) -> BoxFuture<'a, StoreResult<A>>,
) -> Result<A, Error> {
    let by = context.timeouts().single(Moment::NEVER);
    let result = context.call(send(by)).await.result;
    result.map(|reply| reply.answer).map_err(|error| failure(context, error, by))
}

fn failure(context: &Context, error: StoreError, by: Moment) -> Error {
    let late = context.timeouts().overdue(by);
    let is_transient = error.is_transient();

    let error = Error::from_non_acquire(error).with_store(&context.display);
    match late {
        Some(late) if is_transient => error.blocked(late),
        _ => error,
    }
}
