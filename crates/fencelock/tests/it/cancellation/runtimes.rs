//! Tests runtimes that shut down or stall while tasks hold or await locks, and work that panics.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    task::Poll,
};

use fencelock::{Error, Mutex, Released};
use tokio::{runtime::Runtime, sync::Notify, task::JoinHandle};

use crate::{
    cancellation::checks::{QUIET, SOON, TTL, assert_free, soon, until_waiting},
    support::{TestStore, background_runtime, runtime, take},
};

/// Spawns a task that acquires and releases the lock.
fn spawn_waiter(runtime: &Runtime, mutex: Mutex) -> JoinHandle<Result<Released, Error>> {
    let mut wait = Box::pin(async move { mutex.ttl(TTL).lock().await });
    // Poll once, so that the waiter is in the local queue when this function returns.
    let once = std::future::poll_fn(|context| Poll::Ready(wait.as_mut().poll(context)));
    let early = runtime.block_on(once);
    runtime.spawn(async move {
        let guard = match early {
            Poll::Ready(granted) => granted?,
            Poll::Pending => wait.await?,
        };
        Ok(guard.release().await)
    })
}

/// When the runtime of the local queue's head shuts down, a waiter on another runtime takes over
/// without waiting for a heartbeat. Its order relative to the other client's waiter is unspecified,
/// because the release races with its new subscription.
#[test]
fn shutdown_passes_the_queue_entry_to_another_runtime() {
    for store in TestStore::all() {
        let (own, other) = &store.pair();
        let what = own.store_display();
        let (first, second, main) = (background_runtime(), background_runtime(), runtime());
        let guard = main.block_on(take(other.mutex("job").ttl(TTL)));
        let waiting = spawn_waiter(&first, own.mutex("job"));
        main.block_on(until_waiting(other, "job", 1, &what));
        let next = spawn_waiter(&second, own.mutex("job"));
        let elsewhere = spawn_waiter(&main, other.mutex("job"));
        main.block_on(until_waiting(other, "job", 2, &what));
        first.shutdown_timeout(SOON);
        drop(waiting);
        main.block_on(async {
            until_waiting(other, "job", 2, &what).await;
            assert_eq!(guard.release().await, Released::Held, "{what}");
            for waiter in [next, elsewhere] {
                soon(&what, waiter).await.unwrap().unwrap();
            }
            assert_free(own, other, &["job"], &what).await;
        });
    }
}

/// The first runtime is alive but idle, so it would never read a notification. The entry must be
/// subscribed on the runtime of its new owner.
#[test]
fn entry_of_an_idle_runtime_moves_to_another_runtime() {
    for store in TestStore::all() {
        let (own, other) = &store.pair();
        let what = own.store_display();
        let (first, second, main) = (runtime(), background_runtime(), runtime());
        let guard = main.block_on(take(other.mutex("job").ttl(TTL)));
        let mut wait = {
            let mutex = own.mutex("job").ttl(TTL);
            Box::pin(async move { mutex.lock().await })
        };
        // Poll the wait until it is queued, and a little longer so that it subscribes.
        first.block_on(async {
            tokio::select! {
                _ = wait.as_mut() => panic!("{what}: the wait ended early"),
                () = until_waiting(other, "job", 1, &what) => {}
            }
            let _waits = tokio::time::timeout(8 * QUIET, wait.as_mut()).await.unwrap_err();
        });
        let next = spawn_waiter(&second, own.mutex("job"));
        drop(wait);
        main.block_on(async {
            until_waiting(other, "job", 1, &what).await;
            assert_eq!(guard.release().await, Released::Held, "{what}");
            assert_eq!(soon(&what, next).await.unwrap().unwrap(), Released::Held, "{what}");
        });
        drop(first);
        main.block_on(assert_free(own, other, &["job"], &what));
    }
}

#[test]
fn shutdown_of_the_holder_passes_the_lock_to_another_runtime() {
    for store in TestStore::all() {
        let (own, other) = &store.pair();
        let what = own.store_display();
        let (first, second, main) = (background_runtime(), background_runtime(), runtime());
        let mutex = own.mutex("job").ttl(TTL);
        let holding = first.spawn(async move {
            let _guard = mutex.lock().await.unwrap();
            std::future::pending::<()>().await;
        });
        main.block_on(until_waiting(other, "job", 0, &what));
        let next = spawn_waiter(&second, own.mutex("job"));
        let queued = spawn_waiter(&first, other.mutex("other"));
        first.shutdown_timeout(SOON);
        main.block_on(async {
            assert!(holding.await.unwrap_err().is_cancelled());
            drop(queued);
            assert_eq!(soon(&what, next).await.unwrap().unwrap(), Released::Held, "{what}");
            assert_free(own, other, &["job", "other"], &what).await;
        });
    }
}

#[test]
fn shutdown_removes_the_runtimes_queue_entries() {
    for store in TestStore::all() {
        let (own, other) = &store.pair();
        let what = own.store_display();
        let (first, main) = (background_runtime(), runtime());
        let guard = main.block_on(take(other.mutex("job").ttl(TTL)));
        let waiters: Vec<_> =
            (0..4).map(|_| spawn_waiter(&first, own.mutex("job").strict_fifo())).collect();
        main.block_on(until_waiting(other, "job", 4, &what));
        first.shutdown_timeout(SOON);
        drop(waiters);
        main.block_on(async {
            until_waiting(other, "job", 0, &what).await;
            assert_eq!(guard.release().await, Released::Held, "{what}");
            assert_free(own, other, &["job"], &what).await;
        });
    }
}

#[tokio::test]
async fn panic_passes_the_lock_to_the_waiters() {
    for store in TestStore::all() {
        let (own, other) = &store.pair();
        let what = own.store_display();
        let go = Arc::new(Notify::new());
        let (mutex, begin) = (own.mutex("job").ttl(TTL), Arc::clone(&go));
        let work = tokio::spawn(async move {
            let panics = async move |_| {
                begin.notified().await;
                panic!("deliberate panic");
            };
            mutex.run(panics).await
        });
        until_waiting(other, "job", 0, &what).await;
        let mutex = own.mutex("job").ttl(TTL);
        let behind = tokio::spawn(async move { mutex.run(async |_| 7).await });
        tokio::task::yield_now().await;
        let mutex = other.mutex("job").ttl(TTL);
        let elsewhere = tokio::spawn(async move { mutex.run(async |_| 8).await });
        until_waiting(other, "job", 1, &what).await;
        go.notify_one();
        assert!(soon(&what, work).await.unwrap_err().is_panic());
        assert_eq!(soon(&what, behind).await.unwrap().unwrap(), 7);
        assert_eq!(soon(&what, elsewhere).await.unwrap().unwrap(), 8);
        assert_free(own, other, &["job"], &what).await;
    }
}

#[test]
#[ignore = "slow"]
fn runtimes_of_one_process_take_turns_needs_extended() {
    const ROUNDS: u64 = 200;
    for store in TestStore::all() {
        let (own, other) = &store.pair();
        let what = own.store_display();
        let (runtimes, main) = ([background_runtime(), background_runtime()], runtime());
        let guard = main.block_on(take(other.mutex("job").ttl(TTL)));
        let inside = Arc::new(AtomicU64::new(0));
        let tasks: Vec<_> = (0..4)
            .map(|n| {
                let (mutex, inside) = (own.mutex("job").ttl(TTL), Arc::clone(&inside));
                runtimes[n % 2].spawn(async move {
                    let mut last = None;
                    for _ in 0..ROUNDS {
                        let guard = mutex.lock().await.unwrap();
                        assert_eq!(inside.fetch_add(1, Ordering::SeqCst), 0);
                        assert!(guard.fencing_token() > last);
                        last = guard.fencing_token();
                        tokio::task::yield_now().await;
                        inside.fetch_sub(1, Ordering::SeqCst);
                        guard.release().await;
                    }
                })
            })
            .collect();
        main.block_on(async {
            until_waiting(other, "job", 1, &what).await;
            guard.release().await;
            for task in tasks {
                tokio::time::timeout(4 * SOON, task).await.expect("the task ends").unwrap();
            }
            assert_free(own, other, &["job"], &what).await;
        });
    }
}
