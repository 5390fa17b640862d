//! Tests the store's clock, and its use from several runtimes and tasks.

use fencelock_core::Released;
use fencelock_redis::Dialect;
use fencelock_store::{Clock, Store, StoreErrorKind};
use fencelock_testkit::{Proxy, RedisServer};

use crate::support::{DIALECTS, inspect, name, release, soon, store_at, take, token, ttl};

#[test]
fn clock_counts_suspended_time() {
    let server = RedisServer::start();
    for dialect in DIALECTS {
        assert!(matches!(store_at(&server.url(), dialect).clock(), Clock::Boottime));
    }
}

#[test]
fn store_works_on_successive_and_concurrent_runtimes() {
    let server = RedisServer::start();
    let store = store_at(&server.url(), Dialect::Native);
    for _ in 0..3 {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        runtime.expect("a runtime").block_on(async {
            let holder = token();
            let _ = take(&store, "k", holder).await;
            assert_eq!(release(&store, "k", holder).await.expect("a reply"), Released::Held);
        });
    }
    let threads: Vec<_> = (0..4)
        .map(|thread| {
            let store = store.clone();
            std::thread::spawn(move || {
                let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
                runtime.expect("a runtime").block_on(async {
                    for _ in 0..50 {
                        let (at, holder) = (format!("k{thread}"), token());
                        let _ = take(&store, &at, holder).await;
                        assert_eq!(
                            release(&store, &at, holder).await.expect("a reply"),
                            Released::Held
                        );
                    }
                });
            })
        })
        .collect();
    for thread in threads {
        thread.join().expect("no panic");
    }
}

#[test]
fn call_outside_a_runtime_is_a_config_error() {
    let store = store_at("redis://127.0.0.1:1/", Dialect::Native);
    let request = fencelock_core::AcquireRequest::new(name("k"), token(), ttl(30_000));
    let mut future = store.acquire(&request, soon(&store));
    let mut context = std::task::Context::from_waker(std::task::Waker::noop());
    match future.as_mut().poll(&mut context) {
        std::task::Poll::Ready(Err(error)) => assert_eq!(error.kind(), StoreErrorKind::Config),
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn concurrent_tasks_share_one_connection() {
    let server = RedisServer::start();
    let proxy = Proxy::start(&server);
    let store = store_at(&proxy.url(), Dialect::Native);
    let tasks: Vec<_> = (0..50)
        .map(|task| {
            let store = store.clone();
            tokio::spawn(async move { take(&store, &format!("k{task}"), token()).await })
        })
        .collect();
    for task in tasks {
        let _ = task.await.expect("no panic");
    }
    assert_eq!(proxy.connections(), 1);
    assert!(matches!(inspect(&store, "k7").await, fencelock_core::Inspection::Held(_)));
}
