//! Tests multi-name locks across Redis Cluster slots, and waiting during a slot migration.
#![cfg(target_os = "linux")]

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use fencelock::{
    Client, ErrorKind, FencingToken, Released, admin::Inspection, error::RetryAdvice,
    sync::AcrossGuard,
};
use fencelock_testkit::RedisCluster;

use crate::support::SHORT_TTL;

/// These names are in three slots, one on each server.
pub(crate) const NAMES: [&str; 3] = ["alpha", "beta", "gamma"];

pub(crate) const SOON: Duration = Duration::from_secs(30);

pub(crate) async fn client(cluster: &RedisCluster) -> Client {
    fencelock::connect(format!("{}?request_timeout=30s", cluster.url())).await.unwrap()
}

/// Waits until all names are free. Dropped guards are released in the background.
pub(crate) async fn all_free(locks: &Client) {
    for name in NAMES {
        let guard = locks.mutex(name).wait(SOON).lock().await.unwrap();
        assert_eq!(guard.release().await, Released::Held);
    }
}

#[tokio::test]
async fn cross_slot_set_requires_across_slots() {
    let cluster = RedisCluster::start();
    let locks = client(&cluster).await;
    let error = locks.mutexes(NAMES).lock().await.unwrap_err();
    assert_eq!((error.kind(), error.retry()), (ErrorKind::CrossSlot, RetryAdvice::Never));
    let said = error.to_string();
    assert!(said.contains("across_slots") && said.contains("`alpha`"), "{said}");
    let one = locks.mutexes(["{t}a", "{t}b"]).lock().await.unwrap();
    assert_eq!(one.release().await, Released::Held);
}

#[tokio::test]
async fn set_raises_the_fencing_token_of_every_name() {
    let cluster = RedisCluster::start();
    let locks = client(&cluster).await;
    // Raise one name's token far above the other servers' clocks.
    let ahead = {
        let guard = locks.mutex("beta").lock().await.unwrap();
        let token = guard.fencing_token().unwrap();
        guard.release().await;
        FencingToken::new(token.as_u64() + 5_000_000).unwrap()
    };
    let guard = locks.mutex("beta").floor(ahead).lock().await.unwrap();
    let before = guard.fencing_token().unwrap();
    assert!(before > ahead);
    guard.release().await;
    let set = locks.mutexes(NAMES).across_slots().lock().await.unwrap();
    let of_set = set.fencing_token().unwrap();
    assert!(of_set > before && set.is_valid());
    assert_eq!(set.names().len(), 3);
    for name in NAMES {
        let Inspection::Held(holder) = locks.inspect(name).await.unwrap() else { panic!("{name}") };
        assert_eq!(holder.fencing_token, Some(of_set), "{name}");
    }
    assert_eq!(set.release().await, Released::Held);
    for name in NAMES {
        let guard = locks.mutex(name).lock().await.unwrap();
        assert!(guard.fencing_token().unwrap() > of_set, "{name}");
        guard.release().await;
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn busy_member_leaves_nothing_behind_needs_extended() {
    let cluster = RedisCluster::start();
    let locks = client(&cluster).await;
    for busy in NAMES {
        let holder = locks.mutex(busy).lock().await.unwrap();
        let set = locks.mutexes(NAMES).across_slots();
        assert!(set.try_lock().await.unwrap_err().is_busy());
        let set = locks.mutexes(NAMES).wait(Duration::from_secs(1)).across_slots();
        let error = set.lock().await.unwrap_err();
        assert!(error.is_wait_expired(), "{error}");
        assert!(holder.is_valid());
        holder.release().await;
        all_free(&locks).await;
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn set_is_lost_with_any_of_its_members_needs_extended() {
    let cluster = RedisCluster::start();
    let locks = client(&cluster).await;
    for taken in NAMES {
        let set = locks.mutexes(NAMES).ttl(SHORT_TTL).across_slots();
        let set = set.lock().await.unwrap();
        locks.danger().force_release(taken).await.unwrap();
        let lost = tokio::time::timeout(SOON, set.lost()).await;
        lost.expect("a renewal notices the loss");
        assert!(!set.is_valid() && set.validity_left().is_zero());
        drop(set);
        all_free(&locks).await;
    }
}

/// Two clients repeatedly lock the same three names in opposite order.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sets_in_opposite_order_do_not_deadlock() {
    const ROUNDS: u64 = 15;
    let cluster = RedisCluster::start();
    let (inside, last) = (Arc::new(AtomicU64::new(0)), Arc::new(AtomicU64::new(0)));
    let contend = |locks: Client, names: [&'static str; 3]| {
        let (inside, last) = (Arc::clone(&inside), Arc::clone(&last));
        tokio::spawn(async move {
            for _ in 0..ROUNDS {
                let set: AcrossGuard =
                    locks.mutexes(names).wait(SOON).across_slots().lock().await.unwrap();
                assert_eq!(inside.fetch_add(1, Ordering::SeqCst), 0, "two holds overlap");
                let token = set.fencing_token().unwrap().as_u64();
                assert!(last.swap(token, Ordering::SeqCst) < token, "fencing tokens increase");
                tokio::task::yield_now().await;
                inside.fetch_sub(1, Ordering::SeqCst);
                assert_eq!(set.release().await, Released::Held);
            }
        })
    };
    let one = contend(client(&cluster).await, ["alpha", "beta", "gamma"]);
    let other = contend(client(&cluster).await, ["gamma", "beta", "alpha"]);
    one.await.unwrap();
    other.await.unwrap();
}

#[tokio::test]
async fn work_under_a_set_is_dropped_when_a_member_is_lost() {
    let cluster = RedisCluster::start();
    let locks = client(&cluster).await;
    let set = locks.mutexes(NAMES).ttl(SHORT_TTL).across_slots();
    let inside = locks.clone();
    let nested = set
        .run(|held| async move {
            assert!(held.is_valid() && held.fencing_token().is_some());
            inside.mutex("beta").lock().await.unwrap_err().is_already_held()
        })
        .await;
    assert!(nested.unwrap(), "nesting is detected for a name of the set");
    all_free(&locks).await;
    let thief = locks.clone();
    let work = set.run(|_| async move {
        thief.danger().force_release("beta").await.unwrap();
        std::future::pending::<()>().await;
    });
    let result = tokio::time::timeout(SOON, work).await.expect("a renewal notices the loss");
    assert!(result.unwrap_err().is_lost());
    all_free(&locks).await;
}

/// The stand-in for the endpoint is a cluster node with all slots, which hides its mode.
#[tokio::test]
async fn across_slots_works_at_once_on_a_sharded_endpoint() {
    let server = fencelock_testkit::RedisServer::builder().config("cluster-enabled", "yes");
    let server = server.acl_user("app", "on >p ~* &* +@all -info").start();
    server.cli(&["CLUSTER", "ADDSLOTSRANGE", "0", "16383"]);
    fencelock_testkit::eventually(Duration::from_secs(60), "all slots are served", || {
        format!("{:?}", server.cli(&["CLUSTER", "INFO"])).contains("cluster_state:ok")
    });
    let locks = fencelock::connect(server.url_as("app", "p")).await.expect("the client connects");
    let _guard =
        locks.mutexes(["a", "b"]).across_slots().lock().await.expect("the lock is granted");
    for name in ["a", "b"] {
        assert!(locks.mutex(name).try_lock().await.unwrap_err().is_busy());
    }
}
