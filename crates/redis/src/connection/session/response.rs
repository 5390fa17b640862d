//! The outcome of a request: a reply, or the reason why none arrived.

use std::sync::Arc;

use fencelock_store::{Reply, StoreError};
use redis::Value;

use super::{ServerInfo, Session};
use crate::error::Failure;

/// A reply from the server, which may be an error.
#[derive(Debug)]
pub(crate) struct Response {
    pub(crate) value: Value,
    pub(crate) server_info: Arc<ServerInfo>,
    /// An earlier copy of the request may have executed.
    pub(crate) resent: bool,
    /// The script was sent with `EVAL`.
    pub(crate) by_text: bool,
    /// The ID of the connection that carried the reply.
    pub(crate) connection: u64,
}

impl Response {
    pub(crate) fn new(
        value: Value,
        server_info: Arc<ServerInfo>,
        by_text: bool,
        session: &Session,
    ) -> Self {
        Self { value, server_info, resent: false, by_text, connection: session.number() }
    }

    /// Wraps a decoded result with this response's server information.
    pub(crate) fn reply<A>(&self, meaning: A) -> Reply<A> {
        let server = &self.server_info;
        let mut reply =
            Reply::new(meaning).with_incarnation(server.incarnation.clone()).once(!self.resent);
        reply.started = server.max_uptime.map(|uptime| server.received_at.saturating_sub(uptime));
        reply
    }
}

/// The reason why a request has no reply.
#[derive(Debug)]
pub(crate) enum NoResponse {
    /// A server or connection error. A cluster may retry on another node.
    Failed(Failure),
    /// The call timed out or the store was closed.
    Ended(StoreError),
}

impl From<Failure> for NoResponse {
    fn from(failure: Failure) -> Self {
        Self::Failed(failure)
    }
}

impl From<StoreError> for NoResponse {
    fn from(error: StoreError) -> Self {
        Self::Ended(error)
    }
}

impl From<NoResponse> for StoreError {
    fn from(refused: NoResponse) -> Self {
        match refused {
            NoResponse::Failed(failure) => failure.into(),
            NoResponse::Ended(error) => error,
        }
    }
}
