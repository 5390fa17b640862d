//! Tests the stored formats of Redisson's locks, including holds with explicit owners.
//!
//! Raw commands stand in for the Java client. `testing/interop` tests the real one.

use std::time::Duration;

use fencelock_core::{AcquireRequest, Acquired, ForceReleaseRequest, Forced, Inspection, Mode, Novelty, Owner, ReleaseRequest, Released, RenewRequest, Renewed, Token};
use fencelock_redis::{Dialect, RedisStore};
use fencelock_store::{Store as _, StoreErrorKind};
use fencelock_testkit::RedisServer;
use redis::Value;

use crate::support::{Subscriber, acquire, acquire_shared, granted, inspect, name, query, release, soon, store_at, take, token, ttl};

const THREAD: &str = "852f3e2f-104b-4219-9d90-e04a2b71bdeb:7";

fn redisson(server: &RedisServer) -> RedisStore {
    store_at(&server.url(), Dialect::Redisson)
}

/// Acquires or re-enters a lock as Redisson's script does.
fn peer_acquire(server: &RedisServer, key: &str, ms: u32) {
    server.cli(&["HINCRBY", key, THREAD, "1"]);
    server.cli(&["PEXPIRE", key, &ms.to_string()]);
}

async fn acquire_owned(store: &RedisStore, owner: &str, token: Token) -> Acquired {
    let mut request = AcquireRequest::new(name("n"), token, ttl(30_000));
    request.mode = Mode::Owned(Owner::new(owner).expect("a short owner"));
    store.acquire(&request, soon(store)).await.expect("a reply").answer
}

fn is_granted(answer: &Acquired, novelty: Novelty) -> bool {
    matches!(answer, Acquired::Granted(grant) if grant.novelty == novelty)
}

#[tokio::test]
async fn lock_is_a_hash_with_a_ttl_and_its_release_is_published() {
    let server = RedisServer::start();
    let store = redisson(&server);
    let holder = Token::from_bytes(*b"\xff\xfe\xfd\x00lease of ours".first_chunk().expect("16"));
    let _ = take(&store, "n", holder).await;
    let fields: Vec<(String, i64)> = query(&server, &["HGETALL", "n"]);
    assert_eq!(fields, [("fffefd00-6c65-6173-6520-6f66206f7572:0".to_owned(), 1)]);
    let left: i64 = query(&server, &["PTTL", "n"]);
    assert!((1..=30_000).contains(&left), "{left}");
    let monitor = server.monitor();
    assert_eq!(release(&store, "n", holder).await.expect("a reply"), Released::Held);
    let seen = monitor.take();
    let published = seen.iter().find(|seen| seen.name() == "PUBLISH").expect("a notification");
    assert_eq!(published.args[1..], [b"redisson_lock__channel:{n}".to_vec(), b"0".to_vec()]);
    assert_eq!(query::<Vec<String>>(&server, &["KEYS", "*"]), [""; 0]);
}

#[tokio::test]
async fn peer_lock_is_busy_and_reports_its_owner_and_holds() {
    let server = RedisServer::start();
    let store = redisson(&server);
    peer_acquire(&server, "n", 20_000);
    peer_acquire(&server, "n", 20_000);
    let busy = acquire(&store, "n", token()).await.expect("a reply").answer;
    let Acquired::Busy(busy) = busy else { panic!("{busy:?}") };
    assert!(busy.holder.remaining.is_some_and(|left| left <= Duration::from_secs(20)));
    let Inspection::Held(holder) = inspect(&store, "n").await else { panic!("not held") };
    let sharing = holder.sharing.expect("the lock has an owner");
    assert_eq!((sharing.holders, sharing.owner), (2, Owner::new(THREAD).ok()));
    assert_eq!(release(&store, "n", token()).await.expect("a reply"), Released::Taken);
    assert_eq!(query::<i64>(&server, &["HGET", "n", THREAD]), 2, "the peer's holds are unchanged");
    // Without a TTL, the lock is held until it is released.
    server.cli(&["PERSIST", "n"]);
    let busy = acquire(&store, "n", token()).await.expect("a reply").answer;
    assert!(matches!(&busy, Acquired::Busy(busy) if busy.holder.remaining.is_none()), "{busy:?}");
    let force = ForceReleaseRequest::new(name("n"));
    let forced = store.force_release(&force, soon(&store)).await.expect("a reply").answer;
    assert!(matches!(forced, Forced::Removed(_)), "{forced:?}");
    let _ = take(&store, "n", token()).await;
}

/// Sends each request twice, and also releases a token that never had a hold.
#[tokio::test]
async fn each_hold_counts_once_and_the_last_frees_the_lock() {
    let server = RedisServer::start();
    let store = redisson(&server);
    let (first, second) = (token(), token());
    for hold in [first, second] {
        assert!(is_granted(&acquire_owned(&store, "me", hold).await, Novelty::Fresh));
        assert!(is_granted(&acquire_owned(&store, "me", hold).await, Novelty::Repeated));
    }
    assert_eq!(query::<i64>(&server, &["HGET", "n", "me"]), 2);
    assert!(matches!(acquire_owned(&store, "another", token()).await, Acquired::Busy(_)));
    assert!(matches!(
        acquire(&store, "n", token()).await.expect("a reply").answer,
        Acquired::Busy(_)
    ));
    let _ = release(&store, "n", token()).await.expect("a reply");
    assert_eq!(release(&store, "n", first).await.expect("a reply"), Released::Held);
    let again = release(&store, "n", first).await.expect("a reply");
    assert_ne!(again, Released::Held, "the hold was already released");
    assert_eq!(query::<i64>(&server, &["HGET", "n", "me"]), 1);
    let batch = [RenewRequest::new(name("n"), second, ttl(60_000))];
    let renewed = store.renew(&batch, soon(&store)).await.expect("a reply").answer;
    assert!(matches!(renewed[..], [Renewed::Extended { .. }]), "{renewed:?}");
    assert!(query::<i64>(&server, &["PTTL", "n"]) > 30_000);
    assert_eq!(release(&store, "n", second).await.expect("a reply"), Released::Held);
    assert_eq!(query::<Vec<String>>(&server, &["KEYS", "*"]), [""; 0], "nothing is left");
}

#[tokio::test]
async fn owner_can_reenter_a_java_threads_lock() {
    let server = RedisServer::start();
    let store = redisson(&server);
    peer_acquire(&server, "n", 20_000);
    let hold = token();
    assert!(is_granted(&acquire_owned(&store, THREAD, hold).await, Novelty::Fresh));
    assert_eq!(query::<i64>(&server, &["HGET", "n", THREAD]), 2);
    let end = query::<i64>(&server, &["PEXPIRETIME", "n"]);
    assert_eq!(release(&store, "n", hold).await.expect("a reply"), Released::Held);
    assert_eq!(query::<i64>(&server, &["HGET", "n", THREAD]), 1, "the peer's hold remains");
    assert!(
        query::<i64>(&server, &["PEXPIRETIME", "n"]) >= end,
        "a release does not shorten the lock"
    );
}

#[tokio::test]
async fn expired_hold_does_not_end_the_owners_other_holds() {
    let server = RedisServer::builder().clock().start();
    let store = redisson(&server);
    let (short, long) = (token(), token());
    assert!(is_granted(&acquire_owned(&store, "me", long).await, Novelty::Fresh));
    let mut request = AcquireRequest::new(name("n"), short, ttl(1_000));
    request.mode = Mode::Owned(Owner::new("me").expect("a short owner"));
    let _ = granted(store.acquire(&request, soon(&store)).await);
    server.clock().advance(Duration::from_secs(2));
    let batch = [short, long].map(|token| RenewRequest::new(name("n"), token, ttl(60_000)));
    let renewed = store.renew(&batch, soon(&store)).await.expect("a reply").answer;
    assert!(matches!(renewed[..], [Renewed::NotHeld(_), Renewed::Extended { .. }]), "{renewed:?}");
}

#[tokio::test]
async fn fencing_tokens_share_the_counter_and_stay_the_same_on_reentry() {
    let server = RedisServer::start();
    let store = store_at(&server.url(), Dialect::RedissonFenced);
    let fence = |answer: Acquired| match answer {
        Acquired::Granted(grant) => grant.fence.token().map(|fence| fence.as_u64()),
        other => panic!("{other:?}"),
    };
    let first = token();
    assert_eq!(take(&store, "n", first).await.fence.token().map(|f| f.as_u64()), Some(1));
    let _ = release(&store, "n", first).await;
    // Redisson increments the counter before it acquires.
    server.cli(&["INCR", "redisson_lock_token:{n}"]);
    let (hold, another) = (token(), token());
    assert_eq!(fence(acquire_owned(&store, "me", hold).await), Some(3));
    assert_eq!(fence(acquire_owned(&store, "me", another).await), Some(3), "the same on re-entry");
    for hold in [hold, another] {
        let _ = release(&store, "n", hold).await;
    }
    assert_eq!(fence(acquire_owned(&store, "me", token()).await), Some(4));
    server.cli(&["SET", "redisson_lock_token:{m}", "no number"]);
    let error = acquire(&store, "m", token()).await.expect_err("the counter is not a number");
    assert!(error.to_string().contains("fencing counter"), "{error}");
    assert_eq!(query::<i64>(&server, &["EXISTS", "m"]), 0);
}

#[tokio::test]
async fn other_lock_kinds_are_left_unchanged() {
    let server = RedisServer::start();
    let store = redisson(&server);
    for field in ["mode", "read", THREAD, "1"].chunks(2) {
        server.cli(&["HSET", "n", field[0], field[1]]);
    }
    server.cli(&["SET", "s", "a token"]);
    let dump = |key| -> Value { server.cli(&["DUMP", key]) };
    let before = [dump("n"), dump("s")];
    assert!(matches!(
        acquire(&store, "n", token()).await.expect("a reply").answer,
        Acquired::Busy(_)
    ));
    let foreign = acquire(&store, "s", token()).await.expect("a reply").answer;
    assert!(matches!(foreign, Acquired::Foreign(_)), "{foreign:?}");
    for key in ["n", "s"] {
        assert!(matches!(inspect(&store, key).await, Inspection::Foreign(_)), "{key}");
        let force = ForceReleaseRequest::new(name(key));
        let forced = store.force_release(&force, soon(&store)).await.expect("a reply").answer;
        assert!(matches!(forced, Forced::Foreign(_)), "{key}: {forced:?}");
        let release = ReleaseRequest::new(name(key), token());
        let released = store.release(&release, soon(&store)).await.expect("a reply").answer;
        assert_eq!(released, Released::Taken, "{key}");
    }
    assert_eq!([dump("n"), dump("s")], before);
}

#[tokio::test]
async fn reserved_owner_names_are_rejected() {
    let server = RedisServer::start();
    let store = redisson(&server);
    for owner in ["mode", "u:1:write", "852f3e2f-104b-4219-9d90-e04a2b71bdeb:0"] {
        let mut request = AcquireRequest::new(name("n"), token(), ttl(30_000));
        request.mode = Mode::Owned(Owner::new(owner).expect("a short owner"));
        let error = store.acquire(&request, soon(&store)).await.expect_err("a reserved owner");
        assert_eq!(error.kind(), StoreErrorKind::Unsupported, "{owner}: {error}");
    }
}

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
    let down = fencelock_core::DowngradeRequest::new(name("n"), holder);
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

fn permits(server: &RedisServer) -> RedisStore {
    store_at(&server.url(), Dialect::RedissonPermits)
}

async fn acquire_permits(store: &RedisStore, permits: u32, limit: u32, token: Token) -> Acquired {
    let mut request = AcquireRequest::new(name("n"), token, ttl(30_000));
    request.mode = Mode::Permits { permits, limit };
    store.acquire(&request, soon(store)).await.expect("a reply").answer
}

#[tokio::test]
async fn permits_are_acquired_and_released_once_per_token() {
    let server = RedisServer::start();
    let store = permits(&server);
    // This token overflows when it is incremented for each permit.
    let (three, one) = (Token::from_bytes([255; 16]), token());
    assert!(is_granted(&acquire_permits(&store, 3, 4, three).await, Novelty::Fresh));
    assert!(is_granted(&acquire_permits(&store, 3, 4, three).await, Novelty::Repeated));
    assert_eq!(query::<i64>(&server, &["GET", "n"]), 1);
    assert_eq!(query::<i64>(&server, &["ZCARD", "{n}:timeout"]), 3);
    let busy = acquire_permits(&store, 2, 4, one).await;
    let Acquired::Busy(busy) = busy else { panic!("{busy:?}") };
    let sharing = busy.holder.sharing.expect("a semaphore");
    assert_eq!((sharing.used, sharing.limit), (3, Some(4)));
    assert!(busy.holder.remaining.is_some());
    let other = acquire_permits(&store, 1, 5, one).await;
    let differs = fencelock_core::Refusal::LimitDiffers { limit: 4 };
    assert_eq!(other, Acquired::Refused(differs));
    assert!(is_granted(&acquire_permits(&store, 1, 4, one).await, Novelty::Fresh));
    let monitor = server.monitor();
    assert_eq!(release(&store, "n", three).await.expect("a reply"), Released::Held);
    let seen = monitor.take();
    let published = seen.iter().find(|seen| seen.name() == "PUBLISH").expect("a notification");
    assert_eq!(published.args[1..], [b"redisson_sc:{n}".to_vec(), b"3".to_vec()]);
    assert_eq!(release(&store, "n", three).await.expect("a reply"), Released::Expired);
    assert_eq!(query::<i64>(&server, &["GET", "n"]), 3);
    assert_eq!(release(&store, "n", one).await.expect("a reply"), Released::Held);
    assert_eq!(query::<i64>(&server, &["GET", "n"]), 4);
    assert_eq!(query::<i64>(&server, &["EXISTS", "{n}:timeout"]), 0);
}

/// One permit expires on the server's clock while another is renewed.
#[tokio::test]
async fn expired_permits_are_free_again() {
    let server = RedisServer::builder().clock().start();
    let store = permits(&server);
    let (dead, alive) = (token(), token());
    assert!(is_granted(&acquire_permits(&store, 1, 2, dead).await, Novelty::Fresh));
    assert!(is_granted(&acquire_permits(&store, 1, 2, alive).await, Novelty::Fresh));
    server.clock().advance(Duration::from_secs(20));
    let batch = [RenewRequest::new(name("n"), alive, ttl(60_000))];
    let renewed = store.renew(&batch, soon(&store)).await.expect("a reply").answer;
    assert!(matches!(renewed[..], [Renewed::Extended { .. }]), "{renewed:?}");
    server.clock().advance(Duration::from_secs(20));
    let batch = [dead, alive].map(|token| RenewRequest::new(name("n"), token, ttl(60_000)));
    let renewed = store.renew(&batch, soon(&store)).await.expect("a reply").answer;
    assert!(matches!(renewed[..], [Renewed::NotHeld(_), Renewed::Extended { .. }]), "{renewed:?}");
    let Inspection::Held(holder) = inspect(&store, "n").await else { panic!("not held") };
    assert_eq!(holder.sharing.map(|sharing| (sharing.used, sharing.limit)), Some((1, Some(2))));
    assert!(is_granted(&acquire_permits(&store, 1, 2, token()).await, Novelty::Fresh));
    assert!(matches!(acquire_permits(&store, 1, 2, token()).await, Acquired::Busy(_)));
    assert_eq!(release(&store, "n", dead).await.expect("a reply"), Released::Expired);
}

#[tokio::test]
async fn set_limit_and_force_release_update_the_count() {
    let server = RedisServer::start();
    let store = permits(&server);
    let holder = token();
    assert!(is_granted(&acquire_permits(&store, 2, 2, holder).await, Novelty::Fresh));
    let larger = fencelock_core::SetLimitRequest::new(name("n"), 3);
    let answer = store.set_limit(&larger, soon(&store)).await.expect("a reply").answer;
    assert_eq!(answer, fencelock_core::LimitSet::Set { before: Some(2), used: 2 });
    assert!(is_granted(&acquire_permits(&store, 1, 3, token()).await, Novelty::Fresh));
    let force = ForceReleaseRequest::new(name("n"));
    let forced = store.force_release(&force, soon(&store)).await.expect("a reply").answer;
    assert!(matches!(forced, Forced::Removed(_)), "{forced:?}");
    assert_eq!(query::<i64>(&server, &["GET", "n"]), 3);
    assert_eq!(release(&store, "n", holder).await.expect("a reply"), Released::Expired);
}

#[tokio::test]
async fn foreign_value_is_left_unchanged_and_exclusive_locks_are_rejected() {
    let server = RedisServer::start();
    let store = permits(&server);
    server.cli(&["SET", "n", "a token"]);
    assert!(matches!(acquire_permits(&store, 1, 2, token()).await, Acquired::Foreign(_)));
    assert!(matches!(inspect(&store, "n").await, Inspection::Foreign(_)));
    assert_eq!(release(&store, "n", token()).await.expect("a reply"), Released::Taken);
    assert_eq!(query::<String>(&server, &["GET", "n"]), "a token");
    let error =
        acquire(&store, "free", token()).await.expect_err("exclusive locks are unsupported");
    assert_eq!(error.kind(), StoreErrorKind::Unsupported);
    assert_eq!(query::<i64>(&server, &["EXISTS", "free"]), 0);
}

fn fair(server: &RedisServer) -> RedisStore {
    store_at(&server.url(), Dialect::RedissonFair)
}

/// No waiter is overtaken, and each is notified on its own channel.
#[tokio::test]
async fn waiters_are_served_in_order_and_can_withdraw() {
    let server = RedisServer::start();
    let store = fair(&server);
    let (subscriber, subscription) = Subscriber::listen(&store).await;
    let holder = token();
    let _ = take(&store, "n", holder).await;
    let mut waiters = Vec::new();
    for _ in 0..3 {
        let waiter = crate::support::queued_request("n", Some(subscription.listener));
        let answer = store.acquire(&waiter, soon(&store)).await.expect("a reply").answer;
        assert!(matches!(answer, Acquired::Queued(_)), "{answer:?}");
        waiters.push(waiter);
    }
    let queue = |server: &RedisServer| -> Vec<String> {
        query(server, &["LRANGE", "redisson_lock_queue:{n}", "0", "-1"])
    };
    assert_eq!(queue(&server).len(), 3);
    assert_eq!(query::<i64>(&server, &["ZCARD", "redisson_lock_timeout:{n}"]), 3);
    let _ = release(&store, "n", waiters[1].token).await.expect("a reply");
    assert_eq!(queue(&server).len(), 2);
    assert_eq!(release(&store, "n", holder).await.expect("a reply"), Released::Held);
    let turn = |at: usize| fencelock_core::Wakeup::Turn(waiters[at].token);
    subscriber.until("the first waiter is notified", |sink| sink.received() == [turn(0)]).await;
    // The lock is free, but reserved for the first waiter.
    for newcomer in
        [acquire(&store, "n", token()).await, store.acquire(&waiters[2], soon(&store)).await]
    {
        let answer = newcomer.expect("a reply").answer;
        assert!(matches!(answer, Acquired::Busy(_) | Acquired::Queued(_)), "{answer:?}");
    }
    let _ = granted(store.acquire(&waiters[0], soon(&store)).await);
    assert_eq!(release(&store, "n", waiters[0].token).await.expect("a reply"), Released::Held);
    subscriber
        .until("the last waiter is notified", |sink| sink.received() == [turn(0), turn(2)])
        .await;
    let _ = granted(store.acquire(&waiters[2], soon(&store)).await);
    assert_eq!(release(&store, "n", waiters[2].token).await.expect("a reply"), Released::Held);
    assert_eq!(query::<Vec<String>>(&server, &["KEYS", "*"]), [""; 0], "nothing is left");
}

#[tokio::test]
async fn dead_waiter_is_skipped_after_its_timeout() {
    let server = RedisServer::builder().clock().start();
    let store = fair(&server);
    let (_subscriber, subscription) = Subscriber::listen(&store).await;
    let holder = token();
    let _ = take(&store, "n", holder).await;
    let dead = crate::support::queued_request("n", Some(subscription.listener));
    let _ = store.acquire(&dead, soon(&store)).await.expect("a reply");
    assert_eq!(release(&store, "n", holder).await.expect("a reply"), Released::Held);
    let next = acquire(&store, "n", token()).await.expect("a reply").answer;
    let Acquired::Busy(busy) = next else { panic!("{next:?}") };
    let left = busy.holder.remaining.expect("the dead waiter's timeout");
    server.clock().advance(left);
    let _ = take(&store, "n", token()).await;
}

/// Redisson's `RSemaphore` only decrements the counter, which `DECRBY` imitates here.
#[tokio::test]
async fn anonymous_permits_share_the_counter_with_expiring_ones() {
    let server = RedisServer::builder().clock().start();
    let store = store_at(&server.url(), Dialect::RedissonSemaphore);
    let (dead, alive) = (token(), token());
    assert!(is_granted(&acquire_permits(&store, 1, 3, dead).await, Novelty::Fresh));
    server.cli(&["DECRBY", "n", "1"]);
    assert!(is_granted(&acquire_permits(&store, 1, 3, alive).await, Novelty::Fresh));
    assert!(is_granted(&acquire_permits(&store, 1, 3, alive).await, Novelty::Repeated));
    assert_eq!(query::<i64>(&server, &["GET", "n"]), 0);
    assert!(matches!(acquire_permits(&store, 1, 3, token()).await, Acquired::Busy(_)));
    server.cli(&["INCRBY", "n", "1"]);
    let monitor = server.monitor();
    assert_eq!(release(&store, "n", alive).await.expect("a reply"), Released::Held);
    let seen = monitor.take();
    let published = seen.iter().find(|seen| seen.name() == "PUBLISH").expect("a notification");
    assert_eq!(published.args[1..], [b"redisson_sc:{n}".to_vec(), b"2".to_vec()]);
    server.clock().advance(Duration::from_secs(40));
    let all = token();
    assert!(
        is_granted(&acquire_permits(&store, 3, 3, all).await, Novelty::Fresh),
        "the expired permit was returned"
    );
    assert_eq!(release(&store, "n", dead).await.expect("a reply"), Released::Expired);
    assert_eq!(query::<i64>(&server, &["GET", "n"]), 0);
    let limit = fencelock_core::SetLimitRequest::new(name("n"), 5);
    let error = store
        .set_limit(&limit, soon(&store))
        .await
        .expect_err("the total number of permits is unknown");
    assert_eq!(error.kind(), StoreErrorKind::Unsupported);
}
