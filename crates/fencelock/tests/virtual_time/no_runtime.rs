//! Calls outside a Tokio runtime, or on one without timers, work or fail with `Config`. None panics.

use std::{
    pin::pin,
    sync::Arc,
    task::{Context, Poll, Wake, Waker},
    thread::{self, Thread},
};

use fencelock::{
    Client, Error, Released, blocking,
    config::RetryStrategy,
    election::Observed,
    testing::{ManualClock, MemoryStore, TestStore},
};
use fencelock_testkit::{RedisCluster, RedisServer, Replicated};
use futures_util::{FutureExt, future::join};
use tokio::runtime::Builder;

use crate::primitives::{NAME, Primitive, millis, secs};

#[derive(Clone, Copy, Debug)]
enum Executor {
    NotTokio,
    NoDrivers,
    OnlyIo,
    OnlyTimers,
}

impl Executor {
    const WITHOUT_TIMERS: [Self; 3] = [Self::NotTokio, Self::NoDrivers, Self::OnlyIo];

    fn block_on<T>(self, future: impl Future<Output = T>) -> T {
        let mut builder = Builder::new_current_thread();
        let builder = match self {
            Self::NotTokio => return park_on(future),
            Self::NoDrivers => &mut builder,
            Self::OnlyIo => builder.enable_io(),
            Self::OnlyTimers => builder.enable_time(),
        };
        builder.build().unwrap().block_on(future)
    }

    /// Checks that a call failed, with an error that names what the executor lacks.
    #[track_caller]
    fn assert_cannot_wait<T>(self, result: Result<T, Error>) {
        let Err(error) = result else { panic!("{self:?}: the call succeeded") };
        let cause = match self {
            Self::NotTokio => "cannot wait outside a tokio runtime",
            _ => "cannot wait on a tokio runtime without timers",
        };
        assert!(error.is_config() && error.to_string().contains(cause), "{self:?}: {error}");
    }
}

/// Runs a future without Tokio, as `futures::executor::block_on` does.
fn park_on<T>(future: impl Future<Output = T>) -> T {
    struct Unpark(Thread);
    impl Wake for Unpark {
        fn wake(self: Arc<Self>) {
            self.0.unpark();
        }
    }
    let (mut future, waker) = (pin!(future), Waker::from(Arc::new(Unpark(thread::current()))));
    loop {
        match future.as_mut().poll(&mut Context::from_waker(&waker)) {
            Poll::Ready(output) => return output,
            Poll::Pending => thread::park(),
        }
    }
}

fn client(url: &str) -> Client {
    Client::builder(url).request_timeout(secs(10)).build().unwrap()
}

/// Checks every primitive: acquiring and releasing it works, and waiting for it fails.
async fn only_waiting_fails(executor: Executor, first: &Client, second: &Client) {
    for primitive in Primitive::ALL {
        let hold = primitive.hold(first).await;
        for client in [first, second] {
            executor.assert_cannot_wait(primitive.compete(client, secs(60)).await);
        }
        let once = primitive.compete(second, secs(0)).await;
        assert!(once.is_err_and(|error| error.is_wait_expired()), "{primitive:?}");
        assert!(hold.release().await, "{primitive:?}");
        // The keeper withdraws the failed waiters, which may get the lock in the meantime.
        for name in [NAME, "other", "rival"] {
            while first.is_locked(name).await.unwrap() {
                fencelock::store::rt::sleep(millis(2)).await;
            }
        }
    }
    executor.assert_cannot_wait(first.latch("ready", 1).wait().await);
    executor.assert_cannot_wait(first.barrier("start", 2).wait().await);
}

/// Makes the calls that do not wait for a lock, and finally closes the client.
async fn other_calls_work(locks: Client) {
    locks.connect_now().await.unwrap();
    locks.warm_up().await;
    let mut changes = locks.election("leader").observe().poll_interval(millis(50));
    assert_eq!(changes.next().await.unwrap().unwrap(), Observed::Vacant);
    let leadership = locks.election("leader").campaign("me").await.unwrap();
    assert!(matches!(changes.next().await, Some(Ok(Observed::Leader(_)))));
    locks.revoke_within("leader", millis(30)).await.unwrap();
    let _subscribing = leadership.revoked().now_or_never();
    assert_eq!(locks.list("leader").await.unwrap().len(), 1);

    let guard = locks.mutex("ticket").lock().await.unwrap();
    guard.renew(secs(30)).await.unwrap();
    guard.refresh(secs(20)).await.unwrap();
    let guard = locks.adopt(guard.detach().await.unwrap()).await.unwrap();
    assert!(guard.is_owned().await.unwrap());
    assert!(locks.danger().force_release("ticket").await.unwrap().is_some());
    locks.rwlock("data").write().await.unwrap().downgrade().await.unwrap().release().await;
    locks.semaphore("pool", 1).set_limit(2).await.unwrap();
    locks.latch("done", 1).count_down().await.unwrap();
    locks.latch("done", 1).wait().await.unwrap();
    assert_eq!(locks.mutex("run").run(|_| async { 1 }).await.unwrap(), 1);
    locks.close().await;
    assert!(!leadership.is_leader());
}

#[test]
fn memory_fails_only_to_wait() {
    for executor in Executor::WITHOUT_TIMERS {
        let store = TestStore::new();
        executor.block_on(only_waiting_fails(executor, &store.client(), &store.client()));
        executor.block_on(other_calls_work(client("memory:")));
    }
}

#[test]
fn sqlite_without_timers_fails_only_to_wait() {
    for executor in [Executor::NoDrivers, Executor::OnlyIo] {
        let folder = tempfile::tempdir().unwrap();
        let url = format!("sqlite:{}", folder.path().join("locks.db").display());
        executor.block_on(only_waiting_fails(executor, &client(&url), &client(&url)));
        executor.block_on(other_calls_work(client(&url)));
    }
}

#[test]
fn redis_without_timers_fails_only_to_wait() {
    let (server, executor) = (RedisServer::start(), Executor::OnlyIo);
    executor.block_on(only_waiting_fails(executor, &client(&server.url()), &client(&server.url())));
    executor.block_on(other_calls_work(client(&server.url())));
    for dialect in ["plain", "redisson"] {
        let locks = Client::builder(server.url()).dialect(dialect).build().unwrap();
        executor.block_on(async {
            let mutex = locks.mutex(dialect).wait(secs(60));
            let _guard = mutex.lock().await.unwrap();
            executor.assert_cannot_wait(mutex.lock().await);
        });
    }
}

#[test]
fn quorum_fails_only_to_wait() {
    for executor in Executor::WITHOUT_TIMERS {
        executor.block_on(async {
            let locks = fencelock::connect_quorum(["memory:"; 3]).await.unwrap();
            let guard = locks.mutex(NAME).lock().await.unwrap();
            executor.assert_cannot_wait(locks.mutex(NAME).lock().await);
            assert_eq!(guard.release().await, Released::Held);
            locks.close().await;
        });
    }
}

/// Checks that each kind of request is refused with `cause`, except that SQLite may serve reads.
async fn requests_fail(url: &str, cause: &str) {
    let locks = client(url);
    locks.warm_up().await;
    let mut errors = vec![
        locks.connect_now().await.unwrap_err(),
        locks.mutex(NAME).try_lock().await.unwrap_err(),
        locks.latch(NAME, 1).count_down().await.unwrap_err(),
    ];
    for primitive in Primitive::ALL.into_iter().filter(|it| *it != Primitive::Set) {
        errors.push(primitive.compete(&locks, secs(60)).await.map(drop).unwrap_err());
    }
    let reads = [
        locks.inspect(NAME).await.err(),
        locks.list("").await.err(),
        locks.election(NAME).observe().next().await.unwrap().err(),
    ];
    assert!(url.starts_with("sqlite:") || reads.iter().all(Option::is_some), "{url}");
    errors.extend(reads.into_iter().flatten());
    for error in errors {
        assert!(error.is_config() && error.to_string().contains(cause), "{url}: {error}");
    }
    locks.close().await;
}

#[test]
fn redis_names_the_missing_runtime_or_io() {
    let (server, replicated) = (RedisServer::start(), Replicated::start(1));
    let cluster = RedisCluster::start();
    for url in [server.url(), replicated.url(), cluster.url()] {
        Executor::NotTokio.block_on(requests_fail(&url, "outside a tokio runtime"));
        Executor::NoDrivers.block_on(requests_fail(&url, "without I/O"));
        Executor::OnlyTimers.block_on(requests_fail(&url, "without I/O"));
    }
}

#[test]
fn sqlite_names_the_missing_runtime() {
    let folder = tempfile::tempdir().unwrap();
    let url = format!("sqlite:{}", folder.path().join("locks.db").display());
    park_on(requests_fail(&url, "outside a tokio runtime"));
}

#[test]
fn sqlite_with_a_long_log_closes_outside_its_runtime() {
    let folder = tempfile::tempdir().unwrap();
    let locks = client(&format!("sqlite:{}", folder.path().join("locks.db").display()));
    let runtime = Builder::new_current_thread().enable_all().build().unwrap();
    for _ in 0..100 {
        runtime.block_on(locks.mutex(NAME).run(async |_| ())).unwrap();
    }
    park_on(locks.clone().close());
    let error = runtime.block_on(locks.mutex(NAME).try_lock()).unwrap_err();
    assert_eq!(error.kind(), fencelock::ErrorKind::Closed);
}

#[test]
#[ignore = "needs PostgreSQL"]
fn postgres_fails_only_to_wait_needs_postgres() {
    for executor in Executor::WITHOUT_TIMERS {
        let server = fencelock_testkit::Postgres::start();
        executor.block_on(only_waiting_fails(
            executor,
            &client(&server.url()),
            &client(&server.url()),
        ));
    }
}

#[test]
fn guard_released_outside_its_runtime_is_freed_by_the_keeper() {
    let (server, folder) = (RedisServer::start(), tempfile::tempdir().unwrap());
    let runtime = Builder::new_current_thread().enable_all().build().unwrap();
    for url in [server.url(), format!("sqlite:{}", folder.path().join("locks.db").display())] {
        let guard = runtime.block_on(client(&url).mutex(NAME).ttl(secs(600)).lock()).unwrap();
        assert!(park_on(guard.try_release()).unwrap_err().is_config());
        drop(blocking::connect(&url).unwrap().mutex(NAME).wait(secs(30)).lock().unwrap());
    }
}

#[test]
fn other_ways_to_wait_fail() {
    for executor in Executor::WITHOUT_TIMERS {
        executor.block_on(async {
            let locks = client("memory:");
            let _guard = locks.mutex(NAME).lock().await.unwrap();
            let mutex = locks.mutex(NAME);
            executor.assert_cannot_wait(mutex.clone().retry(RetryStrategy::default()).lock().await);
            executor.assert_cannot_wait(mutex.enqueue().await.unwrap().granted().await);
            // The task first waits behind its client's holder.
            executor.assert_cannot_wait(mutex.lock().await);
            let once = mutex.retry(RetryStrategy::None).lock().await;
            assert!(once.unwrap_err().is_wait_expired());

            let order = locks.registry("orders").obtain("42");
            let guard = order.lock().await.unwrap();
            executor.assert_cannot_wait(order.lock().await);
            guard.release().await;
            assert!(order.lock().await.is_ok());
        });
    }
}

#[test]
fn release_is_retried_during_an_outage() {
    let store = TestStore::new();
    let locks = store.client();
    let guard = park_on(locks.mutex(NAME).lock()).unwrap();
    store.disconnect(&locks);
    let (released, ()) = park_on(join(guard.release(), async { store.reconnect(&locks) }));
    assert_eq!(released, Released::Held);
}

#[test]
fn unlimited_wait_behind_the_same_client_succeeds() {
    let mutex = client("memory:").mutex(NAME);
    let guard = park_on(mutex.lock()).unwrap();
    let (granted, _released) = park_on(join(mutex.lock(), guard.release()));
    assert!(granted.unwrap().is_valid());
}

#[test]
fn manual_clock_waits_without_a_runtime() {
    let clock = ManualClock::new();
    let locks = Client::with_store(Arc::new(MemoryStore::manual(clock.clone())));
    let mutex = locks.mutex(NAME).strict_fifo().wait(secs(2));
    let _guard = park_on(mutex.lock()).unwrap();
    let (result, ()) = park_on(join(mutex.lock(), async { clock.advance(secs(2)) }));
    assert!(result.unwrap_err().is_wait_expired());
}
