//! Three real servers, and clients whose timeouts suit a loaded machine.

use std::time::Duration;

use fencelock::{Client, admin::IfUsed, config::QuorumBuilder};
use fencelock_testkit::RedisServer;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// Starts three servers with adjustable clocks, initialised for `max_ttl`.
pub(crate) async fn quorum_servers(max_ttl: Duration) -> [RedisServer; 3] {
    let servers = [(); 3].map(|()| RedisServer::builder().clock().start());
    for server in &servers {
        let builder = Client::builder(server.url()).request_timeout(REQUEST_TIMEOUT);
        builder.initialise(max_ttl, IfUsed::Refuse).await.unwrap();
    }
    servers
}

pub(crate) fn quorum_builder(servers: &[RedisServer]) -> QuorumBuilder {
    quorum_builder_at(servers.iter().map(RedisServer::url))
}

pub(crate) fn quorum_builder_at(urls: impl IntoIterator<Item = String>) -> QuorumBuilder {
    Client::quorum_builder(urls)
        .node_timeout(REQUEST_TIMEOUT)
        .request_timeout(REQUEST_TIMEOUT)
        .connect_timeout(REQUEST_TIMEOUT)
}
