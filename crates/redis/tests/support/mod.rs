//! Helpers for the Redis integration tests.

// Each test binary uses only some of the helpers.
#![allow(dead_code)]

use std::time::Duration;

use fencelock_core::{
    AcquireRequest, Acquired, DowngradeRequest, EnqueueRequest, ExchangeRequest,
    ForceReleaseRequest, Grant, InspectRequest, Inspection, ListenerId, LockName, Mode, Moment,
    Names, ReleaseRequest, Released, RenewRequest, Renewed, RevokeRequest, SetLimitRequest,
    ShortenRequest, Token, Ttl, Wakeup,
};
use fencelock_redis::{Dialect, RedisStore, RedisStoreBuilder};
#[allow(unused_imports)]
pub(crate) use fencelock_store::conformance::Subscriber;
use fencelock_store::{Store, StoreError, StoreResult, rt};
use fencelock_testkit::RedisServer;

/// The native and plain dialects.
pub(crate) const DIALECTS: [Dialect; 2] = [Dialect::Native, Dialect::Plain];

/// A URL parameter for a Cluster with TLS. A seed otherwise has half a second to supply the slot
/// map, which a busy machine can spend on the handshake. Unlike a client, a store does not retry.
pub(crate) const PATIENT: &str = "request_timeout=20s";

/// Returns a store for a URL.
pub(crate) fn store_at(url: &str, dialect: Dialect) -> RedisStore {
    builder(url).dialect(dialect).build().expect("the settings are valid")
}

/// Returns a builder for a URL.
pub(crate) fn builder(url: &str) -> RedisStoreBuilder {
    RedisStore::builder(url.parse().unwrap_or_else(|error| panic!("{url}: {error}")))
}

/// Returns a store in the native dialect.
pub(crate) fn native(server: &RedisServer) -> RedisStore {
    store_at(&server.url(), Dialect::Native)
}

/// Returns the key of a name that needs no escaping.
pub(crate) fn key_of(dialect: Dialect, name: &LockName) -> Vec<u8> {
    let mut key = match dialect {
        Dialect::Native => b"fencelock:".to_vec(),
        _ => Vec::new(),
    };
    key.extend_from_slice(name.as_bytes());
    key
}

/// Returns the commands that the ACL page grants for a dialect.
pub(crate) fn documented_permissions(dialect: Dialect) -> Vec<String> {
    let page = include_str!("../../../../docs/redis.md");
    let keys = if dialect == Dialect::Native { "~fencelock:* " } else { "~app:* " };
    let line = page.lines().find(|line| line.starts_with("user ") && line.contains(keys));
    let line = line.expect("the page has the line");
    line.split(' ').filter(|word| word.starts_with('+')).map(str::to_owned).collect()
}

/// Starts a server whose user `app` may run `commands`. Plain lock names must start with `app:`.
pub(crate) fn server_with_permissions(dialect: Dialect, commands: &[String]) -> RedisServer {
    let keys = match dialect {
        Dialect::Native => "fencelock:* &fencelock:!wake:*",
        _ => "app:*",
    };
    let rules = format!("on >p resetchannels ~{keys} -@all {}", commands.join(" "));
    RedisServer::builder().acl_user("app", &rules).start()
}

/// Sends a raw command on a new connection.
pub(crate) fn query<T: redis::FromRedisValue>(server: &RedisServer, words: &[&str]) -> T {
    redis::cmd(words[0])
        .arg(&words[1..])
        .query(&mut server.connect())
        .expect("the command succeeds")
}

/// Returns how many connections the server has accepted, including the one for this query.
pub(crate) fn connections(server: &RedisServer) -> u64 {
    let info: String = redis::from_redis_value(server.cli(&["INFO", "stats"])).expect("text");
    let line = info.lines().find_map(|line| line.strip_prefix("total_connections_received:"));
    line.and_then(|count| count.trim().parse().ok()).expect("a count")
}

pub(crate) fn name(text: impl AsRef<[u8]>) -> LockName {
    LockName::new(text).expect("a name")
}

pub(crate) fn names(texts: &[&str]) -> Names {
    Names::new(texts.iter().map(name)).expect("names")
}

pub(crate) fn ttl(millis: u64) -> Ttl {
    Ttl::from_millis(millis).expect("a TTL")
}

pub(crate) fn token() -> Token {
    rt::fresh_token()
}

/// Returns a deadline `millis` from now.
pub(crate) fn within(store: &impl Store, millis: u64) -> Moment {
    store.clock().now().saturating_add(Duration::from_millis(millis))
}

/// Returns a deadline that is generous even on an overloaded machine.
pub(crate) fn soon(store: &impl Store) -> Moment {
    within(store, 10_000)
}

pub(crate) async fn acquire(store: &RedisStore, at: &str, token: Token) -> StoreResult<Acquired> {
    let request = AcquireRequest::new(name(at), token, ttl(30_000));
    store.acquire(&request, soon(store)).await
}

pub(crate) async fn send_acquire(store: &RedisStore, request: &AcquireRequest) -> Acquired {
    store.acquire(request, soon(store)).await.expect("a reply").answer
}

pub(crate) async fn acquire_shared(store: &RedisStore, at: &str, token: Token) -> Acquired {
    let mut request = AcquireRequest::new(name(at), token, ttl(30_000));
    request.mode = Mode::Shared;
    send_acquire(store, &request).await
}

/// Requests a busy lock and registers for its release notification.
pub(crate) async fn register_waiter(
    store: &RedisStore,
    at: &str,
    listener: ListenerId,
) -> AcquireRequest {
    let request = queued_request(at, Some(listener));
    let answer = send_acquire(store, &request).await;
    assert!(matches!(answer, Acquired::Queued(_)), "{answer:?}");
    request
}

/// Returns whether the subscriber has received a hand-off for the token.
pub(crate) fn granted_to(subscriber: &Subscriber, token: Token) -> bool {
    subscriber
        .received()
        .iter()
        .any(|wakeup| matches!(wakeup, Wakeup::Granted(to) if to.token == token))
}

pub(crate) fn granted(result: StoreResult<Acquired>) -> Grant {
    match result.expect("a reply").answer {
        Acquired::Granted(grant) => grant,
        other => panic!("not granted: {other:?}"),
    }
}

pub(crate) async fn take(store: &RedisStore, at: &str, token: Token) -> Grant {
    granted(acquire(store, at, token).await)
}

pub(crate) async fn release(
    store: &RedisStore,
    at: &str,
    token: Token,
) -> Result<Released, StoreError> {
    let request = ReleaseRequest::new(name(at), token);
    store.release(&request, soon(store)).await.map(|reply| reply.answer)
}

pub(crate) async fn renew(
    store: &RedisStore,
    at: &str,
    token: Token,
) -> Result<Renewed, StoreError> {
    let batch = [RenewRequest::new(name(at), token, ttl(60_000))];
    store.renew(&batch, soon(store)).await.map(|reply| reply.answer[0].clone())
}

pub(crate) async fn inspect(store: &RedisStore, at: &str) -> Inspection {
    let request = InspectRequest::new(name(at));
    store.inspect(&request, soon(store)).await.expect("a reply").answer
}

/// Formats an error and all of its sources.
pub(crate) fn error_chain(error: &StoreError) -> String {
    let mut text = format!("{error} {error:?}");
    let mut source = std::error::Error::source(error);
    while let Some(cause) = source {
        text.push_str(&format!(" | {cause} {cause:?}"));
        source = cause.source();
    }
    text
}

/// Returns a request with a new token that enqueues if the lock is busy.
pub(crate) fn queued_request(at: &str, listener: Option<ListenerId>) -> AcquireRequest {
    let mut request = AcquireRequest::new(name(at), token(), ttl(30_000));
    request.listener = listener;
    request.place = Some(EnqueueRequest::new(ttl(10_000), Duration::from_secs(60)));
    request
}

/// Runs each operation on a shared lock, calling `before` ahead of each.
pub(crate) async fn run_shared_operations(
    store: &RedisStore,
    before: impl Fn(),
) -> Result<(), StoreError> {
    let (at, by) = (name("t"), soon(store));
    let attempt = |mode: Mode| {
        let mut request = AcquireRequest::new(at.clone(), token(), ttl(30_000));
        request.mode = mode;
        request
    };
    let first = AcquireRequest::new(at.clone(), token(), ttl(30_000));
    before();
    let _ = store.acquire(&first, by).await?;
    before();
    let down = DowngradeRequest::new(at.clone(), first.token);
    let _ = store.downgrade(&down, by).await?;
    let second = attempt(Mode::Shared);
    for _ in 0..2 {
        before();
        let _ = store.acquire(&second, by).await?;
    }
    let mut writer = queued_request("t", None);
    before();
    let _ = store.acquire(&writer, by).await?;
    writer.mode = Mode::Permits { permits: 1, limit: 2 };
    before();
    let _ = store.acquire(&writer, by).await?;
    before();
    let renewal = RenewRequest::new(at.clone(), second.token, ttl(60_000));
    let _ = store.renew(&[renewal], by).await?;
    before();
    let exchange = ExchangeRequest::new(at.clone(), second.token, token(), ttl(30_000));
    let _ = store.exchange_token(&exchange, by).await?;
    before();
    let _ = store.shorten(&ShortenRequest::new(at.clone(), exchange.to, ttl(20_000)), by).await?;
    before();
    let _ = store.revoke(&RevokeRequest::new(at.clone()), by).await?;
    for given in [exchange.to, first.token, writer.token] {
        before();
        let _ = store.release(&ReleaseRequest::new(at.clone(), given), by).await?;
    }
    before();
    let _ = store.set_limit(&SetLimitRequest::new(at.clone(), 2), by).await?;
    for _ in 0..2 {
        before();
        let _ = store.acquire(&attempt(Mode::Permits { permits: 1, limit: 2 }), by).await?;
    }
    before();
    let _ = store.force_release(&ForceReleaseRequest::new(at), by).await?;
    Ok(())
}

/// Returns a store for each dialect and each mode in which it holds renewable leases.
pub(crate) fn every_mode(url: &str) -> Vec<(RedisStore, Mode)> {
    let permits = Mode::Permits { permits: 1, limit: 2 };
    let mut all = Vec::new();
    for &dialect in Dialect::ALL.iter() {
        let modes = match dialect.name() {
            "native" => vec![Mode::Exclusive, Mode::Shared, permits.clone()],
            "redisson-rw" | "symfony" => vec![Mode::Exclusive, Mode::Shared],
            "redisson-permits" | "redisson-semaphore" => vec![permits.clone()],
            "redisson-latch" => vec![],
            _ => vec![Mode::Exclusive],
        };
        for mode in modes {
            let store = RedisStore::builder(url.parse().expect("a URL")).dialect(dialect);
            let store = store.prefix(format!("app{}-", all.len()).as_str());
            all.push((store.build().expect("valid settings"), mode));
        }
    }
    all
}

/// Checks that the user `app` is denied a lock without `INFO`, and gets it once `INFO` is allowed.
pub(crate) async fn take_after_allowing_info(server: &RedisServer, store: &RedisStore) {
    let error = acquire(store, "k", token()).await.expect_err("INFO is denied");
    assert!(error.to_string().contains("+info"), "{error}");
    server.cli(&["ACL", "SETUSER", "app", "+info"]);
    let retry = async {
        while !acquire(store, "k", token())
            .await
            .is_ok_and(|it| matches!(it.answer, Acquired::Granted(_)))
        {
            rt::sleep(Duration::from_millis(50)).await;
        }
    };
    rt::timeout(Duration::from_secs(60), retry).await.expect("grants resume");
}
