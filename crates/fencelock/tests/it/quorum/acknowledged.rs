//! Tests quorums whose nodes wait for a replica that they do not have.

use fencelock::{Client, ErrorKind, admin::Inspection};
use fencelock_testkit::RedisServer;

use crate::support::{quorum_builder_at, quorum_servers, secs, until, until_async};

/// Returns a client that requires a replica on the first `count` servers.
fn client(servers: &[RedisServer], count: usize) -> Client {
    let urls = servers.iter().enumerate().map(|(index, server)| {
        let options = if index < count { "?replicas=1&acknowledge_within=10ms" } else { "" };
        format!("{}{options}", server.url())
    });
    quorum_builder_at(urls).build().unwrap()
}

async fn is_held_on(server: &RedisServer, name: &str) -> bool {
    let node = Client::builder(server.url()).request_timeout(secs(30)).build().unwrap();
    matches!(node.inspect(name).await.unwrap(), Inspection::Held(_))
}

/// A renewal counts this copy as soon as the replica returns, so no release of it may be under way.
#[tokio::test]
async fn won_ballot_keeps_the_copy_that_a_node_could_not_acknowledge() {
    let servers = quorum_servers(secs(60)).await;
    let locks = client(&servers, 1);
    let monitor = servers[0].monitor();

    // Each `WAIT` follows the previous one, so the third follows any release of the first lock.
    let mut guards = Vec::new();
    for name in ["first", "second", "third"] {
        guards.push(locks.mutex(name).ttl(secs(60)).lock().await.unwrap());
        until("the node waits", || monitor.take().iter().any(|seen| seen.name() == "WAIT")).await;
    }

    assert!(is_held_on(&servers[0], "first").await);
}

#[tokio::test]
async fn lost_ballot_releases_the_copies_that_nodes_could_not_acknowledge() {
    for count in [2, 3] {
        let servers = quorum_servers(secs(60)).await;
        let locks = client(&servers, count);

        let error = locks.mutex("job").ttl(secs(60)).try_lock().await.unwrap_err();

        assert_eq!(error.kind(), ErrorKind::NotAcknowledged, "{error}");
        for server in &servers {
            until_async("the node is free", async || !is_held_on(server, "job").await).await;
        }
    }
}
