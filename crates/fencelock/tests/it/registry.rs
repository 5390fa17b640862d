//! Tests the lock registry on every store: the published examples of the library that it is
//! modelled on, and Fencelock's additions.
#![cfg(target_os = "linux")]

use std::{sync::Arc, time::Duration};

use fencelock::{
    Client, Error, Released,
    registry::{Registry, RegistryLock, RegistrySettings},
    testing::{ManualClock, MemoryStore},
};
use fencelock_testkit::RedisServer;
use futures_util::{StreamExt as _, stream};
use tokio::sync::{mpsc, oneshot};

use crate::support::{tolerant_builder, unless_busy};

const TIMEOUT: Duration = Duration::from_secs(30);

/// A registry on each kind of store, with the server and directory behind them.
struct Registries {
    server: RedisServer,
    _folder: tempfile::TempDir,
    all: Vec<Registry>,
}

impl Registries {
    fn new() -> Self {
        let server = RedisServer::start();
        let folder = tempfile::tempdir().unwrap();
        let file = format!("sqlite:{}", folder.path().join("locks.db").display());
        let client = |url: &str| tolerant_builder(url).build().unwrap();
        let dialect = |name, prefix| {
            let builder = tolerant_builder(server.url_with_db(1)).dialect(name);
            builder.key_prefix(prefix).build().unwrap()
        };
        let settings = RegistrySettings::default();
        let all = vec![
            Registry::new(client("memory:"), "reg", settings),
            Registry::new(client(&file), "reg", settings),
            Registry::new(client(&server.url()), "reg", settings),
            Registry::new(dialect("plain", ""), "reg", settings),
            Registry::new(dialect("spring", "registry"), "", settings),
        ];
        Self { server, _folder: folder, all }
    }
}

fn outcome(result: &Result<&'static str, Error>) -> &'static str {
    match result {
        Ok(output) => output,
        Err(error) => {
            assert!(error.is_wait_expired(), "{error}");
            "FAILED"
        }
    }
}

#[tokio::test]
async fn one_of_five_try_runs_executes() {
    for registry in Registries::new().all {
        let (done, mut results) = mpsc::unbounded_channel();
        let (go, waits) = oneshot::channel::<()>();
        let first = registry.obtain("once");
        let sender = done.clone();
        let (inside, is_inside) = oneshot::channel();
        let first = tokio::spawn(async move {
            let work = |_held| async move {
                let _ = inside.send(());
                sender.send("OK").unwrap();
                let _ = waits.await;
            };
            assert!(first.try_run(work).await.unwrap().is_some());
        });
        is_inside.await.unwrap();
        for _ in 0..4 {
            let output = registry.obtain("once").try_run(|_held| async { "OK" }).await.unwrap();
            done.send(output.unwrap_or("FAILED")).unwrap();
        }
        go.send(()).unwrap();
        first.await.unwrap();
        drop(done);
        let mut all = Vec::new();
        while let Some(result) = results.recv().await {
            all.push(result);
        }
        assert_eq!(all, ["OK", "FAILED", "FAILED", "FAILED", "FAILED"], "{registry:?}");
    }
}

#[tokio::test]
async fn three_waiters_with_the_default_wait_all_run() {
    for registry in Registries::new().all {
        let tasks: Vec<_> = (0..3)
            .map(|_| {
                let lock = registry.obtain("default");
                tokio::spawn(async move {
                    lock.run(|held| async move {
                        tokio::task::yield_now().await;
                        assert!(held.is_valid());
                        "OK"
                    })
                    .await
                })
            })
            .collect();
        for task in tasks {
            assert_eq!(outcome(&task.await.unwrap()), "OK", "{registry:?}");
        }
    }
}

/// A task that acquires a lock, signals `inside`, and holds the lock until it receives `go`.
struct Waiter {
    inside: oneshot::Receiver<()>,
    go: oneshot::Sender<()>,
    task: tokio::task::JoinHandle<Result<&'static str, Error>>,
}

fn waiter(lock: RegistryLock, wait: Duration) -> Waiter {
    let (inside, is_inside) = oneshot::channel();
    let (go, may_go) = oneshot::channel();
    let work = |_held| async move {
        let _ = inside.send(());
        let _ = may_go.await;
        "OK"
    };
    let task = tokio::spawn(async move { lock.run_within(wait, work).await });
    Waiter { inside: is_inside, go, task }
}

#[tokio::test]
async fn only_the_waiter_with_a_short_wait_fails() {
    for registry in Registries::new().all {
        let lock = || registry.obtain("given");
        let first = waiter(lock(), TIMEOUT);
        first.inside.await.unwrap();
        let second = waiter(lock(), TIMEOUT);
        first.go.send(()).unwrap();
        assert_eq!(outcome(&first.task.await.unwrap()), "OK", "{registry:?}");
        second.inside.await.unwrap();
        // On a busy machine, a shorter wait can end before the store replies, which is another error.
        let third = waiter(lock(), Duration::from_secs(1));
        assert_eq!(outcome(&third.task.await.unwrap()), "FAILED", "{registry:?}");
        second.go.send(()).unwrap();
        assert_eq!(outcome(&second.task.await.unwrap()), "OK", "{registry:?}");
    }
}

/// Creates a registry on a memory store with a manual clock.
fn manual(settings: RegistrySettings) -> (Registry, ManualClock) {
    let clock = ManualClock::new();
    let client = Client::with_store(Arc::new(MemoryStore::manual(clock.clone())));
    (Registry::new(client, "reg", settings), clock)
}

#[tokio::test]
async fn expiry_is_reported_to_release_and_to_work() {
    let settings = RegistrySettings::default().expire_after(Duration::from_secs(10));
    let (registry, clock) = manual(settings);
    let guard = registry.obtain("k").lock().await.unwrap();
    assert_eq!(guard.name().as_bytes(), b"reg:k");
    clock.advance(Duration::from_secs(11));
    assert!(!guard.is_valid());
    assert_eq!(guard.release().await, Released::Expired);
    let endless = waiter(registry.obtain("k"), TIMEOUT);
    endless.inside.await.unwrap();
    clock.advance(Duration::from_secs(11));
    assert!(endless.task.await.unwrap().unwrap_err().is_lost());
    drop(endless.go);
}

#[tokio::test]
async fn stream_releases_the_lock_when_it_ends_or_fails() {
    for registry in Registries::new().all {
        let lock = registry.obtain("stream");
        let is_free = || async { unless_busy(lock.try_lock().await).is_some() };
        let mut items = lock.run_stream(|_held| stream::iter([1, 2]));
        assert_eq!(items.next().await.unwrap().unwrap(), 1);
        assert!(!is_free().await, "{registry:?}");
        assert_eq!(items.next().await.unwrap().unwrap(), 2);
        assert!(items.next().await.is_none());
        assert!(is_free().await, "{registry:?}");
        let mut none = lock.run_stream(|_held| stream::empty::<u8>());
        assert!(none.next().await.is_none());
        assert!(is_free().await, "{registry:?}");
        let failed = Err::<u8, Error>(registry.obtain([b'x'; 600]).try_lock().await.unwrap_err());
        let mut fails = lock.run_try_stream(|_held| stream::iter([failed]));
        assert!(fails.next().await.unwrap().is_err());
        assert!(is_free().await, "{registry:?}");
    }
}

#[tokio::test]
async fn idle_locks_are_evicted_and_used_ones_are_kept() {
    let settings = RegistrySettings::default().expire_evict_idle(Duration::from_secs(30));
    let (registry, clock) = manual(settings);
    let guard = registry.obtain("held").lock().await.unwrap();
    let had = registry.obtain("had");
    for name in ["a", "b"] {
        let _lock = registry.obtain(name);
    }
    assert_eq!(registry.len(), 4);
    // Only the clock triggers the background eviction.
    clock.advance(Duration::from_secs(31));
    while registry.len() > 2 {
        tokio::task::yield_now().await;
    }
    drop((guard, had));
    clock.advance(Duration::from_secs(31));
    while !registry.is_empty() {
        tokio::task::yield_now().await;
        clock.advance(Duration::from_secs(1));
    }
}

#[tokio::test]
async fn each_invalid_name_gets_its_own_error() {
    let (registry, _clock) = manual(RegistrySettings::default());
    let (long, longer) = (registry.obtain([b'x'; 600]), registry.obtain([b'x'; 700]));
    let messages =
        [long.try_lock().await, longer.try_lock().await].map(|one| one.unwrap_err().to_string());
    assert!(messages[0].contains("604") && messages[1].contains("704"), "{messages:?}");
}

#[test]
fn obtain_evicts_idle_locks_without_a_runtime() {
    let settings = RegistrySettings::default().expire_evict_idle(Duration::from_secs(30));
    let (registry, clock) = manual(settings);
    let _ = registry.obtain("a");
    clock.advance(Duration::from_secs(61));
    let _ = registry.obtain("b");
    assert_eq!(registry.len(), 1);
    clock.advance(Duration::from_secs(31));
    assert_eq!(registry.evict_idle(), 1);
}

#[tokio::test]
async fn eviction_task_ends_with_the_registry() {
    let (registry, _clock) = manual(RegistrySettings::default());
    let tasks = || tokio::runtime::Handle::current().metrics().num_alive_tasks();
    let before = tasks();
    let _ = registry.obtain("a");
    assert_eq!(tasks(), before + 1);
    drop(registry);
    while tasks() > before {
        tokio::task::yield_now().await;
    }
}

#[tokio::test]
async fn keys_match_those_of_the_other_libraries() {
    let registries = Registries::new();
    let server = &registries.server;
    let key = |database: &str, key: &str| {
        let script =
            format!("redis.call('SELECT', {database}) return redis.call('EXISTS', '{key}')");
        server.cli(&["EVAL", &script, "0"])
    };
    for (registry, database, at) in
        [(3, "1", "reg:k"), (4, "1", "registry:k")].map(|(n, d, k)| (&registries.all[n], d, k))
    {
        let guard = registry.obtain("k").lock().await.unwrap();
        assert_eq!(key(database, at), redis::Value::Int(1), "{registry:?}");
        assert_eq!(guard.release().await, Released::Held);
        assert_eq!(key(database, at), redis::Value::Int(0), "{registry:?}");
    }
    let spring =
        tolerant_builder(server.url()).dialect("spring").key_prefix("reg").build().unwrap();
    let error = spring.registry("reg").obtain("k").try_lock().await.unwrap_err();
    assert!(error.to_string().contains("registry key"), "{error}");
}

#[cfg(feature = "serde")]
#[test]
fn settings_are_read_from_a_configuration() {
    let read = |text: &str| toml::from_str::<RegistrySettings>(text);
    let settings = read("expire-after = '10s'\nexpire-evict-idle = '1m 30s'").unwrap();
    assert_eq!(settings.expire_after, Duration::from_secs(10));
    assert_eq!(settings.expire_evict_idle, Duration::from_secs(90));
    assert_eq!(read("").unwrap(), RegistrySettings::default());
    assert_eq!(read("renewal = 'auto'").unwrap().renewal, fencelock::config::Renew::Auto);
    for wrong in [
        "expire-after = -10",
        "expire-after = 0",
        "expire-after = 1.5",
        "expire-after = 'P1M'",
        "expire-after = '-PT1S'",
        "expire-after = '0s'",
        "expires = '1s'",
        "renewal = 'x'",
    ] {
        let error = read(wrong).unwrap_err().to_string();
        assert!(!error.is_empty(), "{wrong}");
    }
    let error = read("expire-afer = '10s'").unwrap_err().to_string();
    assert!(error.contains("expire-after"), "the error lists the valid keys: {error}");
}

#[test]
fn settings_accept_springs_spellings() {
    for key in ["expire-after", "expireAfter", "expire_after"] {
        for value in ["120s", "2M", "PT2M", "pt120s", "P0DT2M", "120000", "'120000'", "120000ms"] {
            let text = format!("{key}: {value}\nregistry-key-prefix: ''");
            let read: fencelock::registry::RegistryProperties =
                serde_norway::from_str(&text).unwrap();
            assert_eq!(read.settings.expire_after, Duration::from_secs(120), "{text}");
            assert_eq!(read.registry_key_prefix, "REDIS_DISTRIBUTED_LOCK");
        }
    }
    let error = serde_norway::from_str::<fencelock::registry::RegistryProperties>("expire: 1s")
        .unwrap_err();
    assert!(error.to_string().contains("unknown field `expire`"), "{error}");
}

#[tokio::test]
async fn expired_guard_or_stalled_stream_does_not_block_local_waiters() {
    let ttl = Duration::from_secs(10);
    let (registry, clock) = manual(RegistrySettings::default().expire_after(ttl));
    let _guard = registry.obtain("guard").lock().await.unwrap();
    let mut stalled = registry.obtain("stream").run_stream(|_held| stream::iter([1, 2]));
    stalled.next().await.unwrap().unwrap();
    let waiters = ["guard", "stream"].map(|name| waiter(registry.obtain(name), ttl * 8));
    tokio::task::yield_now().await;
    clock.advance(ttl + Duration::from_millis(100));
    for waiter in waiters {
        tokio::time::timeout(TIMEOUT, waiter.inside).await.unwrap().unwrap();
    }
}

#[tokio::test]
async fn nested_run_fails_without_waiting() {
    // The clock stands still, so any wait would hang.
    let (registry, _clock) = manual(RegistrySettings::default());
    let lock = registry.obtain("k");
    let nested = lock.run(|_held| lock.run(|_held| async {}));
    let error = tokio::time::timeout(TIMEOUT, nested).await.unwrap().unwrap().unwrap_err();
    assert!(matches!(error.kind(), fencelock::ErrorKind::AlreadyHeld), "{error}");
}

#[tokio::test]
async fn stream_waits_only_as_long_as_given() {
    for registry in Registries::new().all {
        let lock = registry.obtain("k");
        let guard = lock.lock().await.unwrap();
        assert_eq!(lock.name().unwrap(), guard.name());
        let items = |wait| lock.run_stream_within(wait, |_held| stream::iter([1]));
        let error = items(Duration::ZERO).next().await.unwrap().unwrap_err();
        assert!(error.is_wait_expired(), "{error}");
        guard.release().await;
        assert_eq!(items(TIMEOUT).next().await.unwrap().unwrap(), 1);
    }
}

#[tokio::test]
async fn guard_asks_the_store_about_its_lease() {
    let store = MemoryStore::manual(ManualClock::new());
    let locks = Client::with_store(Arc::new(store));
    let guard = locks.registry("reg").obtain("k").lock().await.unwrap();
    assert_eq!(guard.ttl().await.unwrap(), Some(RegistrySettings::default().expire_after));
    assert!(guard.is_owned().await.unwrap());
    locks.danger().force_release(guard.name().clone()).await.unwrap();
    assert!(!guard.is_owned().await.unwrap());
    assert_eq!(guard.ttl().await.unwrap(), None);
}

#[path = "../../examples/registry.rs"]
#[allow(dead_code)] // Its `main` is not called.
mod example;

#[tokio::test]
async fn example_loads_application_yml() {
    let server = RedisServer::start();

    example::example(None).await.unwrap();
    example::example(Some(server.url())).await.unwrap();
}

#[tokio::test]
async fn example_is_excluded_by_a_jvm_holder() {
    let server = RedisServer::start();
    server.cli(&["SET", "orders:42", "jvm-holder", "PX", "600000"]);

    let error = example::example(Some(server.url())).await.unwrap_err();

    let error = error.downcast_ref::<Error>().unwrap();
    assert!(error.is_busy(), "{error}");
}
