//! A short wait allows for a grant that queues behind another caller's acknowledgement.

use fencelock::Client;
use fencelock_testkit::{Proxy, RedisServer};
use futures_util::future::join_all;
use tokio::time::sleep;

use crate::support::{LONG_TIMEOUT, millis, quorum_builder_at, secs, take};

struct Node {
    primary: RedisServer,
    link: Proxy,
    _replica: RedisServer,
}

impl Node {
    fn start() -> Self {
        let primary = RedisServer::builder().config("repl-diskless-sync-delay", "0").start();
        let link = Proxy::before_stream(primary.port());
        let address = link.addr();
        let (host, port) = address.split_once(':').unwrap();
        let replica = RedisServer::start();
        replica.cli(&["REPLICAOF", host, port]);

        primary.await_online_replicas(1);
        Self { primary, link, _replica: replica }
    }

    fn url(&self) -> String {
        format!("{}?replicas=1&acknowledge_within=2s", self.primary.url())
    }
}

async fn concurrent_short_waits_succeed(client: Client, nodes: &[Node]) {
    for _ in 0..20 {
        let _ = take(client.mutex("warm").ttl(secs(30))).await.release().await;
    }
    for node in nodes {
        node.link.delay_requests(millis(1_400));
    }

    let calls = (0..4).map(|index| {
        let mutex = client.mutex(format!("job{index}")).ttl(secs(30)).wait(millis(2));
        async move {
            sleep(millis(50 * index)).await;
            mutex.lock().await
        }
    });
    for result in join_all(calls).await {
        drop(result.unwrap());
    }
}

#[tokio::test]
async fn concurrent_short_waits_succeed_on_one_server() {
    let node = Node::start();
    let client = Client::builder(node.url()).request_timeout(LONG_TIMEOUT).build().unwrap();
    concurrent_short_waits_succeed(client, &[node]).await;
}

#[tokio::test]
async fn concurrent_short_waits_succeed_on_a_quorum() {
    let nodes = [(); 3].map(|()| Node::start());
    let client = quorum_builder_at(nodes.iter().map(Node::url)).dialect("plain").build().unwrap();
    concurrent_short_waits_succeed(client, &nodes).await;
}
