//! Tests the stored format of Redisson's `RCountDownLatch`.
//!
//! Raw commands stand in for the Java client. `testing/interop` tests the real one.

use std::sync::Arc;

use crate::support::{
    Subscriber, acquire, inspect, name, query, queued_request, soon, store_at, token, ttl,
};
use fencelock_core::{
    AcquireRequest, Acquired, ForceReleaseRequest, Forced, Inspection, Kind, LimitSet, ListRequest,
    Mode, Novelty, SetLimitRequest, Token, Wakeup,
};
use fencelock_redis::{Dialect, RedisStore};
use fencelock_store::{Store as _, StoreErrorKind, WakeupSink};
use fencelock_testkit::{RedisCluster, RedisServer};

const CHANNEL: &str = "redisson_countdownlatch__channel__{n}";

fn latches(server: &RedisServer) -> RedisStore {
    store_at(&server.url(), Dialect::RedissonLatch)
}

async fn set_count(store: &RedisStore, at: &str, count: u32) -> Option<u32> {
    let request = SetLimitRequest::new(name(at), count);
    match store.set_limit(&request, soon(store)).await.expect("a reply").answer {
        LimitSet::Set { before, .. } => before,
        other => panic!("{other:?}"),
    }
}

async fn count_down(store: &RedisStore, token: Token) -> Novelty {
    let mut request = AcquireRequest::new(name("n"), token, ttl(60_000));
    request.mode = Mode::CountDown { count: 2 };
    match store.acquire(&request, soon(store)).await.expect("a reply").answer {
        Acquired::Granted(grant) => grant.novelty,
        other => panic!("{other:?}"),
    }
}

async fn is_open(store: &RedisStore) -> bool {
    let mut request = AcquireRequest::new(name("n"), token(), ttl(60_000));
    request.mode = Mode::Opening { count: 2 };
    match store.acquire(&request, soon(store)).await.expect("a reply").answer {
        Acquired::Granted(_) => true,
        Acquired::Busy(busy) => {
            assert_eq!(busy.holder.kind, Kind::Latch);
            false
        }
        other => panic!("{other:?}"),
    }
}

async fn remaining_count(store: &RedisStore) -> Option<u32> {
    match inspect(store, "n").await {
        Inspection::Held(holder) => holder.sharing.and_then(|sharing| sharing.limit),
        Inspection::Free { .. } => None,
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn latch_is_a_counter_that_publishes_when_set_and_opened() {
    let server = RedisServer::start();
    let store = latches(&server);
    assert!(is_open(&store).await, "the latch was never set");
    let monitor = server.monitor();
    assert_eq!(set_count(&store, "n", 2).await, None);
    assert_eq!(set_count(&store, "n", 7).await, Some(2), "the count is unchanged");
    assert_eq!(query::<String>(&server, &["GET", "n"]), "2");
    assert!(!is_open(&store).await);
    assert_eq!(count_down(&store, token()).await, Novelty::Fresh);
    assert_eq!(remaining_count(&store).await, Some(1));
    // The peer counts down.
    assert_eq!(query::<i64>(&server, &["DECR", "n"]), 0);
    server.cli(&["DEL", "n"]);
    assert!(is_open(&store).await && remaining_count(&store).await.is_none());
    assert_eq!(set_count(&store, "n", 1).await, None);
    assert_eq!(count_down(&store, token()).await, Novelty::Fresh);
    assert_eq!(query::<i64>(&server, &["EXISTS", "n", "{n}:fencelock_steps"]), 0);
    let published = monitor.take();
    let published =
        published.iter().filter(|seen| seen.name() == "PUBLISH").map(|seen| &seen.args[1..]);
    let published: Vec<String> =
        published.map(|args| String::from_utf8_lossy(&args.concat()).into()).collect();
    assert_eq!(published, [1, 1, 0].map(|what| format!("{CHANNEL}{what}")));
}

#[tokio::test]
async fn repeated_count_down_counts_once_per_use_of_the_latch() {
    let server = RedisServer::builder().clock().start();
    let store = latches(&server);
    let step = token();
    assert_eq!(set_count(&store, "n", 3).await, None);
    assert_eq!(count_down(&store, step).await, Novelty::Fresh);
    assert_eq!(count_down(&store, step).await, Novelty::Repeated);
    assert_eq!(remaining_count(&store).await, Some(2));
    // The peer opens the latch and sets it again, which starts a new use.
    server.cli(&["DEL", "n"]);
    server.cli(&["SET", "n", "3"]);
    assert_eq!(count_down(&store, step).await, Novelty::Fresh);
    assert_eq!(remaining_count(&store).await, Some(2));
    let left: i64 = query(&server, &["PTTL", "{n}:fencelock_steps"]);
    assert!((1..=60_000).contains(&left), "{left}");
    // An open latch neither counts nor records a step.
    server.cli(&["DEL", "n"]);
    assert_eq!(count_down(&store, step).await, Novelty::Fresh);
    assert_eq!(query::<i64>(&server, &["EXISTS", "n", "{n}:fencelock_steps"]), 0);
}

#[tokio::test]
async fn opening_notifies_all_waiters() {
    let server = RedisServer::start();
    let store = latches(&server);
    let subscriber = Arc::new(Subscriber::default());
    let sink = Arc::clone(&subscriber) as Arc<dyn WakeupSink>;
    let listening = store.listen(sink, soon(&store)).await.expect("a subscription");
    assert_eq!(set_count(&store, "n", 1).await, None);
    let waiters = [(); 3].map(|()| {
        let mut waiter = queued_request("n", Some(listening.listener));
        waiter.mode = Mode::Opening { count: 1 };
        waiter
    });
    for waiter in &waiters {
        let answer = store.acquire(waiter, soon(&store)).await.expect("a reply").answer;
        assert!(matches!(answer, Acquired::Queued(_)), "{answer:?}");
    }
    server.cli(&["DEL", "n"]);
    server.cli(&["PUBLISH", CHANNEL, "0"]);
    subscriber
        .until("all waiters are notified", |sink| {
            waiters.iter().all(|waiter| sink.received().contains(&Wakeup::Turn(waiter.token)))
        })
        .await;
}

#[tokio::test]
async fn foreign_value_is_reported_and_left_unchanged() {
    let server = RedisServer::start();
    let store = latches(&server);
    for (plant, expected) in
        [(&["SET", "n", "flower"][..], "string"), (&["RPUSH", "n", "1"], "list")]
    {
        server.cli(&["DEL", "n"]);
        server.cli(plant);
        let before = format!("{:?}", server.cli(&["DUMP", "n"]));
        let mut request = AcquireRequest::new(name("n"), token(), ttl(60_000));
        for mode in [Mode::CountDown { count: 2 }, Mode::Opening { count: 2 }] {
            request.mode = mode;
            let answer = store.acquire(&request, soon(&store)).await.expect("a reply").answer;
            assert!(matches!(answer, Acquired::Foreign(_)), "{expected}: {answer:?}");
        }
        let set_up = SetLimitRequest::new(name("n"), 2);
        let answer = store.set_limit(&set_up, soon(&store)).await.expect("a reply").answer;
        assert!(matches!(answer, LimitSet::Foreign(_)), "{expected}: {answer:?}");
        let force = ForceReleaseRequest::new(name("n"));
        let answer = store.force_release(&force, soon(&store)).await.expect("a reply").answer;
        assert!(matches!(answer, Forced::Foreign(_)), "{expected}: {answer:?}");
        assert!(matches!(inspect(&store, "n").await, Inspection::Foreign(_)), "{expected}");
        assert_eq!(format!("{:?}", server.cli(&["DUMP", "n"])), before);
    }
    let error = acquire(&store, "n", token()).await.expect_err("exclusive locks are unsupported");
    assert_eq!(error.kind(), StoreErrorKind::Unsupported);
}

#[tokio::test]
async fn closed_latches_are_listed_and_force_release_opens_them() {
    let server = RedisServer::start();
    let store = latches(&server);
    for at in ["n", "o"] {
        assert_eq!(set_count(&store, at, 2).await, None);
    }
    let _ = count_down(&store, token()).await;
    let page = store.list(&ListRequest::new(""), soon(&store)).await.expect("a reply").answer;
    let mut names: Vec<_> = page.locks.iter().map(|(name, _)| name.to_string()).collect();
    names.sort();
    assert_eq!(names, ["n", "o"]);
    let force = ForceReleaseRequest::new(name("n"));
    let answer = store.force_release(&force, soon(&store)).await.expect("a reply").answer;
    assert!(matches!(answer, Forced::Removed(_)), "{answer:?}");
    assert!(is_open(&store).await);
    let answer = store.force_release(&force, soon(&store)).await.expect("a reply").answer;
    assert!(matches!(answer, Forced::WasFree), "{answer:?}");
}

#[tokio::test]
async fn latch_and_its_steps_share_a_cluster_slot() {
    let cluster = RedisCluster::start();
    let store = store_at(&cluster.url(), Dialect::RedissonLatch);
    for at in ["a", "b", "c", "{d}e"] {
        assert_eq!(set_count(&store, at, 2).await, None);
        let mut request = AcquireRequest::new(name(at), token(), ttl(60_000));
        request.mode = Mode::CountDown { count: 2 };
        let answer = store.acquire(&request, soon(&store)).await.expect("a reply").answer;
        assert!(matches!(answer, Acquired::Granted(_)), "{answer:?}");
        assert_eq!(set_count(&store, at, 2).await, Some(1));
    }
}
