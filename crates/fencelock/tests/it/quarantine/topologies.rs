//! Tests the quarantine with Sentinel and Cluster.

use std::time::Duration;

use fencelock_testkit::{Persistence, RedisCluster, RedisServerBuilder, Replicated};

use super::{assert_quarantined, connected, crash, try_after_restart};
use crate::support::{secs, tolerant_builder, until_async, within};

/// After this time, a restarted server cannot pass for one that started with the others.
const ESTABLISHED: Duration = secs(6);

#[tokio::test]
#[ignore = "slow"]
async fn sentinels_primary_that_restarts_from_its_snapshot_is_quarantined_needs_extended() {
    let service = Replicated::start_with(1, 3, true, |it| it.persistence(Persistence::Rdb));
    for sentinel in service.sentinels() {
        sentinel.cli(&["SENTINEL", "SET", "fencelock", "down-after-milliseconds", "600000"]);
    }
    let client = connected(service.url()).await;
    let primary = service.primary();

    // A primary that loads a snapshot reports an earlier replication ID, like a promoted replica.
    primary.cli(&["SAVE"]);
    crash(primary);

    assert_quarantined(&try_after_restart(&client).await.unwrap_err());
}

#[tokio::test]
#[ignore = "slow"]
async fn promoted_replica_that_was_already_running_is_not_delayed_needs_extended() {
    let service = Replicated::start(1);
    let client = connected(service.url()).await;
    let primary = service.primary();

    primary.kill();
    service.await_failover_from(primary.port());

    // The replica is younger than the quarantine, which would outlast this wait.
    let _ = within(client.mutex("free").wait(secs(10)).lock()).await.unwrap();
}

#[tokio::test]
#[ignore = "slow"]
async fn replica_that_restarts_just_after_the_first_contact_is_quarantined_needs_extended() {
    let service = Replicated::start_with(1, 3, true, RedisServerBuilder::clock);
    let primary = service.primary();
    let replica = service.replicas()[0];
    primary.clock().advance(ESTABLISHED);
    let client = connected(service.url()).await;

    crash(replica);
    service.settle();
    primary.kill();
    service.await_failover_from(primary.port());

    assert_quarantined(&try_after_restart(&client).await.unwrap_err());
}

#[tokio::test]
#[ignore = "slow"]
async fn only_the_restarted_node_of_a_cluster_is_quarantined_needs_extended() {
    let cluster = RedisCluster::builder().replicas(0).start();
    let client = connected(cluster.url()).await;
    let node_of = |name: &str| cluster.primary(cluster.slot(name.as_bytes()));
    assert_ne!(node_of("{b}"), node_of("{c}"));
    let _ = within(client.mutex("{b}").lock()).await.unwrap().release().await;

    crash(&cluster.servers()[node_of("{b}")]);
    cluster.wait_until_agreed();

    let is_served = async || client.inspect("{b}").await.is_ok();
    until_async("the client has reconnected", is_served).await;
    assert_quarantined(&client.mutex("{b}").try_lock().await.unwrap_err());
    let _ = within(client.mutex("{c}").wait(secs(10)).lock()).await.unwrap();
}

/// A node that returns at another address looks the same to the client.
#[tokio::test]
#[ignore = "slow"]
async fn restarted_node_that_the_client_has_not_used_is_quarantined_needs_extended() {
    let cluster = RedisCluster::builder().replicas(0).clock().start();
    let server_of = |name: &str| &cluster.servers()[cluster.primary(cluster.slot(name.as_bytes()))];
    let url = format!("redis+cluster://{}/", server_of("{c}").addr());
    cluster.advance(ESTABLISHED);
    let client = tolerant_builder(&url).build().unwrap();
    let _ = within(client.mutex("{c}").lock()).await.unwrap().release().await;

    // The uptime has whole seconds, so it cannot show that this restart follows the first contact.
    crash(server_of("{b}"));
    cluster.wait_until_agreed();

    assert_quarantined(&client.mutex("{b}").try_lock().await.unwrap_err());
    let _ = within(client.mutex("{a}").wait(secs(10)).lock()).await.unwrap();

    // The uptime must show that the restart precedes this client.
    cluster.advance(secs(2));
    let new_client = tolerant_builder(&url).build().unwrap();
    let _ = within(new_client.mutex("{b}").wait(secs(10)).lock()).await.unwrap();
}

#[tokio::test]
#[ignore = "slow"]
async fn cluster_whose_nodes_have_all_just_started_is_not_delayed_needs_extended() {
    let cluster = RedisCluster::builder().replicas(0).start();
    for server in cluster.servers() {
        server.kill();
    }
    std::thread::scope(|scope| {
        for server in cluster.servers() {
            scope.spawn(|| server.restart());
        }
    });

    let client = tolerant_builder(cluster.url()).build().unwrap();

    // These names belong to three different nodes.
    for name in ["{a}", "{b}", "{c}"] {
        let _ = within(client.mutex(name).wait(secs(10)).lock()).await.unwrap();
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn client_leaves_a_quarantined_node_after_its_failover_needs_extended() {
    let cluster = RedisCluster::builder().replicas(1).node_timeout(secs(15)).start();
    let client = connected(cluster.url()).await;
    let slot = cluster.slot(b"{b}");
    let _ = within(client.mutex("{b}").lock()).await.unwrap().release().await;
    crash(&cluster.servers()[cluster.primary(slot)]);
    cluster.wait_until_agreed();
    let is_served = async || client.inspect("{b}").await.is_ok();
    until_async("the client has reconnected", is_served).await;
    assert_quarantined(&client.mutex("{b}").try_lock().await.unwrap_err());

    let replica = cluster.servers().last().unwrap();
    replica.cli(&["CLUSTER", "FAILOVER", "TAKEOVER"]);

    let _ = within(client.mutex("{b}").wait(secs(10)).lock()).await.unwrap();
}
