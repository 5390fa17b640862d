//! Tests slot migration between cluster nodes that announce `?` in place of a host name.

use std::time::Duration;

use fencelock_core::{Acquired, Released, Renewed};
use fencelock_redis::Dialect;
use fencelock_testkit::{RedisCluster, eventually};

use crate::support::{acquire, query, release, renew, store_at, take, token};

/// Only the target listens on 127.0.0.2, so the source's host does not lead to it.
async fn assert_lease_follows_its_slot(permissions: &str) {
    let cluster = RedisCluster::builder().config("bind", "127.0.0.1 127.0.0.2").start();
    let slot = cluster.slot(b"fencelock:k");
    let (from, to) = (cluster.primary(slot), (cluster.primary(slot) + 1) % 3);
    let (source, target) = (&cluster.servers()[from], &cluster.servers()[to]);
    for server in cluster.servers() {
        server.cli(&["ACL", "SETUSER", "app", "on", ">p", "~*", "&*", "+@all", permissions]);
        server.cli(&["CONFIG", "SET", "cluster-preferred-endpoint-type", "hostname"]);
    }
    target.cli(&["CONFIG", "SET", "cluster-announce-ip", "127.0.0.2"]);
    eventually(Duration::from_secs(60), "the source knows the target's address", || {
        query::<String>(source, &["CLUSTER", "NODES"]).contains("127.0.0.2")
    });
    let store = store_at(&format!("redis+cluster://app:p@{}/", source.addr()), Dialect::Native);
    let holder = token();
    let _ = take(&store, "k", holder).await;
    cluster.begin_move(slot, to);
    cluster.migrate_keys(slot, to);
    let id: String = query(target, &["CLUSTER", "MYID"]);
    target.cli(&["CONFIG", "SET", "bind", "127.0.0.2"]);
    let renewed = renew(&store, "k", holder).await.expect("the target replies");
    assert!(matches!(renewed, Renewed::Extended { .. }), "{renewed:?}");
    let busy = acquire(&store, "k", token()).await.expect("the target replies").answer;
    assert!(matches!(busy, Acquired::Busy(_)), "{busy:?}");
    source.cli(&["CLUSTER", "SETSLOT", &slot.to_string(), "NODE", &id]);
    let mut unix = redis::Client::open(target.unix_url()).expect("a URL");
    let end = redis::cmd("CLUSTER").arg("SETSLOT").arg(slot).arg("NODE").arg(&id).exec(&mut unix);
    end.expect("the migration ends");
    assert_eq!(release(&store, "k", holder).await.expect("a reply"), Released::Held);
}

#[tokio::test]
async fn node_list_locates_the_target() {
    assert_lease_follows_its_slot("+cluster|nodes").await;
}

#[tokio::test]
async fn unique_port_replaces_a_denied_node_list() {
    assert_lease_follows_its_slot("-cluster|nodes").await;
}
