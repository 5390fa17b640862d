//! The behaviours in the test suite of bsm/redislock 0.10.0, on a real server. Each test names the
//! Go cases that it covers.

use std::{sync::Arc, time::Duration};

use fencelock::{
    Client, Guard, LossReason, Mutex, Released, Wait,
    config::{Renew, RetryStrategy},
    store::StoreErrorKind,
    testing::{Fault, FaultyStore, Operation},
};
use fencelock_redis::{Dialect, RedisStore};
use fencelock_testkit::RedisServer;
use futures_util::future::join_all;
use redis::Value;

use crate::support::unless_busy;

#[allow(dead_code)] // Its `main` is not called.
#[path = "../../examples/redislock.rs"]
mod example;

pub(crate) const MINUTE: Duration = Duration::from_secs(60);
pub(crate) const HOUR: Duration = Duration::from_secs(3_600);
const DELAY: Duration = Duration::from_millis(5);

pub(crate) struct Fixture {
    pub(crate) server: RedisServer,
    pub(crate) store: Arc<FaultyStore<RedisStore>>,
    pub(crate) locks: Client,
}

impl Fixture {
    pub(crate) fn new() -> Self {
        let server = RedisServer::start();
        let store = RedisStore::builder(server.url().parse().unwrap())
            .dialect(Dialect::Redislock)
            .build()
            .unwrap();
        let store = Arc::new(FaultyStore::new(store));
        let locks = Client::with_store(Arc::<FaultyStore<RedisStore>>::clone(&store));
        Self { server, store, locks }
    }

    /// Returns a mutex that, like Go's, is not renewed automatically.
    pub(crate) fn mutex(&self) -> Mutex {
        self.locks.mutex("k").ttl(HOUR).renewal(Renew::Manual)
    }

    pub(crate) fn assert_value(&self, value: impl AsRef<[u8]>) {
        assert_eq!(self.server.cli(&["GET", "k"]), Value::BulkString(value.as_ref().to_vec()));
    }

    async fn expired_guard(&self) -> Guard {
        let guard = self.mutex().lock().await.unwrap();
        self.server.cli(&["PEXPIREAT", "k", "1"]);
        guard
    }

    fn fail(&self, verb: Operation, times: usize) {
        for _ in 0..times {
            self.store.inject(verb, Fault::Fail(StoreErrorKind::Unavailable));
        }
    }
}

pub(crate) async fn try_take(mutex: Mutex) -> Option<Guard> {
    unless_busy(mutex.try_lock().await)
}

pub(crate) async fn assert_ttl(guard: &Guard, ttl: Duration) {
    let left = guard.ttl().await.unwrap().unwrap();
    assert!(ttl / 2 < left && left <= ttl, "{left:?} of {ttl:?}: {guard:?}");
    assert!((ttl / 2..ttl).contains(&guard.validity_left()), "{guard:?}");
}

/// `TestClient`, `TestObtain`.
#[tokio::test]
async fn lock_excludes_until_it_is_released() {
    let redis = Fixture::new();
    let guard = try_take(redis.mutex().raw_metadata("")).await.unwrap();
    let token = guard.token().reveal_base64url();
    assert_eq!(token.len(), 22);
    redis.assert_value(token);
    assert_ttl(&guard, HOUR).await;
    assert!(try_take(redis.mutex()).await.is_none());
    assert_eq!(guard.release().await, Released::Held);
    assert!(try_take(redis.mutex()).await.is_some());
}

/// `TestObtain_metadata`.
#[tokio::test]
async fn raw_metadata_follows_the_token_unchanged() {
    let (redis, bytes) = (Fixture::new(), b"100%\n=\xff");
    let guard = try_take(redis.mutex().raw_metadata(bytes)).await.unwrap();
    assert_eq!(guard.raw_metadata(), bytes);
    redis.assert_value([guard.token().reveal_base64url().as_bytes(), bytes].concat());
}

/// `TestObtain_custom_token`.
#[tokio::test]
async fn chosen_token_retakes_the_lock() {
    let redis = Fixture::new();
    let chosen = || redis.mutex().chosen_token("job".parse().unwrap());
    let first = try_take(chosen().raw_metadata("one")).await.unwrap();
    redis.assert_value("jobone");
    assert!(try_take(redis.mutex()).await.is_none());
    let second = try_take(chosen().raw_metadata("two")).await.unwrap();
    assert_eq!(second.chosen_token().unwrap().as_bytes(), b"job");
    assert_eq!(second.raw_metadata(), b"two");
    assert_eq!(first.release().await, Released::Taken);
    redis.assert_value("jobtwo");
}

/// `TestObtain_retry_success`.
#[tokio::test]
async fn retry_acquires_after_the_holder_expires() {
    let redis = Arc::new(Fixture::new());
    let _holder = redis.mutex().lock().await.unwrap();
    let shared = Arc::clone(&redis);
    let waiter = redis.mutex().retry(RetryStrategy::fixed(DELAY).limited(3));
    let waiter = waiter.on_busy(move |_| drop(shared.server.cli(&["PEXPIREAT", "k", "1"])));
    assert_ttl(&waiter.lock().await.unwrap(), HOUR).await;
}

/// `TestObtain_retry_failure`, `TestObtain_retry_context_deadline`.
#[tokio::test]
async fn retries_end_at_their_limit_or_at_the_deadline() {
    let redis = Fixture::new();
    let _holder = redis.mutex().lock().await.unwrap();
    let limited = redis.mutex().retry(RetryStrategy::fixed(DELAY).limited(2));
    assert!(limited.lock().await.unwrap_err().is_wait_expired());
    assert_eq!(redis.store.calls(Operation::Acquire), 1 + 3);
    let bounded = redis.mutex().retry(RetryStrategy::fixed(HOUR)).wait(Duration::from_secs(1));
    assert!(bounded.lock().await.unwrap_err().is_wait_expired());
}

/// `TestObtain_concurrent`.
#[tokio::test(flavor = "multi_thread")]
async fn one_of_a_hundred_contenders_acquires() {
    let redis = Fixture::new();
    let results = join_all((0..100).map(|_| tokio::spawn(try_take(redis.mutex())))).await;
    assert_eq!(results.into_iter().filter_map(Result::unwrap).count(), 1);
}

/// `TestLock_Refresh`, `TestLock_Refresh_retry_success`.
#[tokio::test]
async fn refresh_shortens_and_extends() {
    let redis = Fixture::new();
    let guard = redis.mutex().lock().await.unwrap();
    for ttl in [MINUTE, HOUR] {
        guard.refresh(ttl).await.unwrap();
        assert_ttl(&guard, ttl).await;
    }
    guard.refresh_with(MINUTE, RetryStrategy::fixed(DELAY).limited(3)).await.unwrap();
    assert_ttl(&guard, MINUTE).await;
}

/// `TestLock_Refresh_expired`, `TestLock_Refresh_retry_failure`.
#[tokio::test]
async fn refresh_of_an_expired_lock_fails_without_retrying() {
    let redis = Fixture::new();
    assert!(redis.expired_guard().await.refresh(MINUTE).await.unwrap_err().is_lost());
    let retry = RetryStrategy::Custom(Arc::new(|_| panic!("a lost lock must not be retried")));
    assert!(redis.expired_guard().await.refresh_with(MINUTE, retry).await.unwrap_err().is_lost());
}

/// `TestLock_Refresh_retry_transient_error`.
#[tokio::test]
async fn refresh_retries_transient_errors() {
    let redis = Fixture::new();
    let guard = redis.mutex().lock().await.unwrap();
    redis.fail(Operation::Renew, 1);
    redis.fail(Operation::Shorten, 1);
    guard.refresh_with(MINUTE, RetryStrategy::fixed(DELAY).limited(2)).await.unwrap();
    assert_ttl(&guard, MINUTE).await;
}

/// `TestLock_Refresh_retry_transient_error_exhausted`.
#[tokio::test]
async fn refresh_returns_the_store_error_after_the_last_retry() {
    let redis = Fixture::new();
    let guard = redis.mutex().lock().await.unwrap();
    redis.fail(Operation::Renew, 9);
    let result = guard.refresh_with(MINUTE, RetryStrategy::fixed(DELAY).limited(2)).await;
    assert!(result.unwrap_err().is_unavailable());
    assert_eq!(redis.store.calls(Operation::Renew), 3);
}

/// `TestLock_Release_expired`, `TestLock_Release_not_own`.
#[tokio::test]
async fn release_reports_an_expired_or_overwritten_lock() {
    let redis = Fixture::new();
    assert_eq!(redis.expired_guard().await.release().await, Released::Expired);
    let guard = redis.mutex().lock().await.unwrap();
    redis.server.cli(&["SET", "k", "other"]);
    assert_eq!(guard.release().await, Released::Taken);
    redis.assert_value("other");
}

/// `TestLock_Release_not_held`. Rust has no nil guard, so a token that never held stands in.
#[tokio::test]
async fn failed_contender_releases_nothing() {
    let redis = Fixture::new();
    let guard = redis.mutex().lock().await.unwrap();
    assert!(redis.mutex().wait(Wait::Never).lock().await.unwrap_err().is_wait_expired());
    let stranger = redis.locks.lease(guard.names().clone(), fencelock::store::rt::fresh_token());
    assert_eq!(stranger.release().await.unwrap(), Released::Taken);
    assert!(guard.is_owned().await.unwrap());
}

/// `TestLock_ObtainMulti`.
#[tokio::test]
async fn several_keys_are_acquired_together_or_not_at_all() {
    let redis = Fixture::new();
    let take = |names| try_take(redis.locks.mutexes(names));
    for guard in [take(["a", "b"]).await.unwrap(), take(["c", "d"]).await.unwrap()] {
        assert!(take(["b", "c"]).await.is_none());
        assert_eq!(guard.release().await, Released::Held);
        assert!(!redis.locks.mutexes(["a", "b"]).is_locked().await.unwrap());
    }
    assert!(take(["b", "c"]).await.is_some());
}

/// `TestNoRetry`, `TestLinearBackoff`, `TestLimitRetry`, `TestExponentialBackoff`.
#[test]
fn retry_strategies_produce_the_same_delays() {
    let delays = |strategy: RetryStrategy| -> Vec<u128> {
        let mut backoff = strategy.start();
        (0..8).map_while(|_| Some(backoff.next_delay(0)?.as_millis())).collect()
    };
    let between = |min, max| {
        RetryStrategy::exponential_between(Duration::from_millis(min), Duration::from_millis(max))
    };
    assert!(delays(RetryStrategy::None).is_empty());
    assert_eq!(delays(RetryStrategy::fixed(DELAY)), [5; 8]);
    assert_eq!(delays(RetryStrategy::fixed(DELAY).limited(2)), [5; 2]);
    assert_eq!(delays(between(12, 200)), [12, 12, 16, 32, 64, 128, 200, 200]);
    assert_eq!(delays(between(0, 0)), [4, 8, 16, 32, 64, 128, 256, 512]);
}

#[tokio::test]
async fn ttl_is_the_shortest_of_the_keys_and_checks_each_value() {
    let redis = Fixture::new();
    let guard = redis.locks.mutexes(["a", "k"]).ttl(HOUR).lock().await.unwrap();
    redis.server.cli(&["EXPIRE", "k", "60"]);
    assert!(guard.ttl().await.unwrap().unwrap() <= MINUTE);
    redis.server.cli(&["APPEND", "k", "x"]);
    assert_eq!(guard.ttl().await.unwrap(), None);
    assert_eq!(guard.lost().await, LossReason::Taken);
}

#[tokio::test]
async fn guards_compare_the_whole_value_and_version_1_tickets_the_prefix() {
    let server = RedisServer::start();
    for dialect in ["redislock", "redislock-fenced"] {
        let locks = Client::builder(server.url()).dialect(dialect).build().unwrap();
        let overwritten = |guard: &Guard| {
            server.cli(&["APPEND", "k", "x"]);
            guard.ticket()
        };
        let first = locks.mutex("k").lock().await.unwrap();
        let ticket = overwritten(&first);
        assert_eq!(ticket.version(), 1);
        assert_eq!(first.renew(HOUR).await.unwrap_err().loss_reason(), Some(LossReason::Taken));
        let adopted = locks.adopt(ticket).await.unwrap();
        let ticket = overwritten(&adopted);
        assert_eq!(adopted.release().await, Released::Taken);
        let lease = locks.lease(ticket.names().clone(), ticket.token());
        assert!(lease.is_owned().await.unwrap());
        assert_eq!(lease.release().await.unwrap(), Released::Held);
    }
}

#[tokio::test]
async fn example_runs_in_memory_and_on_redis() {
    let server = RedisServer::start();
    for url in [None, Some(server.url())] {
        example::example(url).await.unwrap();
    }
}
