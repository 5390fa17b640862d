//! Tests re-entrant holds in Redisson's format. Raw commands stand in for the Java client.

use std::time::Duration;

use fencelock_core::{
    AcquireRequest, Acquired, ExchangeRequest, ForceReleaseRequest, Mode, Owner, Released,
    RenewRequest, Token,
};
use fencelock_redis::{Dialect, RedisStore};
use fencelock_store::{Store as _, StoreResult};
use fencelock_testkit::RedisServer;
use redis::Value;

use super::{count_notifications, shorten_to};
use crate::support::{granted, name, release, soon, store_at, token, ttl};

const OWNER: &str = "job-7";
const HOUR_MS: u64 = 3_600_000;
const JAVA_LEASE: Duration = Duration::from_secs(60);

fn start() -> (RedisServer, RedisStore) {
    let server = RedisServer::builder().clock().start();
    let store = store_at(&server.url(), Dialect::Redisson);
    (server, store)
}

async fn enter(store: &RedisStore, token: Token) -> StoreResult<Acquired> {
    let mut request = AcquireRequest::new(name("n"), token, ttl(HOUR_MS));
    request.mode = Mode::Owned(Owner::new(OWNER).expect("a short owner"));
    store.acquire(&request, soon(store)).await
}

async fn hold(store: &RedisStore) -> Token {
    let token = token();
    let _ = granted(enter(store, token).await);
    token
}

async fn renew(store: &RedisStore, token: Token) -> Option<Duration> {
    let batch = [RenewRequest::new(name("n"), token, ttl(HOUR_MS))];
    store.renew(&batch, soon(store)).await.expect("a reply").answer[0].remaining()
}

/// Locks (`"1"`) or unlocks an inner hold (`"-1"`) as Redisson does: both reset the ttl.
fn java(server: &RedisServer, change: &str) {
    server.cli(&["HINCRBY", "n", OWNER, change]);
    server.cli(&["PEXPIRE", "n", &JAVA_LEASE.as_millis().to_string()]);
}

async fn assert_stale(server: &RedisServer, store: &RedisStore, stale: Token) {
    assert_eq!(renew(store, stale).await, None);
    assert_eq!(release(store, "n", stale).await.expect("a reply"), Released::Taken);
    assert_eq!(server.cli(&["HGET", "n", OWNER]), Value::BulkString(b"1".to_vec()));
}

#[tokio::test]
async fn renewed_and_adopted_holds_end_with_a_deleted_lock() {
    let (server, store) = start();
    let (renewed, detached, adopted) = (hold(&store).await, hold(&store).await, token());
    let most_of_the_ttl = Duration::from_millis(HOUR_MS * 2 / 3);
    server.clock().advance(most_of_the_ttl);
    assert!(renew(&store, renewed).await.is_some());
    let exchange = ExchangeRequest::new(name("n"), detached, adopted, ttl(HOUR_MS));
    let _ = store.exchange_token(&exchange, soon(&store)).await.expect("a reply");
    server.clock().advance(most_of_the_ttl);
    server.cli(&["DEL", "n"]);
    hold(&store).await;
    for stale in [renewed, detached, adopted] {
        assert_stale(&server, &store, stale).await;
    }
}

#[tokio::test]
async fn force_released_hold_cannot_release_a_java_successor() {
    let (server, store) = start();
    let stale = hold(&store).await;
    let force = ForceReleaseRequest::new(name("n"));
    let _ = store.force_release(&force, soon(&store)).await.expect("a reply");
    java(&server, "1");
    assert_stale(&server, &store, stale).await;
}

#[tokio::test]
async fn validity_is_limited_while_java_shares_the_owner() {
    let (server, store) = start();
    java(&server, "1");
    let (first, second) = (token(), token());
    for token in [first, first, second] {
        assert!(granted(enter(&store, token).await).remaining <= JAVA_LEASE);
        assert!(renew(&store, token).await.expect("held") <= JAVA_LEASE);
    }
    java(&server, "-1");
    assert_eq!(renew(&store, first).await, Some(Duration::from_millis(HOUR_MS)));
}

#[tokio::test]
async fn hold_does_not_outlive_a_lock_that_java_shortened() {
    let (server, store) = start();
    java(&server, "1");
    let stale = hold(&store).await;
    java(&server, "-1");
    server.clock().advance(JAVA_LEASE * 2);
    java(&server, "1");
    assert_stale(&server, &store, stale).await;
}

#[tokio::test]
async fn hold_written_without_an_index_is_valid() {
    let (server, store) = start();
    let (renewed, released) = (hold(&store).await, hold(&store).await);
    assert_eq!(server.cli(&["DEL", "{n}:fencelock_hold:index"]), Value::Int(1));
    assert_eq!(renew(&store, renewed).await, Some(Duration::from_millis(HOUR_MS)));
    for token in [released, renewed] {
        assert_eq!(release(&store, "n", token).await.expect("a reply"), Released::Held);
    }
    assert_eq!(server.cli(&["DBSIZE"]), Value::Int(0));
}

#[tokio::test]
async fn holds_of_an_earlier_lock_do_not_lift_the_limit() {
    for (java_first, expires) in [(true, true), (true, false), (false, true), (false, false)] {
        let (server, store) = start();
        if java_first {
            java(&server, "1");
        }
        let stale = hold(&store).await;
        if !java_first {
            java(&server, "1");
        }
        java(&server, "-1");
        if expires {
            server.clock().advance(JAVA_LEASE * 2);
        } else {
            server.cli(&["DEL", "n"]);
        }
        java(&server, "1");
        let retry = token();
        assert!(granted(enter(&store, retry).await).remaining <= JAVA_LEASE);
        renew(&store, stale).await;
        let exchange = ExchangeRequest::new(name("n"), stale, token(), ttl(HOUR_MS));
        let _ = store.exchange_token(&exchange, soon(&store)).await.expect("a reply");
        assert!(renew(&store, retry).await.expect("held") <= JAVA_LEASE);
        java(&server, "-1");
        assert_eq!(renew(&store, retry).await, Some(Duration::from_millis(HOUR_MS)));
    }
}

#[tokio::test]
async fn lock_expires_with_a_limited_hold() {
    let (server, store) = start();
    java(&server, "1");
    let limited = hold(&store).await;
    assert!(renew(&store, limited).await.is_some());
    let exchange = ExchangeRequest::new(name("n"), limited, token(), ttl(HOUR_MS));
    let _ = store.exchange_token(&exchange, soon(&store)).await.expect("a reply");
    // The other client releases without resetting the ttl.
    server.cli(&["HINCRBY", "n", OWNER, "-1"]);
    server.clock().advance(JAVA_LEASE * 2);
    assert_eq!(server.cli(&["EXISTS", "n"]), Value::Int(0));
}

#[tokio::test]
async fn shortened_and_expired_holds_of_ours_impose_no_limit() {
    let (server, store) = start();
    shorten_to(&store, hold(&store).await, 60_000).await;
    for _ in 0..2 {
        assert_eq!(granted(enter(&store, token()).await).remaining, Duration::from_millis(HOUR_MS));
        server.clock().advance(Duration::from_secs(120));
    }
}

#[tokio::test]
async fn several_shortened_holds_impose_no_limit_on_the_next() {
    let (_server, store) = start();
    let holds = [hold(&store).await, hold(&store).await];
    for token in holds {
        shorten_to(&store, token, 60_000).await;
    }

    let next = granted(enter(&store, token()).await);

    assert_eq!(next.remaining, Duration::from_millis(HOUR_MS));
}

#[tokio::test]
async fn shortened_holds_leave_the_lock_to_a_java_hold_of_the_same_owner() {
    let (server, store) = start();
    let holds = [hold(&store).await, hold(&store).await];
    java(&server, "1");
    // After a renewal, only the count shows that Java has a hold.
    assert!(renew(&store, holds[0]).await.is_some());

    for token in holds {
        shorten_to(&store, token, 1_000).await;
    }
    server.clock().advance(JAVA_LEASE / 2);

    assert_eq!(server.cli(&["EXISTS", "n"]), Value::Int(1));
}

#[tokio::test]
async fn hold_that_is_shortened_after_another_expired_imposes_no_limit() {
    let (server, store) = start();
    let outer = hold(&store).await;
    let expired = short_hold(&store).await;
    server.clock().advance(Duration::from_secs(120));
    assert_eq!(released(&store, expired).await, Released::Expired);

    shorten_to(&store, outer, 60_000).await;
    let next = granted(enter(&store, token()).await);

    assert_eq!(next.remaining, Duration::from_millis(HOUR_MS));
}

#[tokio::test]
async fn inner_release_notifies_nobody() {
    let (server, store) = start();
    let _outer = hold(&store).await;
    server.clock().advance(Duration::from_millis(HOUR_MS / 3));
    let inner = hold(&store).await;
    let monitor = server.monitor();

    assert_eq!(released(&store, inner).await, Released::Held);

    assert_eq!(count_notifications(&monitor), 0);
}

#[tokio::test]
async fn inner_release_sends_no_more_commands_beside_many_renewed_holds() {
    let beside_one = commands_of_an_inner_release(1).await;
    let beside_many = commands_of_an_inner_release(20).await;

    assert_eq!(beside_many, beside_one);
}

async fn commands_of_an_inner_release(other_holds: usize) -> usize {
    let (server, store) = start();
    let inner = hold(&store).await;

    // One batch gives these holds the same expiry as the lock, however slow the machine is.
    let mut batch = Vec::new();
    for _ in 0..other_holds {
        batch.push(RenewRequest::new(name("n"), hold(&store).await, ttl(HOUR_MS)));
    }
    let _ = store.renew(&batch, soon(&store)).await.expect("a reply");

    let monitor = server.monitor();
    assert_eq!(released(&store, inner).await, Released::Held);

    monitor.take().iter().filter(|seen| seen.is_from_script()).count()
}

#[tokio::test]
async fn waiters_are_notified_when_only_shortened_holds_remain() {
    for is_released in [false, true] {
        let (server, store) = start();
        let (outer, inner) = (hold(&store).await, hold(&store).await);
        shorten_to(&store, inner, 60_000).await;
        let monitor = server.monitor();

        if is_released {
            assert_eq!(released(&store, outer).await, Released::Held);
        } else {
            shorten_to(&store, outer, 60_000).await;
        }

        assert_eq!(count_notifications(&monitor), 1, "released: {is_released}");
    }
}

/// Enters with a one-minute lease, whereas other holds last an hour.
async fn short_hold(store: &RedisStore) -> Token {
    let mut request = AcquireRequest::new(name("n"), token(), ttl(60_000));
    request.mode = Mode::Owned(Owner::new(OWNER).expect("a short owner"));
    let _ = granted(store.acquire(&request, soon(store)).await);
    request.token
}

async fn released(store: &RedisStore, token: Token) -> Released {
    release(store, "n", token).await.expect("a reply")
}

#[tokio::test]
async fn hold_of_a_lock_that_became_a_string_is_released_as_taken() {
    let (server, store) = start();
    let stale = hold(&store).await;
    server.cli(&["SET", "n", "other", "KEEPTTL"]);

    assert_eq!(released(&store, stale).await, Released::Taken);
}

#[tokio::test]
async fn releasing_an_expired_hold_subtracts_it_once() {
    let (server, store) = start();
    let (outer, middle, inner) = (hold(&store).await, hold(&store).await, short_hold(&store).await);
    server.clock().advance(Duration::from_secs(120));
    for _ in 0..2 {
        assert_eq!(released(&store, inner).await, Released::Expired);
    }
    assert_eq!(released(&store, middle).await, Released::Held);
    assert_eq!(server.cli(&["HGET", "n", OWNER]), Value::BulkString(b"1".to_vec()));
    assert_eq!(released(&store, outer).await, Released::Held);
    assert_eq!(server.cli(&["DBSIZE"]), Value::Int(0));
}

#[tokio::test]
async fn last_live_hold_frees_a_lock_with_expired_holds() {
    let server = RedisServer::builder().clock().start();
    for dialect in [Dialect::Redisson, Dialect::RedissonSpin, Dialect::RedissonFenced] {
        let store = store_at(&server.url(), dialect);
        let (expired, outer) = (short_hold(&store).await, hold(&store).await);
        shorten_to(&store, hold(&store).await, 60_000).await;
        let adopt = ExchangeRequest::new(name("n"), short_hold(&store).await, token(), ttl(60_000));
        let _ = store.exchange_token(&adopt, soon(&store)).await.expect("a reply");
        server.clock().advance(Duration::from_secs(120));
        assert!(renew(&store, outer).await.is_some());
        assert_eq!(released(&store, outer).await, Released::Held);
        assert_eq!(server.cli(&["KEYS", "[{n]*"]), Value::Array(vec![]), "{dialect}");
        assert_eq!(released(&store, expired).await, Released::Expired);
    }
}

#[tokio::test]
async fn token_that_enters_again_after_expiry_is_counted_once() {
    let (server, store) = start();
    let (outer, inner) = (hold(&store).await, short_hold(&store).await);
    server.clock().advance(Duration::from_secs(120));
    let _ = granted(enter(&store, inner).await);
    for token in [inner, outer] {
        assert_eq!(released(&store, token).await, Released::Held);
    }
    assert_eq!(server.cli(&["DBSIZE"]), Value::Int(0));
}

#[tokio::test]
async fn expired_hold_is_not_subtracted_from_another_clients_count() {
    for is_replaced in [false, true] {
        let (server, store) = start();
        let (outer, inner) = (hold(&store).await, short_hold(&store).await);
        server.clock().advance(Duration::from_secs(120));
        if is_replaced {
            server.cli(&["HSET", "n", OWNER, "1"]);
        }
        java(&server, "1");
        assert_ne!(released(&store, inner).await, Released::Held);
        assert_eq!(released(&store, outer).await, Released::Held);
        assert_eq!(server.cli(&["EXISTS", "n"]), Value::Int(1));
    }
}

/// Adds the key and the index field that 0.1.16 stores beside a detached hold.
fn add_markers(server: &RedisServer, hold: Token, ttl_ms: u64) {
    let marker = format!("{{n}}:fencelock_hold:{}:end", hold.reveal());

    server.cli(&["SET", &marker, "", "PX", &ttl_ms.to_string()]);
    server.cli(&["HSET", "{n}:fencelock_hold:index", &marker, "unattended"]);
}

#[tokio::test]
async fn hold_with_stored_markers_is_renewed_and_released() {
    let (server, store) = start();
    let (outer, marked) = (hold(&store).await, hold(&store).await);
    add_markers(&server, marked, HOUR_MS);

    assert_eq!(renew(&store, marked).await, Some(Duration::from_millis(HOUR_MS)));
    assert_eq!(released(&store, outer).await, Released::Held);
    assert_eq!(server.cli(&["HGET", "n", OWNER]), Value::BulkString(b"1".to_vec()));

    assert_eq!(released(&store, marked).await, Released::Held);
    assert_eq!(server.cli(&["DBSIZE"]), Value::Int(0));
}

#[tokio::test]
async fn expired_hold_with_stored_markers_does_not_keep_the_lock() {
    let (server, store) = start();
    let (outer, marked) = (hold(&store).await, short_hold(&store).await);
    add_markers(&server, marked, 60_000);
    server.clock().advance(Duration::from_secs(120));

    assert_eq!(released(&store, outer).await, Released::Held);

    assert_eq!(server.cli(&["KEYS", "*"]), Value::Array(vec![]));
}
