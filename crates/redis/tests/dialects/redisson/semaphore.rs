//! Tests Redisson's semaphores, with and without expiring permits.

use std::time::Duration;

use fencelock_core::{
    AcquireRequest, Acquired, ForceReleaseRequest, Forced, Inspection, Mode, Novelty, Released,
    RenewRequest, Renewed, Token,
};
use fencelock_redis::{Dialect, RedisStore};
use fencelock_store::{Store as _, StoreErrorKind};
use fencelock_testkit::RedisServer;

use super::is_granted;
use crate::support::{acquire, inspect, name, query, release, soon, store_at, token, ttl};

fn permits(server: &RedisServer) -> RedisStore {
    store_at(&server.url(), Dialect::RedissonPermits)
}

async fn acquire_permits(store: &RedisStore, permits: u32, limit: u32, token: Token) -> Acquired {
    let mut request = AcquireRequest::new(name("n"), token, ttl(30_000));
    request.mode = Mode::Permits { permits, limit };
    store.acquire(&request, soon(store)).await.expect("a reply").answer
}

#[tokio::test]
async fn permits_are_acquired_and_released_once_per_token() {
    let server = RedisServer::start();
    let store = permits(&server);
    // This token overflows when it is incremented for each permit.
    let (three, one) = (Token::from_bytes([255; 16]), token());
    assert!(is_granted(&acquire_permits(&store, 3, 4, three).await, Novelty::Fresh));
    assert!(is_granted(&acquire_permits(&store, 3, 4, three).await, Novelty::Repeated));
    assert_eq!(query::<i64>(&server, &["GET", "n"]), 1);
    assert_eq!(query::<i64>(&server, &["ZCARD", "{n}:timeout"]), 3);
    let busy = acquire_permits(&store, 2, 4, one).await;
    let Acquired::Busy(busy) = busy else { panic!("{busy:?}") };
    let sharing = busy.holder.sharing.expect("a semaphore");
    assert_eq!((sharing.used, sharing.limit), (3, Some(4)));
    assert!(busy.holder.remaining.is_some());
    let other = acquire_permits(&store, 5, 5, one).await;
    let differs = fencelock_core::Refusal::LimitDiffers { limit: 4 };
    assert_eq!(other, Acquired::Refused(differs));
    assert!(is_granted(&acquire_permits(&store, 1, 4, one).await, Novelty::Fresh));
    let monitor = server.monitor();
    assert_eq!(release(&store, "n", three).await.expect("a reply"), Released::Held);
    let seen = monitor.take();
    let published = seen.iter().find(|seen| seen.name() == "PUBLISH").expect("a notification");
    assert_eq!(published.args[1..], [b"redisson_sc:{n}".to_vec(), b"3".to_vec()]);
    assert_eq!(release(&store, "n", three).await.expect("a reply"), Released::Expired);
    assert_eq!(query::<i64>(&server, &["GET", "n"]), 3);
    assert_eq!(release(&store, "n", one).await.expect("a reply"), Released::Held);
    assert_eq!(query::<i64>(&server, &["GET", "n"]), 4);
    assert_eq!(query::<i64>(&server, &["EXISTS", "{n}:timeout"]), 0);
}

/// One permit expires on the server's clock while another is renewed.
#[tokio::test]
async fn expired_permits_are_free_again() {
    let server = RedisServer::builder().clock().start();
    let store = permits(&server);
    let (dead, alive) = (token(), token());
    assert!(is_granted(&acquire_permits(&store, 1, 2, dead).await, Novelty::Fresh));
    assert!(is_granted(&acquire_permits(&store, 1, 2, alive).await, Novelty::Fresh));
    server.clock().advance(Duration::from_secs(20));
    let batch = [RenewRequest::new(name("n"), alive, ttl(60_000))];
    let renewed = store.renew(&batch, soon(&store)).await.expect("a reply").answer;
    assert!(matches!(renewed[..], [Renewed::Extended { .. }]), "{renewed:?}");
    server.clock().advance(Duration::from_secs(20));
    let batch = [dead, alive].map(|token| RenewRequest::new(name("n"), token, ttl(60_000)));
    let renewed = store.renew(&batch, soon(&store)).await.expect("a reply").answer;
    assert!(matches!(renewed[..], [Renewed::NotHeld(_), Renewed::Extended { .. }]), "{renewed:?}");
    let Inspection::Held(holder) = inspect(&store, "n").await else { panic!("not held") };
    assert_eq!(holder.sharing.map(|sharing| (sharing.used, sharing.limit)), Some((1, Some(2))));
    assert!(is_granted(&acquire_permits(&store, 1, 2, token()).await, Novelty::Fresh));
    assert!(matches!(acquire_permits(&store, 1, 2, token()).await, Acquired::Busy(_)));
    assert_eq!(release(&store, "n", dead).await.expect("a reply"), Released::Expired);
}

#[tokio::test]
async fn set_limit_and_force_release_update_the_count() {
    let server = RedisServer::start();
    let store = permits(&server);
    let holder = token();
    assert!(is_granted(&acquire_permits(&store, 2, 2, holder).await, Novelty::Fresh));
    let larger = fencelock_core::SetLimitRequest::new(name("n"), 3);
    let answer = store.set_limit(&larger, soon(&store)).await.expect("a reply").answer;
    assert_eq!(answer, fencelock_core::LimitSet::Set { before: Some(2), used: 2 });
    assert!(is_granted(&acquire_permits(&store, 1, 3, token()).await, Novelty::Fresh));
    let force = ForceReleaseRequest::new(name("n"));
    let forced = store.force_release(&force, soon(&store)).await.expect("a reply").answer;
    assert!(matches!(forced, Forced::Removed(_)), "{forced:?}");
    assert_eq!(query::<i64>(&server, &["GET", "n"]), 3);
    assert_eq!(release(&store, "n", holder).await.expect("a reply"), Released::Expired);
}

#[tokio::test]
async fn foreign_value_is_left_unchanged_and_exclusive_locks_are_rejected() {
    let server = RedisServer::start();
    let store = permits(&server);
    server.cli(&["SET", "n", "a token"]);
    assert!(matches!(acquire_permits(&store, 1, 2, token()).await, Acquired::Foreign(_)));
    assert!(matches!(inspect(&store, "n").await, Inspection::Foreign(_)));
    assert_eq!(release(&store, "n", token()).await.expect("a reply"), Released::Taken);
    assert_eq!(query::<String>(&server, &["GET", "n"]), "a token");
    let error =
        acquire(&store, "free", token()).await.expect_err("exclusive locks are unsupported");
    assert_eq!(error.kind(), StoreErrorKind::Unsupported);
    assert_eq!(query::<i64>(&server, &["EXISTS", "free"]), 0);
}

/// Redisson's `RSemaphore` only decrements the counter, which `DECRBY` imitates here.
#[tokio::test]
async fn anonymous_permits_share_the_counter_with_expiring_ones() {
    let server = RedisServer::builder().clock().start();
    let store = store_at(&server.url(), Dialect::RedissonSemaphore);
    let (dead, alive) = (token(), token());
    assert!(is_granted(&acquire_permits(&store, 1, 3, dead).await, Novelty::Fresh));
    server.cli(&["DECRBY", "n", "1"]);
    assert!(is_granted(&acquire_permits(&store, 1, 3, alive).await, Novelty::Fresh));
    assert!(is_granted(&acquire_permits(&store, 1, 3, alive).await, Novelty::Repeated));
    assert_eq!(query::<i64>(&server, &["GET", "n"]), 0);
    assert!(matches!(acquire_permits(&store, 1, 3, token()).await, Acquired::Busy(_)));
    server.cli(&["INCRBY", "n", "1"]);
    let monitor = server.monitor();
    assert_eq!(release(&store, "n", alive).await.expect("a reply"), Released::Held);
    let seen = monitor.take();
    let published = seen.iter().find(|seen| seen.name() == "PUBLISH").expect("a notification");
    assert_eq!(published.args[1..], [b"redisson_sc:{n}".to_vec(), b"2".to_vec()]);
    server.clock().advance(Duration::from_secs(40));
    let all = token();
    assert!(
        is_granted(&acquire_permits(&store, 3, 3, all).await, Novelty::Fresh),
        "the expired permit was returned"
    );
    assert_eq!(release(&store, "n", dead).await.expect("a reply"), Released::Expired);
    assert_eq!(query::<i64>(&server, &["GET", "n"]), 0);
    let limit = fencelock_core::SetLimitRequest::new(name("n"), 5);
    let error = store
        .set_limit(&limit, soon(&store))
        .await
        .expect_err("the total number of permits is unknown");
    assert_eq!(error.kind(), StoreErrorKind::Unsupported);
}

/// How a permit ends after the semaphore's counter has gone.
#[derive(Clone, Copy, Debug)]
enum End {
    Expiry,
    Release,
    ForcedRelease,
}

#[tokio::test]
async fn permit_that_outlives_the_counter_does_not_shrink_the_limit() {
    let server = RedisServer::builder().clock().start();
    for dialect in [Dialect::RedissonSemaphore, Dialect::RedissonPermits] {
        for end in [End::Expiry, End::Release, End::ForcedRelease] {
            server.cli(&["FLUSHALL"]);
            let store = store_at(&server.url(), dialect);
            let holder = token();
            let _granted = acquire_permits(&store, 1, 3, holder).await;
            server.cli(&["DEL", "n"]);

            match end {
                End::Expiry => server.clock().advance(Duration::from_secs(31)),
                End::Release => {
                    let _released = release(&store, "n", holder).await.expect("a reply");
                }
                End::ForcedRelease => {
                    let force = ForceReleaseRequest::new(name("n"));
                    let _forced = store.force_release(&force, soon(&store)).await.expect("a reply");
                }
            }
            let all = acquire_permits(&store, 3, 3, token()).await;
            let one_more = acquire_permits(&store, 1, 3, token()).await;

            assert!(is_granted(&all, Novelty::Fresh), "{dialect}, {end:?}: {all:?}");
            assert!(matches!(one_more, Acquired::Busy(_)), "{dialect}, {end:?}: {one_more:?}");
        }
    }
}

#[tokio::test]
async fn live_permit_counts_against_a_new_counter() {
    let server = RedisServer::start();
    let store = store_at(&server.url(), Dialect::RedissonSemaphore);
    let _granted = acquire_permits(&store, 1, 3, token()).await;
    server.cli(&["DEL", "n"]);

    let all = acquire_permits(&store, 3, 3, token()).await;

    assert!(matches!(all, Acquired::Busy(_)), "{all:?}");
}

#[tokio::test]
async fn set_limit_does_not_take_expired_permits_for_the_old_limit() {
    let server = RedisServer::builder().clock().start();
    let store = permits(&server);
    let _granted = acquire_permits(&store, 1, 3, token()).await;
    server.clock().advance(Duration::from_secs(31));
    server.cli(&["DEL", "n"]);

    let request = fencelock_core::SetLimitRequest::new(name("n"), 5);
    let answer = store.set_limit(&request, soon(&store)).await.expect("a reply").answer;

    assert_eq!(answer, fencelock_core::LimitSet::Set { before: None, used: 0 });
}
