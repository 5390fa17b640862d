//! Tests a client whose slot map names a node that is loading its data.

use fencelock_core::Renewed;
use fencelock_redis::{Dialect, RedisStore};
use fencelock_store::{Store, StoreErrorKind};
use fencelock_testkit::{RedisCluster, RedisServer, eventually};

use super::{locate, names_on_all_primaries};
use crate::support::{name, renew, store_at, take, token, ttl, within};

const LIMIT: std::time::Duration = std::time::Duration::from_secs(20);
const SEED: usize = 0;
const OTHER: usize = 1;

/// Returns a cluster, its client, and a name on the primary that the client's URL does not name.
fn deployment() -> (RedisCluster, RedisStore, String) {
    // The seed must keep serving while the other primary loads.
    let cluster = RedisCluster::builder()
        .primaries(2)
        .node_timeout(LIMIT * 10)
        .config("enable-debug-command", "yes")
        .start();

    let seed = cluster.servers()[SEED].addr();
    let store = store_at(&format!("redis+cluster://{seed}"), Dialect::Native);

    let is_on_other = |at: &String| locate(&cluster, Dialect::Native, at).1 == OTHER;
    let lock = names_on_all_primaries().into_iter().find(is_on_other).expect("a name");
    (cluster, store, lock)
}

/// Ends the server's connections as a restart does, and makes it load for five minutes.
fn reload(server: &RedisServer) {
    server.cli(&["DEBUG", "POPULATE", "15000", "filler", "1024"]);
    server.cli(&["CONFIG", "SET", "rdbcompression", "no", "key-load-delay", "20000"]);
    server.cli(&["CONFIG", "SET", "loading-process-events-interval-bytes", "1024"]);
    server.cli(&["CLIENT", "KILL", "TYPE", "normal", "SKIPME", "yes"]);

    let mut connection = server.connect();
    connection.send_packed_command(b"DEBUG RELOAD\r\n").expect("the command is sent");
    let is_loading = || format!("{:?}", server.cli(&["INFO", "persistence"])).contains("loading:1");
    eventually(LIMIT, "the server is loading", is_loading);
}

#[tokio::test(flavor = "multi_thread")]
async fn former_owner_is_left() {
    let (cluster, store, lock) = deployment();
    let mine = token();
    let _held = take(&store, &lock, mine).await;
    let (slot, _) = locate(&cluster, Dialect::Native, &lock);
    cluster.move_slot(slot, SEED);
    reload(&cluster.servers()[OTHER]);

    let renewed = renew(&store, &lock, mine).await.expect("the new owner replies");

    assert!(matches!(renewed, Renewed::Extended { .. }), "{renewed:?}");
}

/// The message need not mention loading, because the deadline can interrupt the last attempt.
#[tokio::test(flavor = "multi_thread")]
async fn real_owner_is_unavailable() {
    let (cluster, store, lock) = deployment();
    let _held = take(&store, &lock, token()).await;
    reload(&cluster.servers()[OTHER]);
    let request = fencelock_core::AcquireRequest::new(name(&lock), token(), ttl(30_000));

    let error = store.acquire(&request, within(&store, 2_000)).await.expect_err("no grant");

    assert_eq!(error.kind(), StoreErrorKind::Unavailable, "{error}");
}
