//! A new client of a quorum gives up at the connect timeout, unless a majority has voted.

use std::time::Duration;

use fencelock::{
    config::QuorumBuilder,
    testing::{Fault, Operation},
};
use fencelock_testkit::RedisServer;
use tokio::time::{Instant, sleep};

use super::distant::{Node, quorum, route};
use crate::support::{millis, quorum_builder, quorum_servers, secs, within};

const CONNECT_TIMEOUT: Duration = secs(2);

fn set_fault(nodes: &[Node], fault: Option<&Fault>) {
    for node in nodes {
        node.inject_all(fault.cloned());
    }
}

/// A new client needs a second round to agree on its first fencing token.
#[tokio::test(start_paused = true)]
async fn wait_continues_if_a_majority_granted_before_it_fell_silent() {
    let (nodes, client, _) = quorum();
    for node in &nodes {
        route(node).acquire_delay = millis(10);
    }

    let outage = async {
        sleep(millis(5)).await;
        set_fault(&nodes, Some(&Fault::LostRequest));

        sleep(CONNECT_TIMEOUT * 5).await;
        assert_eq!(nodes[0].calls(Operation::RaiseFence), 1);
        set_fault(&nodes, None);
    };
    let mutex = client.mutex("job");
    let (result, ()) = tokio::join!(mutex.lock(), outage);

    assert!(result.unwrap().is_valid());
}

#[tokio::test(start_paused = true)]
async fn wait_ends_at_the_connect_timeout_if_no_majority_answers() {
    for silent in [2, 3] {
        let (nodes, client, _) = quorum();
        set_fault(&nodes[..silent], Some(&Fault::LostRequest));

        let start = Instant::now();
        let error = within(client.mutex("job").lock()).await.unwrap_err();

        assert!(error.is_no_quorum(), "{error}");
        assert!(start.elapsed() <= CONNECT_TIMEOUT + millis(100), "{silent} nodes are silent");
    }
}

/// Checks that a wait without a limit ends, whether or not the client first reads the maximum TTL.
async fn assert_gives_up(builder: impl Fn() -> QuorumBuilder) {
    for builder in [builder().verify_max_ttl(), builder()] {
        let client = builder.connect_timeout(CONNECT_TIMEOUT).build().unwrap();

        let error = within(client.mutex("job").lock()).await.unwrap_err();

        assert!(error.is_no_quorum(), "{error}");
    }
}

/// These servers still answer reads, and releases of a lock that they do not have.
#[tokio::test]
async fn wait_ends_if_writes_have_always_been_refused() {
    let servers = quorum_servers(secs(60)).await;
    for server in &servers {
        server.cli(&["CONFIG", "SET", "min-replicas-to-write", "1"]);
    }

    assert_gives_up(|| quorum_builder(&servers)).await;
}

/// This dialect has no restart guard, so its stores report that without asking their servers.
#[tokio::test]
async fn wait_ends_if_the_servers_of_another_dialect_are_down() {
    let servers = [(); 3].map(|()| RedisServer::start());
    servers.iter().for_each(RedisServer::kill);

    assert_gives_up(|| quorum_builder(&servers).dialect("redisson")).await;
}
