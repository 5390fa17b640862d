//! Tests Redisson's lock and fenced lock, including holds with explicit owners.

use std::time::Duration;

use fencelock_core::{
    AcquireRequest, Acquired, ForceReleaseRequest, Forced, Inspection, Mode, Novelty, Owner,
    ReleaseRequest, Released, RenewRequest, Renewed, Token,
};
use fencelock_redis::{Dialect, RedisStore};
use fencelock_store::{Store as _, StoreErrorKind};
use fencelock_testkit::RedisServer;
use redis::Value;

use super::{THREAD, is_granted};
use crate::support::{
    acquire, granted, inspect, name, query, release, soon, store_at, take, token, ttl,
};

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
