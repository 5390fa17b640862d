//! Tests Redisson's read-write lock.

use std::time::Duration;

use fencelock_core::{
    AcquireRequest, Acquired, DowngradeRequest, ExchangeRequest, Inspection, Mode, Novelty,
    Released, RenewRequest, Renewed, Token,
};
use fencelock_redis::{Dialect, RedisStore};
use fencelock_store::Store as _;
use fencelock_testkit::RedisServer;

use super::{THREAD, count_notifications, is_granted, shorten_to};
use crate::support::{
    acquire, acquire_shared, granted, inspect, name, query, release, soon, store_at, take, token,
    ttl,
};

fn rw(server: &RedisServer) -> RedisStore {
    store_at(&server.url(), Dialect::RedissonRw)
}

/// Acquires a read lock as Redisson's script does.
fn peer_acquire_shared(server: &RedisServer, ms: u32) {
    server.cli(&["HSET", "n", "mode", "read", THREAD, "1"]);
    let lease = format!("{{n}}:{THREAD}:rwlock_timeout:1");
    server.cli(&["SET", &lease, "1", "PX", &ms.to_string()]);
    server.cli(&["PEXPIRE", "n", &ms.to_string()]);
}

#[tokio::test]
async fn hash_expires_with_the_longest_remaining_reader() {
    let server = RedisServer::start();
    let store = rw(&server);
    peer_acquire_shared(&server, 5_000);
    let (first, second) = (token(), token());
    for reader in [first, second] {
        assert!(is_granted(&acquire_shared(&store, "n", reader).await, Novelty::Fresh));
        assert!(is_granted(&acquire_shared(&store, "n", reader).await, Novelty::Repeated));
    }
    assert_eq!(query::<i64>(&server, &["HLEN", "n"]), 4);
    let leases: Vec<String> = query(&server, &["KEYS", "{n}:*:rwlock_timeout:1"]);
    assert_eq!(leases.len(), 3);
    assert!(query::<i64>(&server, &["PTTL", "n"]) > 5_000);
    let Inspection::Held(holder) = inspect(&store, "n").await else { panic!("not held") };
    assert_eq!(holder.sharing.map(|sharing| sharing.holders), Some(3));
    let busy = acquire(&store, "n", token()).await.expect("a reply").answer;
    assert!(matches!(busy, Acquired::Busy(_)), "{busy:?}");
    for reader in [first, second] {
        assert_eq!(release(&store, "n", reader).await.expect("a reply"), Released::Held);
    }
    // The peer's read lock remains, with its own expiry.
    let left: i64 = query(&server, &["PTTL", "n"]);
    assert!((1..=5_000).contains(&left), "{left}");
    assert_eq!(query::<i64>(&server, &["HGET", "n", THREAD]), 1);
    assert_ne!(release(&store, "n", first).await.expect("a reply"), Released::Held);
}

#[tokio::test]
async fn writer_release_wakes_all_and_last_reader_release_wakes_one() {
    let server = RedisServer::start();
    let store = rw(&server);
    let published = |monitor: &fencelock_testkit::Monitor| {
        let seen = monitor.take();
        let published: Vec<_> = seen.into_iter().filter(|seen| seen.name() == "PUBLISH").collect();
        published.iter().map(|seen| seen.args[1..].concat()).collect::<Vec<_>>()
    };
    let (writer, reader) = (token(), token());
    let _ = take(&store, "n", writer).await;
    assert!(matches!(acquire_shared(&store, "n", reader).await, Acquired::Busy(_)));
    let monitor = server.monitor();
    assert_eq!(release(&store, "n", writer).await.expect("a reply"), Released::Held);
    assert_eq!(published(&monitor), [b"redisson_rwlock:{n}1".to_vec()]);
    assert!(is_granted(&acquire_shared(&store, "n", reader).await, Novelty::Fresh));
    assert_eq!(release(&store, "n", reader).await.expect("a reply"), Released::Held);
    assert_eq!(published(&monitor), [b"redisson_rwlock:{n}0".to_vec()]);
    assert_eq!(query::<Vec<String>>(&server, &["KEYS", "*"]), [""; 0]);
}

#[tokio::test]
async fn downgrade_admits_other_readers() {
    let server = RedisServer::start();
    let store = rw(&server);
    let holder = token();
    let _ = take(&store, "n", holder).await;
    let down = DowngradeRequest::new(name("n"), holder);
    for _ in 0..2 {
        let answer = store.downgrade(&down, soon(&store)).await.expect("a reply").answer;
        let fencelock_core::Downgraded::Shared { remaining } = answer else { panic!("{answer:?}") };
        assert!(remaining <= Duration::from_secs(30) && remaining > Duration::from_secs(10));
    }
    assert!(is_granted(&acquire_shared(&store, "n", token()).await, Novelty::Fresh));
    let busy = acquire(&store, "n", token()).await.expect("a reply").answer;
    assert!(matches!(busy, Acquired::Busy(_)), "{busy:?}");
    let batch = [RenewRequest::new(name("n"), holder, ttl(60_000))];
    let renewed = store.renew(&batch, soon(&store)).await.expect("a reply").answer;
    assert!(matches!(renewed[..], [Renewed::Extended { .. }]), "{renewed:?}");
    assert_eq!(release(&store, "n", holder).await.expect("a reply"), Released::Held);
}

/// A dead reader blocks writers only for its own lease, not for those of other readers.
#[tokio::test]
async fn expired_reader_does_not_block_a_writer() {
    let server = RedisServer::builder().clock().start();
    let store = rw(&server);
    let (dead, alive) = (token(), token());
    let mut request = AcquireRequest::new(name("n"), dead, ttl(1_000));
    request.mode = Mode::Shared;
    let _ = granted(store.acquire(&request, soon(&store)).await);
    assert!(is_granted(&acquire_shared(&store, "n", alive).await, Novelty::Fresh));
    server.clock().advance(Duration::from_secs(2));
    let batch = [RenewRequest::new(name("n"), dead, ttl(60_000))];
    let renewed = store.renew(&batch, soon(&store)).await.expect("a reply").answer;
    assert!(matches!(renewed[..], [Renewed::NotHeld(_)]), "{renewed:?}");
    assert_eq!(release(&store, "n", alive).await.expect("a reply"), Released::Held);
    let _ = take(&store, "n", token()).await;
}

#[tokio::test]
async fn readers_release_notifies_waiters_only_if_the_lock_ends_much_sooner() {
    for (is_shortened, notifications) in [(false, 0), (true, 1)] {
        let server = RedisServer::start();
        let store = rw(&server);
        let (staying, leaving) = (token(), token());
        for reader in [staying, leaving] {
            assert!(is_granted(&acquire_shared(&store, "n", reader).await, Novelty::Fresh));
        }
        if is_shortened {
            shorten_to(&store, staying, 10_000).await;
        }
        let monitor = server.monitor();

        assert_eq!(release(&store, "n", leaving).await.expect("a reply"), Released::Held);

        assert_eq!(count_notifications(&monitor), notifications, "shortened: {is_shortened}");
    }
}

#[tokio::test]
async fn shortening_a_reader_removes_only_our_expired_readers() {
    let server = RedisServer::builder().clock().start();
    let store = rw(&server);
    let (expired, staying, leaving) = (token(), token(), token());
    for reader in [expired, staying, leaving] {
        assert!(is_granted(&acquire_shared(&store, "n", reader).await, Novelty::Fresh));
    }
    shorten_to(&store, expired, 1_000).await;
    // An old version of Redisson has no key for its reader's lease.
    server.cli(&["HSET", "n", THREAD, "1"]);
    server.clock().advance(Duration::from_secs(2));

    shorten_to(&store, leaving, 10_000).await;

    // These are the mode, the Java reader and our two live ones.
    assert_eq!(query::<i64>(&server, &["HLEN", "n"]), 4);
    assert_eq!(query::<i64>(&server, &["HEXISTS", "n", THREAD]), 1);
    assert_eq!(release(&store, "n", staying).await.expect("a reply"), Released::Held);
    assert_eq!(release(&store, "n", leaving).await.expect("a reply"), Released::Held);
}

/// Returns a token that is also a version 4 UUID, as the ID of a Java client is.
fn token_like_javas() -> Token {
    Token::from_hex(b"5121d2746e5f470e89bed2164d76cdd2").expect("a token")
}

/// Lets a reader with this token expire while another keeps the lock. Returns the other.
async fn outlive_reader(server: &RedisServer, store: &RedisStore, crashed: Token) -> Token {
    let mut request = AcquireRequest::new(name("n"), crashed, ttl(1_000));
    request.mode = Mode::Shared;
    let staying = token();
    assert!(is_granted(&acquire_shared(store, "n", staying).await, Novelty::Fresh));
    let reply = store.acquire(&request, soon(store)).await.expect("a reply");
    assert!(is_granted(&reply.answer, Novelty::Fresh));

    server.clock().advance(Duration::from_secs(2));
    staying
}

#[tokio::test]
async fn crashed_reader_does_not_outlast_a_shortened_one() {
    let server = RedisServer::builder().clock().start();
    let store = rw(&server);
    let staying = outlive_reader(&server, &store, token_like_javas()).await;

    shorten_to(&store, staying, 1_000).await;
    server.clock().advance(Duration::from_secs(2));

    let _ = take(&store, "n", token()).await;
}

/// This ACL denies the lease keys of old Java readers, so a release cannot rule one out.
#[tokio::test]
async fn crashed_reader_is_not_taken_for_an_old_java_reader() {
    let server = RedisServer::builder().clock();
    let server = server.acl_user("exact", "on >p ~n ~{n}:* &* +@all").start();
    let store = store_at(&server.url_as("exact", "p"), Dialect::RedissonRw);
    let staying = outlive_reader(&server, &store, token_like_javas()).await;

    assert_eq!(release(&store, "n", staying).await.expect("a reply"), Released::Held);

    let _ = take(&store, "n", token()).await;
}

#[tokio::test]
async fn crashed_reader_that_had_downgraded_does_not_outlast_a_shortened_one() {
    let server = RedisServer::builder().clock().start();
    let store = rw(&server);
    let (crashed, staying) = (token_like_javas(), token());
    let _ = take(&store, "n", crashed).await;
    let request = DowngradeRequest::new(name("n"), crashed);
    let _ = store.downgrade(&request, soon(&store)).await.expect("a reply");
    shorten_to(&store, crashed, 10_000).await;
    assert!(is_granted(&acquire_shared(&store, "n", staying).await, Novelty::Fresh));

    shorten_to(&store, staying, 1_000).await;
    server.clock().advance(Duration::from_secs(11));

    let _ = take(&store, "n", token()).await;
}

#[tokio::test]
async fn reader_with_an_exchanged_token_can_be_shortened() {
    let server = RedisServer::builder().clock().start();
    let store = rw(&server);
    let (from, to) = (token(), token_like_javas());
    assert!(is_granted(&acquire_shared(&store, "n", from).await, Novelty::Fresh));
    let request = ExchangeRequest::new(name("n"), from, to, ttl(60_000));
    let _ = store.exchange_token(&request, soon(&store)).await.expect("a reply");

    shorten_to(&store, to, 1_000).await;
    server.clock().advance(Duration::from_secs(2));

    let _ = take(&store, "n", token()).await;
}

#[tokio::test]
async fn expired_reader_with_a_plain_count_is_ours_if_its_id_is_no_version_4_uuid() {
    let server = RedisServer::builder().clock().start();
    let store = rw(&server);
    let staying = token();
    assert!(is_granted(&acquire_shared(&store, "n", staying).await, Novelty::Fresh));
    server.cli(&["HSET", "n", "5121d274-6e5f-070e-89be-d2164d76cdd2:0", "1"]);

    shorten_to(&store, staying, 1_000).await;
    server.clock().advance(Duration::from_secs(2));

    let _ = take(&store, "n", token()).await;
}

/// Java's asynchronous API takes any number as the thread's ID.
#[tokio::test]
async fn shortening_a_reader_keeps_a_java_reader_with_thread_zero_whose_first_hold_expired() {
    check_shortening_beside_a_second_hold("852f3e2f-104b-4219-9d90-e04a2b71bdeb:0").await;
}

#[tokio::test]
async fn shortening_a_reader_keeps_one_whose_id_is_no_uuid() {
    check_shortening_beside_a_second_hold("worker-7:0").await;
}

async fn check_shortening_beside_a_second_hold(field: &str) {
    let server = RedisServer::builder().clock().start();
    let store = rw(&server);
    let ours = token();
    assert!(is_granted(&acquire_shared(&store, "n", ours).await, Novelty::Fresh));

    server.cli(&["HSET", "n", field, "2"]);
    server.cli(&["SET", &format!("{{n}}:{field}:rwlock_timeout:2"), "1", "PX", "20000"]);

    shorten_to(&store, ours, 1_000).await;
    server.clock().advance(Duration::from_secs(2));

    let writer = acquire(&store, "n", token()).await.expect("a reply").answer;
    assert!(matches!(writer, Acquired::Busy(_)), "{writer:?}");
}
