//! Tests broken, unresponsive and idle connections, reconnection and lost replies.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};

use fencelock_core::{Acquired, Novelty, Released, Renewed};
use fencelock_redis::{Dialect, RedisStore};
use fencelock_store::{Outcome, Store, StoreErrorKind, rt};
use fencelock_testkit::{FakeServer, Persistence, Proxy, RedisServer, Reply, eventually};

use crate::support::{
    DIALECTS, Subscriber, acquire, granted, name, release, renew, soon, store_at, take, token, ttl,
    within,
};

/// Tries to acquire `k` with a short deadline.
async fn try_within(
    store: &RedisStore,
    token: fencelock_core::Token,
    millis: u64,
) -> fencelock_store::StoreResult<Acquired> {
    let request = fencelock_core::AcquireRequest::new(name("k"), token, ttl(30_000));
    store.acquire(&request, within(store, millis)).await
}

#[tokio::test]
async fn killed_connection_is_replaced_without_an_error() {
    let server = RedisServer::start();
    for dialect in DIALECTS {
        server.cli(&["FLUSHALL"]);
        let store = store_at(&server.url(), dialect);
        let holder = token();
        let _ = take(&store, "k", holder).await;
        for _ in 0..5 {
            server.cli(&["CLIENT", "KILL", "TYPE", "normal", "SKIPME", "yes"]);
            let renewed = renew(&store, "k", holder).await.expect("a reply");
            assert!(matches!(renewed, Renewed::Extended { .. }), "{renewed:?}");
        }
        server.cli(&["CLIENT", "KILL", "TYPE", "normal", "SKIPME", "yes"]);
        // Let the client see the end of the stream. A resent plain release would have an unknown
        // outcome.
        rt::sleep(Duration::from_millis(20)).await;
        assert_eq!(release(&store, "k", holder).await.expect("a reply"), Released::Held);
    }
}

#[tokio::test]
async fn idle_timeout_causes_no_error() {
    let server = RedisServer::builder().config("timeout", "1").start();
    let proxy = Proxy::start(&server);
    let stores = DIALECTS.map(|dialect| store_at(&proxy.url(), dialect));
    let holder = token();
    for store in &stores {
        let _ = take(store, "k", holder).await;
    }
    eventually(Duration::from_secs(10), "the server closes idle connections", || {
        proxy.live_connections() == 0
    });
    rt::sleep(Duration::from_millis(20)).await;
    for store in &stores {
        let answer = acquire(store, "k", token()).await.expect("no error").answer;
        assert!(matches!(answer, Acquired::Busy(_)), "{answer:?}");
        assert_eq!(release(store, "k", holder).await.expect("no error"), Released::Held);
    }
}

#[tokio::test]
async fn client_reconnects_within_half_a_second_of_a_restart() {
    let server = RedisServer::builder().persistence(Persistence::Aof).start();
    let store = store_at(&server.url(), Dialect::Native);
    let holder = token();
    let _ = take(&store, "k", holder).await;
    server.kill();
    let error = renew(&store, "k", holder).await.expect_err("it is down");
    assert_eq!(error.kind(), StoreErrorKind::Unavailable);
    assert!(error.to_string().contains(&server.addr()), "{error}");
    // Many retrying tasks must not lengthen the backoff.
    let stop = Arc::new(AtomicBool::new(false));
    let tasks: Vec<_> = (0..20)
        .map(|_| {
            let (store, stop) = (store.clone(), Arc::clone(&stop));
            tokio::spawn(async move {
                while !stop.load(Ordering::Acquire) {
                    if acquire(&store, "other", token()).await.is_ok() {
                        return Some(Instant::now());
                    }
                }
                None
            })
        })
        .collect();
    rt::sleep(Duration::from_millis(900)).await;
    let server = rt::blocking(move || {
        server.restart();
        server
    })
    .await
    .expect("the server restarts");
    let back = Instant::now();
    for task in tasks {
        let first = task.await.expect("no panic").expect("a success");
        assert!(first < back + Duration::from_millis(500), "{:?}", first - back);
    }
    stop.store(true, Ordering::Release);
    let renewed = renew(&store, "k", holder).await.expect("a reply");
    assert!(
        matches!(renewed, Renewed::Extended { .. }),
        "the append-only file kept the lease: {renewed:?}"
    );
    drop(server);
}

#[tokio::test]
async fn connection_attempts_back_off() {
    let server = RedisServer::start();
    let proxy = Proxy::start(&server);
    let store = store_at(&proxy.url(), Dialect::Native);
    server.kill();
    let end = Instant::now() + Duration::from_millis(1_500);
    while Instant::now() < end {
        let error = acquire(&store, "k", token()).await.expect_err("it is down");
        assert_eq!(
            (error.kind(), error.outcome()),
            (StoreErrorKind::Unavailable, Outcome::NotDone)
        );
    }
    assert!(proxy.connections() < 25, "{} attempts", proxy.connections());
}

#[tokio::test]
async fn request_is_resent_after_a_lost_reply() {
    let server = RedisServer::start();
    for dialect in DIALECTS {
        server.cli(&["FLUSHALL"]);
        let proxy = Proxy::start(&server);
        let store = store_at(&proxy.url(), dialect);
        let _ = store.connect(soon(&store)).await.expect("connected");
        proxy.target_commands(&["SET", "EVAL", "EVALSHA", "DELEX", "DELIFEQ"]);
        // The proxy closes the connection after the server has executed the request.
        proxy.cut_after_requests(1);
        let holder = token();
        let grant = granted(acquire(&store, "k", holder).await);
        assert_eq!(grant.novelty, Novelty::Repeated, "{dialect}");
        assert!(grant.remaining <= Duration::from_secs(30));
        // Only the native dialect can tell whether a resent release had succeeded.
        proxy.cut_after_requests(1);
        match release(&store, "k", holder).await {
            Ok(answer) => assert_eq!((answer, dialect), (Released::Held, Dialect::Native)),
            Err(error) => {
                assert_eq!(dialect, Dialect::Plain, "{error:?}");
                assert_eq!(error.outcome(), Outcome::Unknown);
            }
        }
        let _ = take(&store, "k", token()).await;
    }
}

#[tokio::test]
async fn duplicated_request_has_no_further_effect() {
    let server = RedisServer::start();
    for dialect in DIALECTS {
        server.cli(&["FLUSHALL"]);
        let proxy = Proxy::start(&server);
        let store = store_at(&proxy.url(), dialect);
        let _ = store.connect(soon(&store)).await.expect("connected");
        proxy.target_commands(&["SET", "EVAL", "EVALSHA", "DELEX", "DELIFEQ"]);
        proxy.duplicate_next_request();
        let holder = token();
        let grant = granted(acquire(&store, "k", holder).await);
        assert_eq!(grant.novelty, Novelty::Repeated);
        let again = granted(acquire(&store, "k", holder).await);
        assert_eq!(again.fence, grant.fence);
        assert!(again.remaining <= grant.remaining);
    }
}

#[tokio::test]
async fn unanswered_acquire_is_unknown_and_its_release_frees_the_name() {
    let server = RedisServer::start();
    for dialect in DIALECTS {
        server.cli(&["FLUSHALL"]);
        let proxy = Proxy::start(&server);
        let store = store_at(&proxy.url(), dialect);
        let _ = store.connect(soon(&store)).await.expect("connected");
        proxy.hold_requests();
        let holder = token();
        let error = try_within(&store, holder, 100).await.expect_err("no reply");
        assert_eq!(error.outcome(), Outcome::Unknown, "{error:?}");
        // The release follows the acquire on the same connection.
        let attempted = release(&store, "k", holder);
        let mut attempted = std::pin::pin!(attempted);
        assert!(rt::timeout(Duration::from_millis(30), &mut attempted).await.is_none());
        proxy.release_requests();
        assert_eq!(attempted.await.expect("a reply"), Released::Held, "{dialect}");
        assert_eq!(proxy.connections(), 1, "{dialect}");
        let _ = take(&store, "k", token()).await;
    }
}

#[tokio::test]
async fn silent_connection_is_replaced() {
    let server = RedisServer::start();
    let proxy = Proxy::start(&server);
    let store = store_at(&proxy.url(), Dialect::Native);
    let holder = token();
    let _ = take(&store, "k", holder).await;
    // From now on this connection delivers no replies, but a new one would.
    proxy.target_commands(&["EVAL", "EVALSHA"]);
    proxy.drop_next_replies(1);
    let error = try_within(&store, token(), 100).await.expect_err("no reply");
    assert_eq!(error.outcome(), Outcome::Unknown);
    rt::sleep(Duration::from_millis(300)).await;
    let renewed = renew(&store, "k", holder).await.expect("a new connection replies");
    assert!(matches!(renewed, Renewed::Extended { .. }), "{renewed:?}");
    assert_eq!(proxy.connections(), 2);
}

#[tokio::test]
async fn silent_host_fails_at_the_deadline() {
    let server = FakeServer::start_with_scripted_handshake(|_| Reply::Silence);
    let store = store_at(&server.url(), Dialect::Native);
    let start = Instant::now();
    let error = try_within(&store, token(), 200).await.expect_err("no reply");
    assert_eq!((error.kind(), error.outcome()), (StoreErrorKind::Unavailable, Outcome::NotDone));
    assert!(start.elapsed() < Duration::from_millis(1_500), "{:?}", start.elapsed());
}

#[tokio::test]
async fn dropped_idle_connection_is_replaced_before_the_request_is_sent() {
    let server = RedisServer::start();
    for dialect in DIALECTS {
        let (proxy, holder) = (Proxy::start(&server), token());
        let store = store_at(&format!("{}?health_check_interval=20ms", proxy.url()), dialect);
        let _ = take(&store, "k", holder).await;
        rt::sleep(Duration::from_millis(50)).await;
        proxy.target_commands(&["HELLO", "EVAL", "EVALSHA"]);
        proxy.drop_next_replies(1);
        assert_eq!(release(&store, "k", holder).await.expect("a reply"), Released::Held);
        assert!(proxy.connections() > 1);
    }
}

#[tokio::test]
async fn black_holed_subscription_is_reported_without_a_request() {
    let server = RedisServer::start();
    let proxy = Proxy::start(&server);
    let store = store_at(&proxy.url(), Dialect::Native);
    let sink = Arc::new(Subscriber::default());
    let _subscription = store.listen(sink.clone(), soon(&store)).await.expect("subscribed");
    proxy.blackhole();
    sink.until("the subscription breaks", |sink| sink.breaks() == 1).await;
}

#[tokio::test]
async fn slow_idle_connection_is_kept_if_new_ones_are_refused() {
    let server = RedisServer::start();
    let (proxy, holder) = (Proxy::start(&server), token());
    let store = store_at(&format!("{}?health_check_interval=20ms", proxy.url()), Dialect::Native);
    let _ = take(&store, "k", holder).await;
    rt::sleep(Duration::from_millis(50)).await;
    proxy.refuse();
    proxy.delay_replies(Duration::from_millis(400));
    assert_eq!(release(&store, "k", holder).await.expect("a reply"), Released::Held);
}
