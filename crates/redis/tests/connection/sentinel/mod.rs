//! Tests Sentinel discovery and failover.

mod sharing;
mod stalled_failover;

use std::{
    sync::{
        Arc, Mutex,
        atomic::{AtomicU32, Ordering},
        mpsc,
    },
    time::Duration,
};

use fencelock_core::{Acquired, Inspection, Released, Renewed};
use fencelock_redis::Dialect;
use fencelock_store::{Outcome, Store, StoreErrorKind, rt};
use fencelock_testkit::{FakeServer, RedisServer, Replicated, Reply, eventually};

use crate::support::{
    DIALECTS, acquire, error_chain, granted, inspect, name, release, store_at, take, token, ttl,
    within,
};

/// How long a failover may take on an overloaded machine.
const FAILOVER_WITHIN: Duration = Duration::from_secs(60);

/// Runs a blocking testkit call without stalling the store's connections.
async fn run_blocking<T: Send>(step: impl FnOnce() -> T + Send) -> T {
    std::thread::scope(|scope| {
        let step = scope.spawn(step);
        step.join().expect("the step does not panic")
    })
}

#[tokio::test]
async fn primary_is_discovered() {
    let service = Replicated::start(1);
    for dialect in DIALECTS {
        let store = store_at(&service.url(), dialect);
        let (at, holder) = (dialect.name(), token());
        let _ = take(&store, at, holder).await;
        let direct = store_at(&service.primary().url(), dialect);
        assert!(
            matches!(inspect(&direct, at).await, Inspection::Held(_)),
            "the lock is on the primary"
        );
        assert_eq!(release(&store, at, holder).await.expect("a reply"), Released::Held);
    }
    let store = store_at(&service.url(), Dialect::Native);
    assert!(store.to_string().starts_with("redis+sentinel://127.0.0.1:"), "{store}");
}

#[tokio::test]
async fn unreachable_sentinels_are_skipped() {
    let service = Replicated::start(1);
    let [frozen, killed, _] = service.sentinels() else { panic!("three sentinels") };
    let primary = service.primary();
    frozen.freeze();
    killed.kill();
    let store = store_at(&service.url(), Dialect::Native);
    let request = fencelock_core::AcquireRequest::new(name("k"), token(), ttl(30_000));
    let _ = granted(store.acquire(&request, within(&store, 5_000)).await);
    primary.cli(&["CLIENT", "KILL", "TYPE", "normal", "SKIPME", "yes"]);
    rt::sleep(Duration::from_millis(20)).await;
    assert!(matches!(inspect(&store, "k").await, Inspection::Held(_)));
    frozen.resume();
}

#[tokio::test]
async fn outage_names_every_sentinel() {
    let service = Replicated::start(1);
    for sentinel in service.sentinels() {
        sentinel.kill();
    }
    let store = store_at(&service.url(), Dialect::Native);
    let error = acquire(&store, "k", token()).await.expect_err("no Sentinel replies");
    assert_eq!((error.kind(), error.outcome()), (StoreErrorKind::Unavailable, Outcome::NotDone));
    for sentinel in service.sentinels() {
        assert!(error_chain(&error).contains(&sentinel.addr()), "{}", error_chain(&error));
    }
}

#[tokio::test]
async fn unknown_service_is_a_config_error() {
    let service = Replicated::start(1);
    let url = service.url().replace("/fencelock", "/fencelok");
    let error = acquire(&store_at(&url, Dialect::Native), "k", token()).await.expect_err("unknown");
    assert_eq!((error.kind(), error.outcome()), (StoreErrorKind::Config, Outcome::NotDone));
    assert!(error.to_string().contains("fencelok"), "{error}");
}

#[tokio::test]
async fn sentinels_and_primary_have_separate_credentials() {
    let service =
        Replicated::start_with(1, 3, true, |server| server.acl_user("app", "on >data ~* &* +@all"));
    for sentinel in service.sentinels() {
        sentinel.cli(&["ACL", "SETUSER", "finder", "on", ">finding", "+@all"]);
        sentinel.cli(&["ACL", "SETUSER", "default", "off"]);
    }
    let hosts = service.url().replace("sentinel://", "sentinel://app:data@");
    let store =
        store_at(&format!("{hosts}?sentinel_user=finder&sentinel_pass=finding"), Dialect::Native);
    let _ = take(&store, "k", token()).await;
    let error =
        acquire(&store_at(&hosts, Dialect::Native), "k", token()).await.expect_err("refused");
    assert_eq!(error.kind(), StoreErrorKind::Denied, "{}", error_chain(&error));
    assert!(error.to_string().contains("sentinel_pass"), "{error}");
    let wrong = format!("{hosts}?sentinel_user=finder&sentinel_pass=hunter2");
    let error =
        acquire(&store_at(&wrong, Dialect::Native), "k", token()).await.expect_err("refused");
    assert_eq!(error.kind(), StoreErrorKind::Denied, "{}", error_chain(&error));
    assert!(!error_chain(&error).contains("hunter2"), "{}", error_chain(&error));
}

/// The new primary renews the replicated lease, and issues larger fencing tokens.
#[tokio::test]
async fn client_follows_the_failover_of_a_killed_primary() {
    let service = Replicated::start(1);
    let store = store_at(&service.url(), Dialect::Native);
    let holder = token();
    let grant = take(&store, "k", holder).await;
    let old = service.primary();
    old.await_replication(1);
    old.kill();
    // One call is enough, because it is resent until a primary replies.
    let renewed = renew_long(&store, "k", holder).await;
    assert!(matches!(renewed, Renewed::Extended { .. }), "the lease was replicated: {renewed:?}");
    let busy = acquire(&store, "k", token()).await.expect("a reply").answer;
    assert!(matches!(busy, Acquired::Busy(_)), "{busy:?}");
    assert_eq!(release(&store, "k", holder).await.expect("a reply"), Released::Held);
    let next = take(&store, "k", token()).await;
    assert!(next.fence.token() > grant.fence.token(), "{next:?} after {grant:?}");
    service.await_failover_from(old.port());
}

async fn renew_long(
    store: &fencelock_redis::RedisStore,
    at: &str,
    holder: fencelock_core::Token,
) -> Renewed {
    let by = store.clock().now().saturating_add(FAILOVER_WITHIN);
    let batch = [fencelock_core::RenewRequest::new(name(at), holder, ttl(60_000))];
    store.renew(&batch, by).await.expect("a primary replies").answer[0].clone()
}

/// One runtime follows the failover of a frozen primary. Another stays idle until that server
/// resumes, and must not reuse its old connection.
#[test]
fn resumed_former_primary_is_not_used_by_an_idle_runtime() {
    let service = Replicated::start_with(1, 3, true, |server| server);
    let store = store_at(&service.url(), Dialect::Native);
    let runtimes = [(), ()].map(|()| {
        tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()
            .expect("a runtime")
    });
    let [busy, idle] = &runtimes;
    let _ = idle.block_on(take(&store, "idle", token()));
    let _ = busy.block_on(take(&store, "busy", token()));
    let old = service.primary();
    old.freeze();
    service.await_failover_from(old.port());
    // The silent connection is eventually replaced by one to the new primary.
    let limit = std::time::Instant::now() + FAILOVER_WITHIN;
    let holder = loop {
        assert!(std::time::Instant::now() < limit, "the new primary is not found");
        let holder = token();
        let request = fencelock_core::AcquireRequest::new(name("k"), holder, ttl(30_000));
        let by = within(&store, 500);
        if let Ok(reply) = busy.block_on(store.acquire(&request, by)) {
            assert!(matches!(reply.answer, Acquired::Granted(_)), "{reply:?}");
            break holder;
        }
    };
    let new = service.primary();
    let direct = store_at(&new.url(), Dialect::Native);
    assert!(matches!(busy.block_on(inspect(&direct, "k")), Inspection::Held(_)));
    old.resume();
    // The old server may still consider itself the primary, and `k` is free there.
    let answer = idle.block_on(acquire(&store, "k", token())).expect("a reply").answer;
    assert!(matches!(answer, Acquired::Busy(_)), "the new primary must reply: {answer:?}");
    assert_eq!(idle.block_on(release(&store, "k", holder)).expect("a reply"), Released::Held);
}

/// A stand-in primary delays its `INFO` reply until a stand-in Sentinel has named another server.
#[tokio::test(flavor = "multi_thread")]
async fn connection_opened_across_a_failover_is_not_used() {
    let new = RedisServer::start();
    let proving = Arc::new(AtomicU32::new(0));
    let (release_proof, proof) = mpsc::channel::<()>();
    let (proof, proofs) = (Mutex::new(proof), Arc::clone(&proving));
    let old = FakeServer::start(move |args| match args[0].as_slice() {
        b"INFO" => {
            proofs.fetch_add(1, Ordering::SeqCst);
            // This blocks until the test drops the sender.
            let _ended = proof.lock().expect("not poisoned").recv();
            Reply::bulk("redis_version:7.2.0\r\nrun_id:abc\r\nrole:master\r\n")
        }
        _ => Reply::Default,
    });
    let named = [old.addr(), new.addr()];
    let sentinel = FakeServer::start(move |args| match args.get(1).map(Vec::as_slice) {
        Some(b"GET-MASTER-ADDR-BY-NAME") => {
            let address = &named[usize::from(proving.load(Ordering::SeqCst) > 0)];
            let (host, port) = address.split_once(':').expect("an address");
            Reply::Array(vec![Reply::bulk(host), Reply::bulk(port)])
        }
        _ => Reply::Default,
    });
    let url = format!("redis+sentinel://{}/fencelock", sentinel.addr());
    let store = store_at(&url, Dialect::Native);
    let failovers = store.failovers().expect("Redis reports failovers");
    tokio::spawn(async move {
        failovers.after(fencelock_core::Moment::START).await;
        drop(release_proof);
    });
    let _ = take(&store, "k", token()).await;
    let of_locks = |args: &Vec<Vec<u8>>| args[0].starts_with(b"EVAL");
    let requests = old.take_requests();
    assert!(!requests.iter().any(of_locks), "the old primary received a request: {requests:?}");
}

/// The crate's documentation of failovers relies on this behaviour of Sentinel.
#[tokio::test]
async fn sentinel_closes_the_connections_to_a_demoted_server() {
    let service = Replicated::start(1);
    let old = service.primary();
    old.freeze();
    run_blocking(|| service.await_failover_from(old.port())).await;
    old.resume();
    // Connect after the server resumes, like a program that knows only its address.
    let mut connection = old.connect();
    let closed = || redis::cmd("PING").query::<String>(&mut connection).is_err();
    run_blocking(|| eventually(FAILOVER_WITHIN, "the connection is closed", closed)).await;
    let role = || format!("{:?}", old.try_cli(&["ROLE"])).contains("slave");
    run_blocking(|| eventually(FAILOVER_WITHIN, "the server is a replica", role)).await;
}
