//! Replaces the servers with prepared replies, for fuzzing the decoders.

use std::{cell::RefCell, vec};

use fencelock_store::StoreError;
use redis::Value;

use crate::connection::Response;

thread_local! {
    static REPLIES: RefCell<Option<vec::IntoIter<Value>>> = const { RefCell::new(None) };
}

/// Runs `work`, during which this thread's requests receive `replies` instead of being sent.
pub(crate) fn with_replies<T>(replies: Vec<Value>, work: impl FnOnce() -> T) -> T {
    REPLIES.set(Some(replies.into_iter()));
    let result = work();
    REPLIES.set(None);
    result
}

/// Returns the result of the next request, or `None` outside [`with_replies`].
pub(super) fn next() -> Option<Result<Response, StoreError>> {
    let reply = REPLIES.with_borrow_mut(|replies| replies.as_mut().map(Iterator::next))?;
    Some(reply.ok_or_else(|| StoreError::unknown("no reply is left")).map(Response::scripted))
}
