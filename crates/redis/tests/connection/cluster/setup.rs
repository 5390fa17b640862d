//! Tests credentials, permissions, URLs of the wrong topology and closing the store.

use std::sync::{
    Arc, Mutex,
    atomic::{AtomicU16, Ordering},
};

use fencelock_core::{Acquired, Inspection, ListRequest, Released, Renewed, Wakeup};
use fencelock_redis::{Dialect, RedisStore};
use fencelock_store::{Outcome, Store, StoreErrorKind};
use fencelock_testkit::{FakeServer, RedisCluster, RedisServer, Reply};

use super::{locate, names_on_all_primaries};
use crate::support::{
    DIALECTS, Subscriber, acquire, connections, inspect, queued_request, release, renew, soon,
    store_at, take, token,
};

#[tokio::test]
async fn password_is_sent_to_every_node() {
    let cluster = RedisCluster::builder().password("s3cret").start();
    let store = store_at(&cluster.url(), Dialect::Native);
    let subscriber = Arc::new(Subscriber::default());
    let _subscription = store.listen(subscriber, soon(&store)).await.expect("a subscription");
    for at in names_on_all_primaries() {
        let _ = take(&store, &at, token()).await;
    }
    assert!(!store.to_string().contains("s3cret"), "{store}");
    let without = cluster.url().replace(":s3cret@", "");
    let error = acquire(&store_at(&without, Dialect::Native), "job", token()).await;
    assert_eq!(error.expect_err("no password").kind(), StoreErrorKind::Denied);
}

#[tokio::test]
async fn standalone_server_is_rejected() {
    let server = RedisServer::start();
    let url = server.url().replace("redis://", "redis+cluster://");
    let error = acquire(&store_at(&url, Dialect::Native), "job", token()).await;
    let error = error.expect_err("not a cluster");
    assert_eq!(error.kind(), StoreErrorKind::Config);
    assert!(error.to_string().contains("redis://"), "{error}");
}

/// A `redis://` URL must not use a cluster node, even for the node's own slots. A lock acquired
/// before the client detects the node can still be released. The last case covers a user without
/// `INFO`.
#[tokio::test]
async fn node_is_rejected_as_a_standalone_server() {
    let cluster = RedisCluster::builder().replicas(1).start();
    for (dialect, server) in DIALECTS.iter().flat_map(|d| cluster.servers().iter().map(|s| (*d, s)))
    {
        let (store, mine) = (store_at(&server.url(), dialect), token());
        let error = acquire(&store, "job", mine).await.expect_err("a cluster node");
        assert_eq!(error.kind(), StoreErrorKind::Config, "{error}");
        assert!(error.to_string().contains("redis+cluster://"), "{error}");
        if error.outcome() == Outcome::Unknown {
            assert_eq!(release(&store, "job", mine).await.ok(), Some(Released::Held));
        }
        let error = store.connect(soon(&store)).await.expect_err("a cluster node");
        assert_eq!((error.kind(), error.outcome()), (StoreErrorKind::Config, Outcome::NotDone));
        let whole = store_at(&cluster.url(), dialect);
        assert!(matches!(inspect(&whole, "job").await, Inspection::Free { .. }));
    }
    let (_, at) = locate(&cluster, Dialect::Native, "job");
    for server in cluster.servers() {
        server.cli(&["ACL", "SETUSER", "app", "on", ">p", "~*", "&*", "+@all", "-info"]);
    }
    let other = &cluster.servers()[(at + 1) % 3];
    let error =
        acquire(&store_at(&other.url_as("app", "p"), Dialect::Native), "job", token()).await;
    let error = error.expect_err("another server has the slot");
    assert_eq!((error.kind(), error.outcome()), (StoreErrorKind::Config, Outcome::NotDone));
    assert!(error.to_string().contains("redis+cluster://"), "{error}");
}

/// A stand-in closes the store during a request, and then redirects that request to another server.
#[tokio::test]
async fn closed_store_follows_no_redirection() {
    let other = RedisServer::start();
    let held: Arc<Mutex<Option<RedisStore>>> = Arc::default();
    let (closing, there) = (Arc::clone(&held), other.addr());
    let port = Arc::new(AtomicU16::new(0));
    let own = Arc::clone(&port);
    let server = FakeServer::start(move |args| match args[0].as_slice() {
        b"CLUSTER" => {
            let own = Reply::Int(own.load(Ordering::SeqCst).into());
            let primary = Reply::Array(vec![Reply::bulk("127.0.0.1"), own, Reply::bulk("id")]);
            Reply::Array(vec![Reply::Array(vec![Reply::Int(0), Reply::Int(16_383), primary])])
        }
        b"INFO" => Reply::bulk("redis_version:7.2.0\r\nrun_id:a\r\nredis_mode:cluster\r\n"),
        b"EVAL" | b"EVALSHA" => {
            let store = closing.lock().expect("not poisoned").take().expect("only one request");
            drop(store.close());
            Reply::error(format!("ASK 1 {there}"))
        }
        _ => Reply::Default,
    });
    let address = server.addr();
    let (_, number) = address.rsplit_once(':').expect("a host and a port");
    port.store(number.parse().expect("a number"), Ordering::SeqCst);
    let store =
        store_at(&server.url().replacen("redis://", "redis+cluster://", 1), Dialect::Native);
    *held.lock().expect("not poisoned") = Some(store.clone());
    let before = connections(&other);
    let error = acquire(&store, "job", token()).await.expect_err("the store is closed");
    assert_eq!(error.kind(), StoreErrorKind::Closed, "{error}");
    assert_eq!(connections(&other), before + 1, "only this check opened a connection");
}

/// Includes slot migration and notifications.
#[tokio::test]
async fn documented_permissions_are_enough() {
    let permissions = include_str!("../../../../../docs/redis.md");
    let after = permissions.split("A Cluster user also needs").nth(1).expect("the page lists them");
    let more = after.split('`').nth(1).expect("a code span");
    let line =
        permissions.lines().find(|line| line.contains("~fencelock:*")).expect("the native line");
    let rules = line.split_once("user fencelock ").expect("a user").1;
    let cluster =
        RedisCluster::builder().config("user", &format!("fencelock {rules} {more}")).start();
    let url = cluster.url().replace("://", "://fencelock:secret@");
    let store = store_at(&url, Dialect::Native);
    let _ = store.connect(soon(&store)).await.expect("connecting is allowed");
    let (subscriber, subscription) = Subscriber::listen(&store).await;
    let (holder, waiting) = (token(), queued_request("job", Some(subscription.listener)));
    let _ = take(&store, "job", holder).await;
    let (slot, from) = locate(&cluster, Dialect::Native, "job");
    let to = (from + 1) % 3;
    cluster.begin_move(slot, to);
    cluster.migrate_keys(slot, to);
    assert!(matches!(renew(&store, "job", holder).await, Ok(Renewed::Extended { .. })));
    cluster.end_move(slot, to);
    let attempted = store.acquire(&waiting, soon(&store)).await.expect("a reply").answer;
    assert!(matches!(attempted, Acquired::Queued(_)), "{attempted:?}");
    assert_eq!(release(&store, "job", holder).await.ok(), Some(Released::Held));
    subscriber
        .until("the waiter is notified", |sink| {
            sink.received().iter().any(|received| matches!(received, Wakeup::Granted(_)))
        })
        .await;
    let page = store.list(&ListRequest::new(""), soon(&store)).await;
    let _ = page.expect("listing is allowed");
}
