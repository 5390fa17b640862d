//! Tests broken, unresponsive and idle connections, reconnection and lost replies.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};

use crate::support::{
    DIALECTS, acquire, error_chain, granted, inspect, name, release, renew, soon, store_at, take,
    token, ttl, within,
};
use fencelock_core::{Acquired, Novelty, Released, Renewed};
use fencelock_redis::{Dialect, RedisStore};
use fencelock_store::{Clock, Outcome, Store, StoreErrorKind, rt};
use fencelock_testkit::{FakeServer, Persistence, Proxy, RedisServer, Reply, eventually};

/// Tries to acquire `k` with a short deadline.
async fn try_within(
    store: &RedisStore,
    token: fencelock_core::Token,
    millis: u64,
) -> fencelock_store::StoreResult<Acquired> {
    let request = fencelock_core::AcquireRequest::new(name("k"), token, ttl(30_000));
    store.acquire(&request, within(store, millis)).await
}

#[test]
fn clock_counts_suspended_time() {
    let server = RedisServer::start();
    for dialect in DIALECTS {
        assert!(matches!(store_at(&server.url(), dialect).clock(), Clock::Boottime));
    }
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
    let proxy = Proxy::before(&server);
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
    let proxy = Proxy::before(&server);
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
        let proxy = Proxy::before(&server);
        let store = store_at(&proxy.url(), dialect);
        let _ = store.connect(soon(&store)).await.expect("connected");
        proxy.aim(&["SET", "EVAL", "EVALSHA", "DELEX", "DELIFEQ"]);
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
        let proxy = Proxy::before(&server);
        let store = store_at(&proxy.url(), dialect);
        let _ = store.connect(soon(&store)).await.expect("connected");
        proxy.aim(&["SET", "EVAL", "EVALSHA", "DELEX", "DELIFEQ"]);
        proxy.double_next_request();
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
        let proxy = Proxy::before(&server);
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
    let proxy = Proxy::before(&server);
    let store = store_at(&proxy.url(), Dialect::Native);
    let holder = token();
    let _ = take(&store, "k", holder).await;
    // From now on this connection delivers no replies, but a new one would.
    proxy.aim(&["EVAL", "EVALSHA"]);
    proxy.swallow_next_replies(1);
    let error = try_within(&store, token(), 100).await.expect_err("no reply");
    assert_eq!(error.outcome(), Outcome::Unknown);
    rt::sleep(Duration::from_millis(300)).await;
    let renewed = renew(&store, "k", holder).await.expect("a new connection replies");
    assert!(matches!(renewed, Renewed::Extended { .. }), "{renewed:?}");
    assert_eq!(proxy.connections(), 2);
}

#[tokio::test]
async fn silent_host_fails_at_the_deadline() {
    let server = FakeServer::start_unassisted(|_| Reply::Silence);
    let store = store_at(&server.url(), Dialect::Native);
    let start = Instant::now();
    let error = try_within(&store, token(), 200).await.expect_err("no reply");
    assert_eq!((error.kind(), error.outcome()), (StoreErrorKind::Unavailable, Outcome::NotDone));
    assert!(start.elapsed() < Duration::from_millis(1_500), "{:?}", start.elapsed());
}

#[tokio::test]
async fn changed_password_is_denied_after_reconnecting() {
    let secret = "correct-horse-battery";
    let server =
        RedisServer::builder().acl_user("app", &format!("on >{secret} ~* &* +@all")).start();
    let store = store_at(&server.url_as("app", secret), Dialect::Native);
    let holder = token();
    let _ = take(&store, "k", holder).await;
    server.cli(&["ACL", "SETUSER", "app", "resetpass", ">other"]);
    server.cli(&["CLIENT", "KILL", "USER", "app"]);
    rt::sleep(Duration::from_millis(20)).await;
    let error = renew(&store, "k", holder).await.expect_err("the password is wrong");
    assert_eq!((error.kind(), error.outcome()), (StoreErrorKind::Denied, Outcome::NotDone));
    assert!(error.to_string().contains("rejected the username or password"), "{error}");
    assert!(!error_chain(&error).contains(secret), "{}", error_chain(&error));
    server.cli(&["ACL", "SETUSER", "app", &format!(">{secret}")]);
    eventually_renewed(&store, holder).await;
}

async fn eventually_renewed(store: &RedisStore, holder: fencelock_core::Token) {
    let end = Instant::now() + Duration::from_secs(10);
    while renew(store, "k", holder).await.is_err() {
        assert!(Instant::now() < end, "renewals did not recover");
    }
}

#[tokio::test]
async fn password_appears_in_no_error() {
    let secret = "hunter2-hunter2";
    let server = RedisServer::builder().password("another").start();
    // This stand-in quotes the arguments, as a server does for an unknown command.
    let quoting = FakeServer::start_unassisted(|args| {
        let args: Vec<_> = args[1..].iter().map(|arg| String::from_utf8_lossy(arg)).collect();
        Reply::error(format!(
            "ERR unknown command 'HELLO', with args beginning with: '{}'",
            args.join("' '")
        ))
    });
    let urls = [
        format!("redis://app:{secret}@{}/0", server.addr()),
        format!("redis://:{secret}@{}/0", server.addr()),
        format!("redis://:{secret}@{}/0", quoting.addr()),
        format!("redis://:{secret}@127.0.0.1:1/0"),
        format!("redis+unix:///nowhere/redis.sock?pass={secret}"),
    ];
    for url in urls {
        let store = store_at(&url, Dialect::Native);
        let error = acquire(&store, "k", token()).await.expect_err("connecting fails");
        assert_eq!(error.outcome(), Outcome::NotDone, "{error:?}");
        let shown = format!(
            "{} {store} {store:?} {:?}",
            error_chain(&error),
            url.parse::<fencelock_redis::RedisUrl>()
        );
        assert!(!shown.contains(secret), "{shown}");
    }
    let url = server.url().parse::<fencelock_redis::RedisUrl>().expect("a URL");
    let builder = RedisStore::builder(url).password(secret);
    assert!(!format!("{builder:?}").contains(secret));
}

#[tokio::test]
async fn user_password_database_and_unix_socket_are_used() {
    let server = RedisServer::builder()
        .password("s3cret")
        .acl_user("app", "on >p@/:%+ss ~* &* +@all")
        .start();
    let socket = server.unix_socket().display().to_string();
    let urls = [
        (format!("redis://:s3cret@{}/3", server.addr()), "3"),
        (format!("redis://app:p%40%2F%3A%25+ss@{}?db=2", server.addr()), "2"),
        (format!("redis+unix://{socket}?pass=s3cret&db=4"), "4"),
        (format!("unix://{socket}?user=app&pass=p@/:%25+ss&db=5"), "5"),
    ];
    for (url, database) in urls {
        let store = store_at(&url, Dialect::Native);
        let _ = take(&store, &format!("in-{database}"), token()).await;
        let info = format!("{:?}", server.cli(&["INFO", "keyspace"]));
        assert!(info.contains(&format!("db{database}:keys=1")), "{url}: {info}");
    }
    let url = server.addr();
    let url = format!("redis://app@{url}/6").parse().expect("a URL");
    let store = RedisStore::builder(url).password("p@/:%+ss").build().expect("a store");
    let _ = take(&store, "k", token()).await;
    let wrong = store_at(&format!("redis://:s3cret@{}/99", server.addr()), Dialect::Native);
    let error = acquire(&wrong, "k", token()).await.expect_err("there are 16 databases");
    assert_eq!((error.kind(), error.outcome()), (StoreErrorKind::Config, Outcome::NotDone));
}

#[test]
fn store_works_on_successive_and_concurrent_runtimes() {
    let server = RedisServer::start();
    let store = store_at(&server.url(), Dialect::Native);
    for _ in 0..3 {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        runtime.expect("a runtime").block_on(async {
            let holder = token();
            let _ = take(&store, "k", holder).await;
            assert_eq!(release(&store, "k", holder).await.expect("a reply"), Released::Held);
        });
    }
    let threads: Vec<_> = (0..4)
        .map(|thread| {
            let store = store.clone();
            std::thread::spawn(move || {
                let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
                runtime.expect("a runtime").block_on(async {
                    for _ in 0..50 {
                        let (at, holder) = (format!("k{thread}"), token());
                        let _ = take(&store, &at, holder).await;
                        assert_eq!(
                            release(&store, &at, holder).await.expect("a reply"),
                            Released::Held
                        );
                    }
                });
            })
        })
        .collect();
    for thread in threads {
        thread.join().expect("no panic");
    }
}

#[test]
fn call_outside_a_runtime_is_a_config_error() {
    let store = store_at("redis://127.0.0.1:1/", Dialect::Native);
    let request = fencelock_core::AcquireRequest::new(name("k"), token(), ttl(30_000));
    let mut future = store.acquire(&request, soon(&store));
    let mut context = std::task::Context::from_waker(std::task::Waker::noop());
    match future.as_mut().poll(&mut context) {
        std::task::Poll::Ready(Err(error)) => assert_eq!(error.kind(), StoreErrorKind::Config),
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn concurrent_tasks_share_one_connection() {
    let server = RedisServer::start();
    let proxy = Proxy::before(&server);
    let store = store_at(&proxy.url(), Dialect::Native);
    let tasks: Vec<_> = (0..50)
        .map(|task| {
            let store = store.clone();
            tokio::spawn(async move { take(&store, &format!("k{task}"), token()).await })
        })
        .collect();
    for task in tasks {
        let _ = task.await.expect("no panic");
    }
    assert_eq!(proxy.connections(), 1);
    assert!(matches!(inspect(&store, "k7").await, fencelock_core::Inspection::Held(_)));
}
