//! The memory store's clock and keeper when runtimes are blocked, shared or shut down.

use fencelock::{blocking, testing::TestStore};
use fencelock_store::{Clock, MemoryStore, Store as _};
use fencelock_testkit::eventually;
use tokio::{
    runtime::{Builder, Runtime},
    time::sleep,
};

use crate::primitives::{NAME, is_free, millis, secs, timed};

fn paused() -> Runtime {
    Builder::new_current_thread().enable_all().start_paused(true).build().unwrap()
}

#[tokio::test]
async fn blocked_runtime_does_not_stop_renewals_or_releases() {
    let store = TestStore::new();
    let (first, second) = (store.client(), blocking::Client::new(store.client()).unwrap());
    let guard = first.mutex(NAME).ttl(secs(6)).lock().await.unwrap();
    tokio::task::yield_now().await;
    let deadline = guard.deadline();
    eventually(secs(30), "a renewal", || guard.deadline() > deadline);
    drop(guard);
    eventually(secs(30), "the release", || !second.is_locked(NAME).unwrap());
}

#[test]
fn lease_continues_in_real_time_after_its_paused_runtime() {
    let locks = TestStore::new().client();
    let guard = paused().block_on(async {
        let guard = locks.mutex(NAME).ttl(secs(6)).lock().await.unwrap();
        sleep(secs(600)).await;
        guard
    });
    let deadline = guard.deadline();
    assert!(guard.validity_left() <= secs(6), "the clock must not go back");
    eventually(secs(30), "a renewal", || guard.deadline() > deadline);
    assert!(guard.is_valid());
}

#[test]
fn guard_dropped_with_its_paused_runtime_is_released() {
    let store = TestStore::new();
    let (first, second) = (store.client(), blocking::Client::new(store.client()).unwrap());
    let mutex = first.mutex(NAME).ttl(secs(3_600));
    paused().block_on(async {
        tokio::spawn(async move { mutex.run(|_| std::future::pending::<()>()).await });
        sleep(secs(1)).await;
        assert!(!is_free(&first).await);
    });
    eventually(secs(30), "the release", || !second.is_locked(NAME).unwrap());
}

#[test]
fn client_follows_one_paused_runtime_after_another() {
    let locks = TestStore::new().client();
    let unpaused = Builder::new_current_thread().enable_all().build().unwrap();
    let guard = unpaused.block_on(locks.mutex(NAME).ttl(secs(600)).lock()).unwrap();
    for _ in 0..3 {
        let mutex = locks.mutex(NAME).wait(secs(1_000));
        let (result, took) = paused().block_on(async { timed(mutex.lock()).await });
        assert_eq!((result.unwrap_err().is_wait_expired(), took), (true, secs(1_000)));
        assert!(guard.is_valid());
    }
}

#[tokio::test(start_paused = true)]
async fn plain_thread_reads_the_paused_clock() {
    let locks = fencelock::connect("memory:").await.unwrap();
    let guard = locks.mutex(NAME).lock().await.unwrap();
    sleep(secs(3_601)).await;
    let left = std::thread::scope(|scope| scope.spawn(|| guard.validity_left()).join().unwrap());
    assert_eq!(left, guard.validity_left());
    assert!(left > secs(10));
}

#[tokio::test(start_paused = true)]
async fn blocking_client_keeps_real_time() {
    let locks = blocking::connect("memory:").unwrap();
    let guard = locks.mutex(NAME).ttl(secs(600)).lock().unwrap();
    sleep(secs(6_000)).await;
    assert!(guard.is_valid());
    assert!(locks.mutex(NAME).wait(millis(50)).lock().unwrap_err().is_wait_expired());
}

#[tokio::test(start_paused = true)]
async fn dropped_clients_leave_no_tasks() {
    let tasks = || tokio::runtime::Handle::current().metrics().num_alive_tasks();
    for _ in 0..20 {
        let locks = fencelock::connect("memory:").await.unwrap();
        drop(locks.mutex(NAME).lock().await.unwrap());
    }
    // Each keeper thread frees its store when it exits.
    let start = std::time::Instant::now();
    while tasks() > 0 {
        assert!(start.elapsed() < secs(30), "{} tasks remain", tasks());
        std::thread::sleep(millis(1));
        tokio::task::yield_now().await;
    }
}

/// The keeper's thread makes this check. A wrong answer would let it take renewals, which the paused
/// runtime does not wait for.
#[test]
fn clock_that_skips_ahead_appears_paused_to_other_threads() {
    let Clock::Tokio(clock) = MemoryStore::new().clock() else { panic!("a test build") };
    let runtime = paused();
    runtime.block_on(async { clock.follow_current_runtime() });
    std::thread::scope(|scope| {
        let wrong = scope.spawn(|| (0..200_000).filter(|_| !clock.is_paused()).count());
        while !wrong.is_finished() {
            runtime.block_on(async { sleep(millis(1)).await });
        }
        assert_eq!(wrong.join().unwrap(), 0);
    });
}

#[tokio::test]
async fn running_clock_never_appears_paused() {
    let Clock::Tokio(clock) = MemoryStore::new().clock() else { panic!("a test build") };
    clock.follow_current_runtime();
    assert!((0..20_000).all(|_| !clock.is_paused()));
    tokio::time::pause();
    assert!(clock.is_paused());
}
