//! Tests failed nodes and replicas.

use std::time::Duration;

use fencelock_core::{AcquireRequest, Released, RenewRequest, Renewed};
use fencelock_redis::Dialect;
use fencelock_store::{Store, StoreErrorKind};
use fencelock_testkit::{RedisCluster, RedisServer, eventually};

use super::{locate, names_on_all_primaries};
use crate::support::{
    DIALECTS, granted, key_of, name, release, renew, soon, store_at, take, token, ttl,
};

/// How long a failover may take on an overloaded machine.
const FAILOVER_WITHIN: Duration = Duration::from_secs(60);

/// Promotes the replica of `old` once it has all data, and waits until `old` follows it.
fn fail_over(cluster: &RedisCluster, old: &RedisServer) {
    let role = |server: &RedisServer| format!("{:?}", server.cli(&["ROLE"]));
    let is_its = |server: &&RedisServer| {
        let role = role(server);
        role.contains("slave") && role.contains(&old.port().to_string())
    };
    let replica = cluster.servers().iter().find(is_its).expect("the primary has a replica");
    let is_primary = || role(replica).contains("master") && role(old).contains("slave");
    eventually(FAILOVER_WITHIN, "the replica is connected", || role(replica).contains("connected"));
    old.await_replication(1);
    replica.cli(&["CLUSTER", "FAILOVER", "TAKEOVER"]);
    eventually(FAILOVER_WITHIN, "the replica is the primary", is_primary);
    replica.await_online_replicas(1);
}

/// The primary becomes a replica while the store may not fetch a new slot map. The replica's
/// `MOVED` is trusted, although its other replies are not.
#[tokio::test]
async fn redirection_from_a_replica_is_followed() {
    let cluster = RedisCluster::builder().replicas(1).start();
    for dialect in DIALECTS {
        // Choose a name on the primary that has a replica.
        let is_there = |at: &&String| cluster.slot(&key_of(dialect, &name(at))) < 5_000;
        let all = names_on_all_primaries();
        let at = all.iter().find(is_there).expect("a name of the first primary");
        let store = store_at(&cluster.url(), dialect);
        let mine = token();
        let _ = take(&store, at, mine).await;
        for server in cluster.servers() {
            server.cli(&["ACL", "SETUSER", "default", "-cluster"]);
        }
        let (_, old) = locate(&cluster, dialect, at);
        let old = &cluster.servers()[old];
        fail_over(&cluster, old);
        // Force a new connection, whose handshake reports the replica role.
        old.cli(&["CLIENT", "KILL", "TYPE", "normal", "SKIPME", "yes"]);
        let renewed = renew(&store, at, mine).await.expect("the new primary replies");
        assert!(matches!(renewed, Renewed::Extended { .. }), "{renewed:?}");
        for server in cluster.servers() {
            server.cli(&["ACL", "SETUSER", "default", "+cluster"]);
        }
        assert_eq!(release(&store, at, mine).await.ok(), Some(Released::Held));
    }
}

#[tokio::test]
async fn failed_node_does_not_affect_renewals_on_others() {
    let cluster = RedisCluster::start();
    let store = store_at(&format!("{}?quarantine=0", cluster.url()), Dialect::Native);
    let all: Vec<_> = names_on_all_primaries().into_iter().map(|at| (at, token())).collect();
    for (at, token) in &all {
        let _ = take(&store, at, *token).await;
    }
    let servers: Vec<usize> =
        all.iter().map(|(at, _)| locate(&cluster, Dialect::Native, at).1).collect();
    let batch: Vec<_> =
        all.iter().map(|(at, token)| RenewRequest::new(name(at), *token, ttl(60_000))).collect();
    // Load the script now, so that the short deadline below need not allow for it.
    let _ = store.renew(&batch, soon(&store)).await.expect("all servers reply");

    cluster.servers()[2].kill();
    let by = crate::support::within(&store, 500);
    let renewed = store.renew(&batch, by).await.expect("two servers reply").answer;
    for ((at, server), renewed) in all.iter().zip(&servers).zip(&renewed) {
        match server {
            2 => assert_eq!(*renewed, Renewed::Unknown, "{at:?}"),
            _ => assert!(matches!(renewed, Renewed::Extended { .. }), "{at:?}: {renewed:?}"),
        }
    }
    let gone = all
        .iter()
        .zip(&servers)
        .find(|(_, server)| **server == 2)
        .expect("a name on the failed node");
    let request = AcquireRequest::new(name(&gone.0.0), token(), ttl(30_000));
    let error = store.acquire(&request, crate::support::within(&store, 300)).await;
    assert_eq!(error.expect_err("the node is down").kind(), StoreErrorKind::Unavailable);
    cluster.servers()[2].restart();
    cluster.wait_until_agreed();
    let _ = granted(store.acquire(&request, soon(&store)).await);
}

/// After a failover, the only seed in the URL may be a replica.
#[tokio::test]
async fn replica_works_as_the_only_seed() {
    let cluster = RedisCluster::builder().replicas(1).start();
    let replica = cluster.servers().last().expect("a replica").url();
    let store = store_at(&replica.replacen("redis://", "redis+cluster://", 1), Dialect::Native);
    for at in names_on_all_primaries() {
        let _ = take(&store, &at, token()).await;
    }
}
