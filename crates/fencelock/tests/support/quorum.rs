//! Three real servers, and clients whose timeouts suit a loaded machine.

use std::time::Duration;

use fencelock::{Client, IfUsed, QuorumBuilder};
use fencelock_testkit::RedisServer;

pub(crate) const PATIENCE: Duration = Duration::from_secs(30);

/// Starts three servers with adjustable clocks, initialised for `max_ttl`.
pub(crate) async fn servers(max_ttl: Duration) -> [RedisServer; 3] {
    let servers = [(); 3].map(|()| RedisServer::builder().clock().start());
    for server in &servers {
        let builder = Client::builder(server.url()).request_timeout(PATIENCE);
        builder.initialise(max_ttl, IfUsed::Refuse).await.unwrap();
    }
    servers
}

pub(crate) fn builder(servers: &[RedisServer]) -> QuorumBuilder {
    builder_at(servers.iter().map(RedisServer::url))
}

pub(crate) fn builder_at(urls: impl IntoIterator<Item = String>) -> QuorumBuilder {
    Client::quorum_builder(urls).node_timeout(PATIENCE).request_timeout(PATIENCE)
}

pub(crate) async fn until(what: &str, mut condition: impl AsyncFnMut() -> bool) {
    let poll = async {
        while !condition().await {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(PATIENCE, poll).await.expect(what);
}
