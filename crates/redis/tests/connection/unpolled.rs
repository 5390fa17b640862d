//! Tests requests whose futures are kept but no longer polled, as in a `select!` loop.

use std::{sync::Arc, time::Duration};

use fencelock_core::{AcquireRequest, Acquired};
use fencelock_redis::{Dialect, RedisStore};
use fencelock_store::{Store, rt};
use fencelock_testkit::{RedisCluster, RedisServer, Replicated};

use crate::support::{Subscriber, granted, name, queued_request, soon, store_at, take, token, ttl};

/// Abandons many requests after each of their first few polls, and then acquires another lock.
async fn later_requests_proceed(url: &str) {
    for polls in 1..=3 {
        let store = store_at(url, Dialect::Native);
        let requests: Vec<_> = (0..200)
            .map(|number| name(format!("{polls}-{number}")))
            .map(|name| AcquireRequest::new(name, token(), ttl(60_000)))
            .collect();
        let mut kept: Vec<_> =
            requests.iter().map(|request| store.acquire(request, soon(&store))).collect();
        for _ in 0..polls {
            let mut pending = Vec::new();
            for mut future in kept {
                if rt::once(std::pin::Pin::new(&mut future)).await.is_none() {
                    pending.push(future);
                }
            }
            kept = pending;
            rt::sleep(Duration::from_millis(2)).await;
        }
        let _ = take(&store, &format!("later-{polls}"), token()).await;
        for future in kept {
            let _ = granted(future.await);
        }
    }
}

#[tokio::test]
async fn later_requests_proceed_on_one_server() {
    later_requests_proceed(&RedisServer::start().url()).await;
}

#[tokio::test]
async fn later_requests_proceed_with_sentinel() {
    later_requests_proceed(&Replicated::start_with(0, 1, true, |server| server).url()).await;
}

#[tokio::test]
async fn later_requests_proceed_on_a_cluster() {
    later_requests_proceed(&RedisCluster::start().url()).await;
}

#[tokio::test]
async fn later_waiters_proceed_behind_an_unfinished_subscription() {
    let server = RedisServer::start();
    let store = RedisStore::builder(server.url().parse().expect("a URL"));
    let store = store.dialect(Dialect::Redisson).build().expect("valid settings");
    let subscription = store.listen(Arc::new(Subscriber::default()), soon(&store)).await;
    let subscription = subscription.expect("subscribed");
    let [first, later] = ["a", "b"].map(|at| queued_request(at, Some(subscription.listener)));
    let mut kept = store.acquire(&first, soon(&store));
    assert!(rt::once(std::pin::Pin::new(&mut kept)).await.is_none());
    let reply = store.acquire(&later, soon(&store)).await.expect("a reply");
    assert!(matches!(reply.answer, Acquired::Granted(_)), "{reply:?}");
}
