//! Tests `redisson-rw` together with readers of old Redisson versions. Raw commands stand in for
//! Java.

use std::time::Duration;

use fencelock_core::{AcquireRequest, Acquired, Mode, Released, Token};
use fencelock_redis::{Dialect, RedisStore};
use fencelock_store::Store as _;
use fencelock_testkit::RedisServer;

use super::shorten_to;
use crate::support::{acquire, name, release, soon, store_at, token, ttl};

const THREAD: &str = "5121d274-6e5f-470e-89be-d2164d76cdd2:1";
/// Java's asynchronous API takes any number as the thread's ID, including the one in our own fields.
const THREAD_ZERO: &str = "5121d274-6e5f-470e-89be-d2164d76cdd2:0";
const HOUR_MS: u64 = 3_600_000;

/// Where a Java reader keeps its lease.
#[derive(Clone, Copy, Debug)]
enum Lease {
    Current,
    /// Redisson 3.3.2 to 3.5.4.
    WithoutBraces,
    /// Earlier versions, and those before 3.8.1 once the watchdog has renewed the lock.
    HashOnly,
}

fn java_reads(server: &RedisServer, thread: &str, lease: Lease, ms: u64) {
    let ms = ms.to_string();
    server.cli(&["HSET", "n", "mode", "read", thread, "1"]);
    server.cli(&["PEXPIRE", "n", &ms]);
    let start = match lease {
        Lease::Current => "{n}",
        Lease::WithoutBraces => "n",
        Lease::HashOnly => return,
    };
    server.cli(&["SET", &format!("{start}:{thread}:rwlock_timeout:1"), "1", "PX", &ms]);
}

async fn read(store: &RedisStore) -> Option<Token> {
    let mut request = AcquireRequest::new(name("n"), token(), ttl(HOUR_MS));
    request.mode = Mode::Shared;
    let reply = store.acquire(&request, soon(store)).await.expect("a reply").answer;
    matches!(reply, Acquired::Granted(_)).then_some(request.token)
}

async fn admits_a_writer(store: &RedisStore) -> bool {
    matches!(acquire(store, "n", token()).await.expect("a reply").answer, Acquired::Granted(_))
}

#[tokio::test]
async fn reader_waits_for_an_old_reader_whose_release_would_remove_it() {
    let server = RedisServer::start();
    let store = store_at(&server.url(), Dialect::RedissonRw);
    let cases = [(Lease::Current, true), (Lease::WithoutBraces, false), (Lease::HashOnly, false)];

    for thread in [THREAD, THREAD_ZERO] {
        for (lease, joins) in cases {
            server.cli(&["FLUSHALL"]);
            java_reads(&server, thread, lease, HOUR_MS);

            assert_eq!(read(&store).await.is_some(), joins, "{thread} {lease:?}");
        }
    }
}

#[tokio::test]
async fn release_keeps_an_old_reader_until_its_lease_ends() {
    check_release_beside_an_old_reader(THREAD).await;
}

#[tokio::test]
async fn release_keeps_an_old_reader_with_thread_zero_until_its_lease_ends() {
    check_release_beside_an_old_reader(THREAD_ZERO).await;
}

async fn check_release_beside_an_old_reader(thread: &str) {
    let server = RedisServer::builder().clock();
    let server = server.acl_user("exact", "on >p ~n ~{n}:* &* +@all").start();
    for (url, lease, ms) in [
        (server.url(), Lease::WithoutBraces, HOUR_MS / 2),
        (server.url(), Lease::WithoutBraces, HOUR_MS * 2),
        (server.url(), Lease::HashOnly, HOUR_MS * 2),
        (server.url_as("exact", "p"), Lease::WithoutBraces, HOUR_MS / 2),
    ] {
        server.cli(&["FLUSHALL"]);
        let store = store_at(&url, Dialect::RedissonRw);
        let ours = read(&store).await.expect("a free lock");
        java_reads(&server, thread, lease, ms);
        assert_eq!(release(&store, "n", ours).await.expect("a reply"), Released::Held);
        server.clock().advance(Duration::from_millis(ms * 3 / 4));
        assert!(!admits_a_writer(&store).await, "{url} {lease:?} {ms}");
        server.clock().advance(Duration::from_millis(ms / 2));
        assert!(admits_a_writer(&store).await, "{url} {lease:?} {ms}");
    }
}

#[tokio::test]
async fn shortening_our_reader_keeps_a_java_reader_of_any_version() {
    let server = RedisServer::builder().clock().start();
    let store = store_at(&server.url(), Dialect::RedissonRw);

    for thread in [THREAD, THREAD_ZERO] {
        for lease in [Lease::Current, Lease::WithoutBraces, Lease::HashOnly] {
            server.cli(&["FLUSHALL"]);
            let ours = read(&store).await.expect("a free lock");
            java_reads(&server, thread, lease, HOUR_MS / 2);

            shorten_to(&store, ours, 1_000).await;
            server.clock().advance(Duration::from_millis(HOUR_MS / 4));

            assert!(!admits_a_writer(&store).await, "{thread} {lease:?}");
        }
    }
}

#[tokio::test]
async fn shortening_our_reader_keeps_a_java_reader_that_renews_only_the_hash() {
    let server = RedisServer::builder().clock().start();
    let store = store_at(&server.url(), Dialect::RedissonRw);

    for thread in [THREAD, THREAD_ZERO] {
        server.cli(&["FLUSHALL"]);
        let ours = read(&store).await.expect("a free lock");
        java_reads(&server, thread, Lease::Current, 60_000);
        server.cli(&["PEXPIRE", "n", &HOUR_MS.to_string()]);

        shorten_to(&store, ours, 1_000).await;
        server.clock().advance(Duration::from_secs(120));

        assert!(!admits_a_writer(&store).await, "{thread}");
    }
}

#[tokio::test]
async fn expired_java_reader_blocks_neither_readers_nor_the_next_writer() {
    let server = RedisServer::builder().clock().start();
    let store = store_at(&server.url(), Dialect::RedissonRw);
    java_reads(&server, THREAD, Lease::Current, 60_000);
    let first = read(&store).await.expect("a shared lock");
    server.clock().advance(Duration::from_secs(120));
    let second = read(&store).await.expect("a shared lock");
    for reader in [first, second] {
        assert_eq!(release(&store, "n", reader).await.expect("a reply"), Released::Held);
    }
    assert!(admits_a_writer(&store).await);
}
