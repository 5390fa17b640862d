//! The outcome of a request: a reply, or the reason why none arrived.

use std::sync::Arc;

use fencelock_store::{Replicated, Reply, StoreError};
use redis::Value;

use super::{ServerInfo, Session};
use crate::{error::Failure, protocol::route::Route};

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
    /// The route to the server that replied, which is `Any` outside a cluster.
    pub(crate) route: Route,
    /// How many online replicas that server has, if they are counted.
    pub(crate) replicas: u8,
}

impl Response {
    pub(crate) fn new(
        value: Value,
        server_info: Arc<ServerInfo>,
        by_text: bool,
        session: &Session,
    ) -> Self {
        Self {
            value,
            server_info,
            resent: false,
            by_text,
            connection: session.number(),
            route: Route::Any,
            replicas: session.online_replicas(),
        }
    }

    /// Wraps a decoded result with this response's server information.
    pub(crate) fn reply<A>(&self, meaning: A) -> Reply<A> {
        let server = &self.server_info;
        let mut reply = Reply::new(meaning).once(!self.resent);

        // A cluster node's incarnation does not describe a slot, which can migrate.
        if self.route == Route::Any {
            reply.incarnation.clone_from(&server.incarnation);
            reply.started =
                server.max_uptime.map(|uptime| server.received_at.saturating_sub(uptime));
        }

        if self.replicas > 0
            && let Some(primary) = &server.incarnation
        {
            let primary = primary.clone();
            reply.replicated = Some(Replicated { primary, replicas: self.replicas });
        }
        reply
    }

    /// Creates a response from a server of which nothing is known.
    #[cfg(any(test, fuzzing))]
    pub(crate) fn scripted(value: Value) -> Self {
        Self {
            value,
            server_info: Arc::default(),
            resent: false,
            by_text: false,
            connection: 0,
            route: Route::Any,
            replicas: 0,
        }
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
