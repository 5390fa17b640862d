//! Tests the topologies of managed services, imitated with real servers.

use std::{sync::Mutex, time::Duration};

use fencelock_core::{AcquireRequest, ListRequest, RenewRequest, Renewed};
use fencelock_redis::Dialect;
use fencelock_store::{Outcome, Store, StoreErrorKind};
use fencelock_testkit::{Authority, FakeServer, RedisServer, Reply, eventually};

use crate::support::{
    PATIENT, acquire, error_chain, every_mode, granted, name, names, query, release, renew, soon,
    store_at, take, token, ttl,
};

fn assign_all_slots(server: &RedisServer) {
    server.cli(&["CLUSTER", "ADDSLOTSRANGE", "0", "16383"]);
    eventually(Duration::from_secs(60), "all slots are served", || {
        format!("{:?}", server.cli(&["CLUSTER", "INFO"])).contains("cluster_state:ok")
    });
}

/// The stand-in for the endpoint is a cluster node with all slots, which hides its mode.
#[tokio::test]
async fn sharded_endpoint_renews_and_lists_by_slot() {
    let server = RedisServer::builder().config("cluster-enabled", "yes");
    let server = server.acl_user("app", "on >p ~* &* +@all -info").start();
    assign_all_slots(&server);
    let url = server.url_as("app", "p");
    for ((store, mode), (lister, _)) in every_mode(&url).into_iter().zip(every_mode(&url)) {
        server.cli(&["FLUSHALL"]);
        let mut batch = Vec::new();
        for lock in ["{a}", "{b}", "{c}"] {
            let mut request = AcquireRequest::new(name(lock), token(), ttl(60_000));
            request.mode = mode.clone();
            let _ = granted(store.acquire(&request, soon(&store)).await);
            batch.push(RenewRequest::new(name(lock), request.token, ttl(90_000)));
        }
        batch[1].token = token();
        let renewed = store.renew(&batch, soon(&store)).await.expect("renewed").answer;
        let extended: Vec<_> =
            renewed.iter().map(|one| matches!(one, Renewed::Extended { .. })).collect();
        assert_eq!(extended, [true, false, true], "{store} {mode:?}");
        let page = lister.list(&ListRequest::new(""), soon(&lister)).await.expect("listed");
        for lease in &batch {
            let is_listed = page.answer.locks.iter().any(|(name, _)| name == lease.names.first());
            assert!(is_listed, "{store} {mode:?}");
        }
    }
    let store = store_at(&url, Dialect::Native);
    let both = AcquireRequest::new(names(&["a", "b"]), token(), ttl(60_000));
    let error = store.acquire(&both, soon(&store)).await.expect_err("two slots");
    assert_eq!((error.kind(), error.outcome()), (StoreErrorKind::CrossSlot, Outcome::NotDone));
    assert_eq!(store.parts(&both.names).len(), 2);
}

#[tokio::test]
async fn node_may_present_the_seed_name_or_an_announced_name_but_no_other() {
    let authority = Authority::new();
    let start = |host| {
        let server = RedisServer::builder().tls(&authority.issue_for(host), None);
        let server = server.config("cluster-enabled", "yes").config("tls-cluster", "yes");
        server.config("cluster-announce-ip", "127.0.0.1").start()
    };
    let (seed, node) = (start("localhost"), start("node.example"));
    assign_all_slots(&seed);
    assign_all_slots(&node);
    let url = seed.tls_url().replace("rediss", "rediss+cluster");
    let url = format!("{url}?ca={}&{PATIENT}", authority.file().display());
    let store = || store_at(&url, Dialect::Native);
    let _ = take(&store(), "seed", token()).await;

    // Make the seed direct clients to the other node.
    let port = node.tls_url().replace("rediss://localhost:", "").replace("/0", "");
    seed.cli(&["CONFIG", "SET", "cluster-announce-tls-port", &port]);
    let error = acquire(&store(), "k", token()).await.expect_err("an unknown name");
    assert!(error_chain(&error).contains("certificate"), "{error}");
    seed.cli(&["CONFIG", "SET", "cluster-announce-hostname", "node.example"]);
    let _ = take(&store(), "k", token()).await;
    assert_eq!(node.cli(&["DBSIZE"]), redis::Value::Int(1));
}

/// The stand-in for the only seed names its replica by a secondary endpoint, and then fails.
#[tokio::test]
async fn replica_from_the_slot_map_replaces_the_only_seed() {
    let promoted = RedisServer::builder().config("cluster-enabled", "yes").start();
    assign_all_slots(&promoted);
    let failed = FakeServer::start(|_| Reply::Close);
    let id: String = query(&promoted, &["CLUSTER", "MYID"]);
    let node = |address: String| {
        let (ip, port) = address.split_once(':').expect("an address");
        let others = Reply::Map(vec![(Reply::bulk("ip"), Reply::bulk(ip))]);
        let port = Reply::Int(port.parse().expect("a port"));
        Reply::Array(vec![Reply::bulk("?"), port, Reply::bulk(id.as_str()), others])
    };
    let range = vec![Reply::Int(0), Reply::Int(16_383), node(failed.addr()), node(promoted.addr())];
    let map = Mutex::new(Some(Reply::Array(vec![Reply::Array(range)])));
    let seed = FakeServer::start(move |args| match args[0].as_slice() {
        b"CLUSTER" => map.lock().expect("not poisoned").take().unwrap_or(Reply::Close),
        _ => Reply::Default,
    });
    let store = store_at(&format!("redis+cluster://{}", seed.addr()), Dialect::Native);
    let _ = take(&store, "k", token()).await;
    assert_eq!(promoted.cli(&["DBSIZE"]), redis::Value::Int(1));
}

#[tokio::test]
async fn server_without_time_gets_a_dialect_that_works() {
    let user = |rules| RedisServer::builder().acl_user("app", rules);
    let denied = user("on >p ~* &* +@all -time").start();
    let removed = user("on >p ~* &* +@all").config("rename-command", "TIME \"\"").start();
    for server in [denied, removed] {
        let url = server.url_as("app", "p");
        for dialect in [Dialect::Native, Dialect::Symfony, Dialect::RedissonFair] {
            let error = acquire(&store_at(&url, dialect), "k", token()).await.expect_err("no TIME");
            assert_eq!((error.kind(), error.outcome()), (StoreErrorKind::Denied, Outcome::NotDone));
            assert!(error.to_string().contains("redislock-fenced"), "{error}");
        }
        let (store, holder) = (store_at(&url, Dialect::RedislockFenced), token());
        let _ = take(&store, "k", holder).await;
        assert!(renew(&store, "k", holder).await.expect("renewed").remaining().is_some());
        let _ = release(&store, "k", holder).await.expect("released");
    }
}

/// The stand-in returns the error that ElastiCache Serverless documents.
#[tokio::test]
async fn server_that_rejects_scripts_without_keys_connects_and_lists() {
    let server = FakeServer::start(|args| match args[0].as_slice() {
        b"SCAN" => Reply::Array(vec![Reply::bulk("0"), Reply::Array(vec![])]),
        b"EVAL" | b"EVALSHA" => {
            Reply::error("ERR Lua scripts without any input keys are not supported.")
        }
        _ => Reply::Default,
    });
    let store = store_at(&server.url(), Dialect::Native);
    store.connect(soon(&store)).await.map(drop).expect("connected");
    let page = store.list(&ListRequest::new(""), soon(&store)).await.expect("listed");
    assert!(page.answer.locks.is_empty());
}
