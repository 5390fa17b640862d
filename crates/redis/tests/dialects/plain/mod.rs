//! Tests the keys and values of the plain dialects, and mutual exclusion with other libraries.

mod redislock_fenced;

use crate::support::{acquire, granted, inspect, name, query, release, soon, take, ttl};
use fencelock_core::{
    AcquireRequest, Acquired, ExchangeRequest, Exchanged, ForceReleaseRequest, Inspection,
    Metadata, Novelty, Proof, Released, RenewRequest, Renewed, Token,
};
use fencelock_redis::{Dialect, RedisStore};
use fencelock_store::Store as _;
use fencelock_testkit::RedisServer;

/// A token without trailing zeros, so that every character of its encoding matters.
const TOKEN: [u8; 16] = *b"\xff\xfe\xfd\x00lease of our";

/// Each dialect with its key for the name `n` and its encoding of [`TOKEN`].
const FORMATS: [(Dialect, &str, &str); 11] = [
    (Dialect::Plain, "n", HEX),
    (Dialect::Redislock, "n", "__79AGxlYXNlIG9mIG91cg"),
    (Dialect::Redsync, "n", BASE64),
    (Dialect::Redlock, "n", HEX),
    (Dialect::RedisSemaphore, "mutex:n", UUID),
    (Dialect::Pottery, "redlock:n", UUID),
    (Dialect::RedisPy, "n", HEX),
    (Dialect::PythonRedisLock, "lock:n", BASE64),
    (Dialect::Shedlock, "job-lock:default:n", UUID),
    (Dialect::DistributedLockNet, "n", HEX),
    (Dialect::SymfonyString, "n", BASE64),
];
const HEX: &str = "fffefd006c65617365206f66206f7572";
const UUID: &str = "fffefd00-6c65-6173-6520-6f66206f7572";
const BASE64: &str = "//79AGxlYXNlIG9mIG91cg==";

/// The script with which other libraries release a lock.
const COMPARE_AND_DELETE: &str =
    "if redis.call('get',KEYS[1])==ARGV[1] then return redis.call('del',KEYS[1]) end return 0";

fn store(server: &RedisServer, dialect: Dialect, prefix: Option<&str>) -> RedisStore {
    let builder = RedisStore::builder(server.url().parse().expect("a URL")).dialect(dialect);
    let builder = match prefix {
        None => builder,
        Some(prefix) => builder.prefix(prefix),
    };
    builder.build().expect("the settings are valid")
}

/// Acquires a lock as the other libraries do.
fn peer_acquire(server: &RedisServer, key: &str) -> bool {
    let answer: Option<String> = query(server, &["SET", key, "theirs", "NX", "PX", "30000"]);
    answer.is_some()
}

fn peer_release(server: &RedisServer, key: &str, value: &str) -> i64 {
    query(server, &["EVAL", COMPARE_AND_DELETE, "1", key, value])
}

#[tokio::test]
async fn key_and_value_match_each_library() {
    let server = RedisServer::start();
    for (dialect, key, value) in FORMATS {
        let store = store(&server, dialect, None);
        let token = Token::from_bytes(TOKEN);
        let _ = take(&store, "n", token).await;
        assert_eq!(query::<Vec<String>>(&server, &["KEYS", "*"]), [key], "{dialect}");
        assert_eq!(query::<String>(&server, &["GET", key]), value, "{dialect}");
        let left: i64 = query(&server, &["PTTL", key]);
        assert!((1..=30_000).contains(&left), "{dialect}: {left}");
        let released = release(&store, "n", token).await.expect("a reply");
        assert_eq!(released, Released::Held, "{dialect}");
        assert_eq!(query::<i64>(&server, &["EXISTS", key]), 0, "{dialect}");
        server.cli(&["FLUSHALL"]);
    }
}

#[tokio::test]
async fn both_sides_exclude_each_other_and_release_only_their_own() {
    let server = RedisServer::start();
    for (dialect, key, value) in FORMATS {
        let store = store(&server, dialect, None);
        let token = Token::from_bytes(TOKEN);
        assert!(peer_acquire(&server, key), "{dialect}");
        let answer = acquire(&store, "n", token).await.expect("a reply").answer;
        assert!(matches!(answer, Acquired::Busy(_)), "{dialect}: {answer:?}");
        let released = release(&store, "n", token).await.expect("a reply");
        assert_eq!(released, Released::Taken, "{dialect}");
        assert_eq!(peer_release(&server, key, "theirs"), 1, "{dialect}");

        let _ = take(&store, "n", token).await;
        assert!(!peer_acquire(&server, key), "{dialect}");
        assert_eq!(peer_release(&server, key, "theirs"), 0, "{dialect}");
        assert_eq!(
            peer_release(&server, key, value),
            1,
            "{dialect}: the peer can release with our token"
        );
        server.cli(&["FLUSHALL"]);
    }
}

#[tokio::test]
async fn key_without_a_ttl_is_held_indefinitely() {
    let server = RedisServer::start();
    for (dialect, key, _) in FORMATS {
        query::<()>(&server, &["SET", key, "theirs"]);
        let store = store(&server, dialect, None);
        let answer = acquire(&store, "n", Token::from_bytes(TOKEN)).await;
        match answer.expect("a reply").answer {
            Acquired::Busy(busy) => assert_eq!(busy.holder.remaining, None, "{dialect}"),
            other => panic!("{dialect}: {other:?}"),
        }
        server.cli(&["FLUSHALL"]);
    }
}

#[tokio::test]
async fn prefix_replaces_the_default_and_laravel_requires_one() {
    let server = RedisServer::start();
    for dialect in
        [Dialect::Redislock, Dialect::Pottery, Dialect::DistributedLockNet, Dialect::Laravel]
    {
        let _ =
            take(&store(&server, dialect, Some("app-cache-")), "n", Token::from_bytes(TOKEN)).await;
        assert_eq!(query::<Vec<String>>(&server, &["KEYS", "*"]), ["app-cache-n"], "{dialect}");
        server.cli(&["FLUSHALL"]);
    }
    let builder =
        |dialect| RedisStore::builder(server.url().parse().expect("a URL")).dialect(dialect);
    assert!(builder(Dialect::Laravel).build().is_err());
}

/// Spring adds the colon itself. A second one would name a different key, which Spring does not
/// lock.
#[test]
fn spring_rejects_a_registry_key_with_a_trailing_colon() {
    let built = |prefix: &str| {
        let url = "redis://127.0.0.1:1/".parse().expect("a URL");
        RedisStore::builder(url).dialect(Dialect::Spring).prefix(prefix).build()
    };
    assert!(built("orders").is_ok());
    let error = built("orders:").expect_err("a trailing colon");
    assert!(error.to_string().contains("omit the trailing colon"), "{error}");
}

#[tokio::test]
async fn release_signals_the_waiters_of_python_redis_lock() {
    let server = RedisServer::start();
    let store = store(&server, Dialect::PythonRedisLock, None);
    let token = Token::from_bytes(TOKEN);
    let signal = "lock-signal:n";
    // Releasing a peer's lock sends no signal, and the list never grows beyond one signal.
    for round in 0..3 {
        if round == 0 {
            assert!(peer_acquire(&server, "lock:n"));
            let _ = release(&store, "n", token).await.expect("a reply");
            assert_eq!(query::<i64>(&server, &["EXISTS", signal]), 0);
            let forced = ForceReleaseRequest::new(name("n"));
            let _ = store.force_release(&forced, soon(&store)).await.expect("a reply");
        } else {
            // A release replaces leftover signals, so that it wakes only one waiter.
            query::<()>(&server, &["DEL", signal]);
            query::<()>(&server, &["RPUSH", signal, "old", "older"]);
            let _ = take(&store, "n", token).await;
            let _ = release(&store, "n", token).await.expect("a reply");
        }
        // The signal expires after a second, so read the list and its TTL atomically.
        let script = "return {redis.call('lrange',KEYS[1],0,-1),redis.call('pttl',KEYS[1])}";
        let (items, left): (Vec<String>, i64) = query(&server, &["EVAL", script, "1", signal]);
        let is_gone = items.is_empty() && left == -2;
        assert!(is_gone || (items == ["1"] && (0..=1_000).contains(&left)), "{items:?} {left}");
        assert_eq!(query::<i64>(&server, &["EXISTS", "lock:n"]), 0);
    }
}

/// Spring's `PUB_SUB_LOCK` subscribes to a pattern of per-key channels, or to one channel per
/// registry, depending on its version.
#[tokio::test]
async fn spring_release_is_published_on_both_channel_styles() {
    let server = RedisServer::start();
    let store = store(&server, Dialect::Spring, Some("reg"));
    let mut subscriber = server.connect();
    let mut received = subscriber.as_pubsub();
    received.psubscribe("reg-channel:*").expect("a reply");
    received.subscribe("reg-channel").expect("a reply");
    received.set_read_timeout(Some(std::time::Duration::from_secs(30))).expect("a timeout");
    let token = Token::from_bytes(TOKEN);
    // Releasing a peer's lock publishes nothing, so the first message comes from the next release.
    assert!(peer_acquire(&server, "reg:n"));
    let _ = release(&store, "n", token).await.expect("a reply");
    assert_eq!(peer_release(&server, "reg:n", "theirs"), 1);
    for forced in [false, true] {
        let _ = take(&store, "n", token).await;
        assert_eq!(query::<String>(&server, &["GET", "reg:n"]), UUID);
        if forced {
            let request = ForceReleaseRequest::new(name("n"));
            let _ = store.force_release(&request, soon(&store)).await.expect("a reply");
        } else {
            let _ = release(&store, "n", token).await.expect("a reply");
        }
        for channel in ["reg-channel:reg:n", "reg-channel"] {
            let message = received.get_message().expect("a message");
            assert_eq!(message.get_channel_name(), channel);
            assert_eq!(message.get_payload::<String>().expect("text"), "reg:n");
        }
        assert_eq!(query::<i64>(&server, &["EXISTS", "reg:n"]), 0);
    }
}

/// `UNLINK` falls back to `DEL`, and a denied `PUBLISH` is ignored.
#[tokio::test]
async fn spring_release_works_without_unlink_or_publish() {
    let server = RedisServer::start();
    server.cli(&["ACL", "SETUSER", "app", "on", ">app", "~*", "+@all", "-unlink", "-publish"]);
    let url = server.url().replace("redis://", "redis://app:app@");
    let builder = RedisStore::builder(url.parse().expect("a URL")).dialect(Dialect::Spring);
    let store = builder.prefix("reg").build().expect("the settings are valid");
    let token = Token::from_bytes(TOKEN);
    let _ = take(&store, "n", token).await;
    let released = release(&store, "n", token).await.expect("a reply");
    assert_eq!(released, Released::Held);
    assert_eq!(query::<i64>(&server, &["EXISTS", "reg:n"]), 0);
}

#[test]
fn spring_requires_a_registry_key_without_wildcards() {
    let url = "redis://127.0.0.1:9/".parse().expect("a URL");
    let builder = RedisStore::builder(url).dialect(Dialect::Spring);
    assert!(builder.clone().build().is_err());
    assert!(builder.clone().prefix("reg*").build().is_err());
    assert!(builder.prefix("reg").build().is_ok());
}

/// The Go library stores metadata directly after the token.
#[tokio::test]
async fn redislock_metadata_follows_the_token() {
    let server = RedisServer::start();
    let store = store(&server, Dialect::Redislock, None);
    let (first, second) = (Token::from_bytes(TOKEN), Token::from_bytes([9; 16]));
    let mut request = AcquireRequest::new(name("n"), first, ttl(30_000));
    request.metadata = Metadata::new("job=nightly").expect("short metadata");
    for novelty in [Novelty::Fresh, Novelty::Repeated] {
        let grant = granted(store.acquire(&request, soon(&store)).await);
        assert_eq!(grant.novelty, novelty);
    }
    assert_eq!(query::<String>(&server, &["GET", "n"]), "__79AGxlYXNlIG9mIG91cgjob=nightly");
    let Inspection::Held(holder) = inspect(&store, "n").await else { panic!("not held") };
    assert_eq!(holder.proof, Some(first.into()));
    assert_eq!(holder.metadata.as_bytes(), b"job=nightly");
    // An exchange replaces the metadata.
    let mut exchange = ExchangeRequest::new(name("n"), first, second, ttl(30_000));
    exchange.metadata = Metadata::new("job=morning").expect("short metadata");
    let answer = store.exchange_token(&exchange, soon(&store)).await.expect("a reply").answer;
    assert!(matches!(answer, Exchanged::Granted(_)), "{answer:?}");
    assert_eq!(query::<String>(&server, &["GET", "n"]), "CQkJCQkJCQkJCQkJCQkJCQjob=morning");
    assert_eq!(release(&store, "n", first).await.expect("a reply"), Released::Taken);
    let batch = [RenewRequest::new(name("n"), second, ttl(60_000))];
    let renewed = store.renew(&batch, soon(&store)).await.expect("a reply").answer;
    assert!(matches!(renewed[..], [Renewed::Extended { .. }]), "{renewed:?}");
    assert_eq!(release(&store, "n", second).await.expect("a reply"), Released::Held);
    // A custom token of the peer is reported unchanged.
    server.cli(&["SET", "n", "tokAmeta2", "PX", "30000"]);
    let Inspection::Held(holder) = inspect(&store, "n").await else { panic!("not held") };
    assert_eq!(holder.proof, Some(Proof::new("tokAmeta2")));
    assert_eq!(release(&store, "n", second).await.expect("a reply"), Released::Taken);
}

/// Plants the data of several libraries, and reads it in a dialect with another format.
#[tokio::test]
async fn foreign_lock_is_identified_and_left_unchanged() {
    const THREAD: &str = "852f3e2f-104b-4219-9d90-e04a2b71bdeb:7";
    let server = RedisServer::start();
    let plants: [(&[&str], &str); 6] = [
        (&["HSET", "n", THREAD, "2"], "a Redisson lock held by 852f3e2f"),
        (&["HSET", "n", "mode", "read", THREAD, "1"], "a Redisson read lock held by 852f3e2f"),
        (&["ZADD", "n", "1", "__write__", "1", "x"], "Symfony"),
        (&["ZADD", "n", "1", &THREAD[..36]], "redis-semaphore"),
        (&["RPUSH", "n", "1"], "a value of type list"),
        (&["HSET", "n", "owner", "1"], "a value of type hash"),
    ];
    for (plant, expected) in plants {
        server.cli(&["DEL", "n"]);
        server.cli(plant);
        server.cli(&["PEXPIRE", "n", "600000"]);
        let dump: redis::Value = server.cli(&["DUMP", "n"]);
        let store = store(&server, Dialect::Plain, None);
        let Inspection::Foreign(seen) = inspect(&store, "n").await else { panic!("{plant:?}") };
        assert!(seen.to_string().contains(expected), "{seen}");
        let answer = acquire(&store, "n", Token::from_bytes(TOKEN)).await.expect("a reply").answer;
        let Acquired::Foreign(met) = answer else { panic!("{plant:?}: {answer:?}") };
        assert!(met.kind.to_string().contains(expected), "{}", met.kind);
        assert_eq!(server.cli(&["DUMP", "n"]), dump, "{plant:?}");
    }
    server.cli(&["DEL", "n"]);
    server.cli(&["SET", "n", &THREAD[..36], "PX", "600000"]);
    let redisson = store_of(&server, Dialect::Redisson);
    let Inspection::Foreign(seen) = inspect(&redisson, "n").await else { panic!("not foreign") };
    assert!(seen.to_string().contains("as used by Spring and pottery"), "{seen}");
}

fn store_of(server: &RedisServer, dialect: Dialect) -> RedisStore {
    store(server, dialect, None)
}

#[tokio::test]
async fn python_lock_on_a_cluster_needs_a_hash_tag() {
    let cluster = fencelock_testkit::RedisCluster::start();
    let builder = RedisStore::builder(cluster.url().parse().expect("a URL"));
    let store = builder.dialect(Dialect::PythonRedisLock).build().expect("it is valid");
    let monitors: Vec<_> = cluster.servers().iter().map(RedisServer::monitor).collect();
    for at in ["{a}1", "{b}2", "{c}3"] {
        let holder = Token::from_bytes(TOKEN);
        let _ = take(&store, at, holder).await;
        assert_eq!(release(&store, at, holder).await.expect("a reply"), Released::Held);
        let seen: Vec<_> = monitors.iter().flat_map(fencelock_testkit::Monitor::take).collect();
        let pushed = seen.iter().filter(|seen| seen.name() == "LPUSH");
        assert_eq!(pushed.count(), 1, "{at}");
    }
    let error = acquire(&store, "untagged", Token::from_bytes(TOKEN)).await.expect_err("two slots");
    assert_eq!(error.kind(), fencelock_store::StoreErrorKind::Unsupported);
    assert!(error.to_string().contains("hash tag"), "{error}");
}
