//! The acquire script for chosen tokens, shared by both redislock formats.

use fencelock_core::{AcquireRequest, FencingToken};
use fencelock_store::fork::Lazy;

use crate::protocol::{
    request::Request,
    script::{Script, script},
};

pub(super) static SCRIPT: Lazy<Script> = script!("fence.lua", "acl.lua", "plain/retake.lua");

/// Returns whether the request needs [`SCRIPT`] instead of the format's usual acquire.
pub(super) fn is_needed(request: &AcquireRequest) -> bool {
    request.chosen_token.is_some() || !request.replaces.is_empty()
}

/// Appends the arguments to a call of [`SCRIPT`] that already has its keys.
pub(super) fn with_arguments(mut call: Request, request: &AcquireRequest) -> Request {
    call.arg(request.names.len());
    call.arg(request.ttl.as_millis());
    call.arg(request.value().reveal());
    call.arg(request.floor.map_or(0, FencingToken::as_u64));
    for value in &request.replaces {
        call.arg(value.reveal());
    }
    call
}
