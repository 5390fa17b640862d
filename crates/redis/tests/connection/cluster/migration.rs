//! Tests locks and subscriptions whose slot migrates.

use fencelock_core::{AcquireRequest, Acquired, Inspection, Released, Renewed, Wakeup};
use fencelock_redis::Dialect;
use fencelock_store::{Outcome, Store, StoreErrorKind};
use fencelock_testkit::RedisCluster;

use super::locate;
use crate::support::{
    DIALECTS, Subscriber, acquire, granted, inspect, names, queued_request, release, renew, soon,
    store_at, take, token, ttl,
};

#[tokio::test]
async fn held_lock_follows_its_migrating_slot() {
    let cluster = RedisCluster::start();
    for dialect in DIALECTS {
        let store = store_at(&cluster.url(), dialect);
        let mine = token();
        let _ = take(&store, "job", mine).await;
        let (slot, from) = locate(&cluster, dialect, "job");
        let to = (from + 1) % 3;
        cluster.begin_move(slot, to);
        // The key has not migrated yet, so the old server replies.
        assert!(matches!(renew(&store, "job", mine).await, Ok(Renewed::Extended { .. })));
        cluster.migrate_keys(slot, to);
        // Each request is now redirected with `ASK`.
        for _ in 0..3 {
            assert!(matches!(renew(&store, "job", mine).await, Ok(Renewed::Extended { .. })));
            assert!(matches!(
                acquire(&store, "job", token()).await.map(|r| r.answer),
                Ok(Acquired::Busy(_))
            ));
        }
        assert!(matches!(inspect(&store, "job").await, Inspection::Held(_)));
        cluster.end_move(slot, to);
        // One `MOVED` redirection updates the slot map.
        assert!(matches!(renew(&store, "job", mine).await, Ok(Renewed::Extended { .. })));
        let before = cluster.servers()[from].monitor();
        assert!(matches!(renew(&store, "job", mine).await, Ok(Renewed::Extended { .. })));
        assert_eq!(release(&store, "job", mine).await.ok(), Some(Released::Held));
        let seen = before.take();
        assert!(
            !seen.iter().any(|seen| seen.text().concat().contains("job")),
            "the slot map was updated"
        );
    }
}

/// The server replies `TRYAGAIN` while only one of two names has migrated. The call retries until
/// its deadline, and succeeds once the migration ends.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn partly_migrated_names_wait_for_the_migration() {
    let cluster = RedisCluster::start();
    let store = store_at(&cluster.url(), Dialect::Native);
    let other = token();
    let _ = take(&store, "{pair}:b", other).await;
    assert_eq!(release(&store, "{pair}:b", other).await.ok(), Some(Released::Held));
    let (slot, from) = locate(&cluster, Dialect::Native, "{pair}:a");
    let to = (from + 1) % 3;
    cluster.begin_move(slot, to);
    cluster.migrate_keys(slot, to);
    // The old server now has neither key, and the new one has only `b`.
    let request = AcquireRequest::new(names(&["{pair}:a", "{pair}:b"]), token(), ttl(30_000));
    let short = crate::support::within(&store, 300);
    let error = store.acquire(&request, short).await.expect_err("only one key has migrated");

    // The pauses are random, so the deadline can pass while a retry awaits its reply.
    let was_in_flight = error.to_string().contains("did not reply in time");
    let outcome = if was_in_flight { Outcome::Unknown } else { Outcome::NotDone };
    assert_eq!((error.kind(), error.outcome()), (StoreErrorKind::Unavailable, outcome), "{error}");
    assert!(was_in_flight || error.to_string().contains("is migrating"), "{error}");

    let by = soon(&store);
    let (result, ()) =
        tokio::join!(store.acquire(&request, by), async { cluster.end_move(slot, to) });
    let _ = granted(result);
}

/// The server sends `sunsubscribe` when a slot migrates. That message must not be mistaken for the
/// reply to a request.
#[tokio::test]
async fn migration_breaks_the_subscription_but_keeps_the_queue() {
    let cluster = RedisCluster::start();
    let store = store_at(&cluster.url(), Dialect::Native);
    let (subscriber, subscription) = Subscriber::listen(&store).await;
    let holder = token();
    let _ = take(&store, "job", holder).await;
    let mut waiting = queued_request("job", Some(subscription.listener));
    let queued = store.acquire(&waiting, soon(&store)).await.expect("a reply").answer;
    assert!(matches!(queued, Acquired::Queued(_)), "{queued:?}");
    let (slot, from) = locate(&cluster, Dialect::Native, "job");
    cluster.move_slot(slot, (from + 1) % 3);
    subscriber.until("the subscription breaks", |sink| sink.breaks() == 1).await;
    for _ in 0..20 {
        assert!(matches!(renew(&store, "job", holder).await, Ok(Renewed::Extended { .. })));
    }
    // Subscribe again and refresh the queue entry, as a client would.
    let (subscriber, subscription) = Subscriber::listen(&store).await;
    waiting.listener = Some(subscription.listener);
    match store.acquire(&waiting, soon(&store)).await.expect("a reply").answer {
        Acquired::Queued(queued) => assert_eq!(queued.position, 1),
        other => panic!("the queue entry was lost: {other:?}"),
    }
    assert_eq!(release(&store, "job", holder).await.ok(), Some(Released::Held));
    subscriber
        .until("the new server notifies the waiter", |sink| {
            sink.received().iter().any(|received| matches!(received, Wakeup::Granted(_)))
        })
        .await;
}

/// The source of a migrating slot rejects commands on missing keys, even inside a script. Deleting
/// a key to rewrite it as a hash would therefore lose the lease. The first waiter is instead
/// refused as busy, and enqueues once the key has migrated.
#[tokio::test]
async fn first_waiter_polls_during_a_migration_and_keeps_the_lease() {
    let cluster = RedisCluster::start();
    let store = store_at(&cluster.url(), Dialect::Native);
    let holder = token();
    let _ = take(&store, "job", holder).await;
    let (slot, from) = locate(&cluster, Dialect::Native, "job");
    let to = (from + 1) % 3;
    cluster.begin_move(slot, to);
    let waiting = queued_request("job", None);
    let attempted = store.acquire(&waiting, soon(&store)).await.expect("a reply").answer;
    assert!(matches!(attempted, Acquired::Busy(_)), "{attempted:?}");
    assert!(matches!(renew(&store, "job", holder).await, Ok(Renewed::Extended { .. })));
    cluster.migrate_keys(slot, to);
    let attempted = store.acquire(&waiting, soon(&store)).await.expect("a reply").answer;
    assert!(matches!(attempted, Acquired::Queued(_)), "{attempted:?}");
    // A release on the new server must not skip a waiter that is subscribed on the old one.
    let (_subscriber, subscription) = Subscriber::listen(&store).await;
    let mut waiting = waiting;
    waiting.listener = Some(subscription.listener);
    let attempted = store.acquire(&waiting, soon(&store)).await.expect("a reply").answer;
    assert!(matches!(attempted, Acquired::Queued(_)), "{attempted:?}");
    assert_eq!(release(&store, "job", holder).await.ok(), Some(Released::Held));
    let handed = store.acquire(&waiting, soon(&store)).await.expect("a reply").answer;
    match handed {
        Acquired::Granted(grant) => {
            assert_eq!(grant.novelty, fencelock_core::Novelty::Repeated, "the lock was handed off");
        }
        other => panic!("the waiter was skipped: {other:?}"),
    }
    cluster.end_move(slot, to);
    assert!(matches!(renew(&store, "job", waiting.token).await, Ok(Renewed::Extended { .. })));
}
