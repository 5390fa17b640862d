//! Tests the errors for an address that a Cluster or a Sentinel announces, but that the client cannot
//! reach.

use std::{net::TcpListener, sync::Arc, time::Duration};

use fencelock_core::AcquireRequest;
use fencelock_redis::{Dialect, RedisStore};
use fencelock_store::{Outcome, Store, StoreError, StoreErrorKind};
use fencelock_testkit::{RedisCluster, RedisServer, eventually, port::ReservedPort};

use crate::support::{Subscriber, name, query, soon, store_at, token, ttl, within};

const LIMIT: Duration = Duration::from_secs(60);
/// The length of a call that retries until its deadline.
const CALL_MS: u64 = 1_500;

/// Returns a port that accepts connections and never replies, as long as the listener lives.
fn silent_port() -> (TcpListener, u16) {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let port = listener.local_addr().expect("an address").port();
    (listener, port)
}

/// Starts a Cluster whose only node announces the address in its URL.
fn lone_node() -> RedisCluster {
    RedisCluster::builder().primaries(1).config("cluster-announce-ip", "127.0.0.1").start()
}

/// Makes a node announce `port`, and waits until every node has heard of it.
fn announce(cluster: &RedisCluster, node: usize, port: u16) {
    let port = port.to_string();
    cluster.servers()[node].cli(&["CONFIG", "SET", "cluster-announce-port", &port]);

    for server in cluster.servers() {
        eventually(LIMIT, "a node knows the announced port", || {
            query::<String>(server, &["CLUSTER", "NODES"]).contains(&format!(":{port}@"))
        });
    }
}

/// Starts a Sentinel that monitors `port`, and returns it with a store that uses it.
fn sentinel_of(port: u16) -> (RedisServer, RedisStore) {
    let monitor = format!("monitor main 127.0.0.1 {port} 1");
    let sentinel = RedisServer::builder().sentinel().config("sentinel", &monitor).start();
    let url = format!("redis+sentinel://{}/main", sentinel.addr());
    (sentinel, store_at(&url, Dialect::Native))
}

async fn failed_acquire(store: &RedisStore) -> StoreError {
    let request = AcquireRequest::new(name("k"), token(), ttl(30_000));
    let result = store.acquire(&request, within(store, CALL_MS)).await;
    result.map(drop).expect_err("the primary cannot be used")
}

#[track_caller]
fn assert_says(error: &StoreError, words: &str) {
    assert!(error.message().contains(words), "no {words:?} in: {error}");
}

#[track_caller]
fn assert_omits(error: &StoreError, words: &str) {
    assert!(!error.message().contains(words), "{words:?} in: {error}");
}

#[track_caller]
fn assert_names_the_cluster(error: &StoreError, address: &str) {
    assert_eq!(error.kind(), StoreErrorKind::Unavailable, "{error}");
    assert_eq!(error.outcome(), Outcome::NotDone, "{error}");

    assert_says(error, address);
    assert_says(error, "the Cluster announced this address");
    assert_says(error, "cluster-announce-ip");
    assert_omits(error, "check the address");
}

#[track_caller]
fn assert_names_the_sentinels(error: &StoreError, port: u16) {
    assert_eq!(error.kind(), StoreErrorKind::Unavailable, "{error}");
    assert_eq!(error.outcome(), Outcome::NotDone, "{error}");
    assert!(error.is_reachable(), "a caller with a wait limit keeps waiting");
    assert!(!error.is_partial(), "a new caller without one gives up");

    assert_says(error, &format!("the Sentinels name 127.0.0.1:{port} as the primary"));
    assert_says(error, "sentinel monitor");
    assert_omits(error, "check the address");
}

#[tokio::test]
async fn refusing_or_silent_node_of_the_slot_map_is_said_to_be_announced() {
    let cluster = lone_node();
    let refusing = ReservedPort::random();
    let (_listener, silent) = silent_port();

    for port in [refusing.port(), silent] {
        announce(&cluster, 0, port);
        let store = store_at(&cluster.url(), Dialect::Native);

        let error = failed_acquire(&store).await;

        assert_names_the_cluster(&error, &format!("127.0.0.1:{port}"));
        assert!(error.is_partial(), "every caller keeps waiting");
    }
}

#[tokio::test]
async fn host_name_without_an_address_is_said_to_be_announced() {
    // No label may be this long, so the lookup fails without asking a name server.
    let host = "a".repeat(70);
    let cluster = RedisCluster::builder()
        .primaries(1)
        .config("cluster-announce-hostname", &host)
        .config("cluster-preferred-endpoint-type", "hostname")
        .start();
    let store = store_at(&cluster.url(), Dialect::Native);

    let error = failed_acquire(&store).await;

    assert_names_the_cluster(&error, &format!("the DNS lookup of {host}"));
}

#[tokio::test]
async fn failed_subscription_names_the_announced_address() {
    let cluster = lone_node();
    let refusing = ReservedPort::random();
    announce(&cluster, 0, refusing.port());
    let store = store_at(&cluster.url(), Dialect::Native);

    let result = store.listen(Arc::new(Subscriber::default()), soon(&store)).await;

    let error = result.map(drop).expect_err("the node refuses connections");
    assert_names_the_cluster(&error, &format!("127.0.0.1:{}", refusing.port()));
}

#[tokio::test]
async fn target_of_a_redirection_is_said_to_be_announced() {
    let cluster = RedisCluster::builder().primaries(2).start();
    let slot = cluster.slot(b"fencelock:k");
    let target = 1 - cluster.primary(slot);
    let refusing = ReservedPort::random();
    let address = format!("127.0.0.1:{}", refusing.port());

    // Both stores have their slot maps before the address changes.
    let [asked, moved] = [(); 2].map(|()| store_at(&cluster.url(), Dialect::Native));
    for store in [&asked, &moved] {
        store.connect(soon(store)).await.map(drop).expect("the Cluster is up");
    }
    announce(&cluster, target, refusing.port());

    cluster.begin_move(slot, target);
    let after_ask = failed_acquire(&asked).await;
    cluster.end_move(slot, target);
    let after_moved = failed_acquire(&moved).await;

    assert_names_the_cluster(&after_ask, &address);
    assert_names_the_cluster(&after_moved, &address);
}

#[tokio::test]
async fn address_in_the_url_is_not_said_to_be_announced() {
    let cluster = lone_node();
    let store = store_at(&cluster.url(), Dialect::Native);
    store.connect(soon(&store)).await.map(drop).expect("the Cluster is up");
    cluster.servers()[0].kill();

    let error = failed_acquire(&store).await;

    assert_omits(&error, "announce");
}

#[tokio::test]
async fn announced_node_that_replies_is_not_said_to_be_misplaced() {
    let cluster = lone_node();
    let guarded = RedisServer::builder().password("secret").start();
    announce(&cluster, 0, guarded.port());
    let store = store_at(&cluster.url(), Dialect::Native);

    let error = failed_acquire(&store).await;

    assert_says(&error, "requires a password");
    assert_omits(&error, "announce");
}

#[tokio::test]
async fn refusing_or_silent_primary_is_said_to_come_from_the_sentinels() {
    let refusing = ReservedPort::random();
    let (_listener, silent) = silent_port();

    for port in [refusing.port(), silent] {
        let (_sentinel, store) = sentinel_of(port);

        let error = failed_acquire(&store).await;

        assert_names_the_sentinels(&error, port);
    }
}

#[tokio::test]
async fn primary_that_replies_is_not_said_to_be_misplaced() {
    let primary = RedisServer::builder().password("secret").start();
    let (_sentinel, store) = sentinel_of(primary.port());

    let error = failed_acquire(&store).await;

    assert_says(&error, "requires a password");
    assert_omits(&error, "sentinel monitor");
}
