//! Tests the queue of Redisson's fair lock.

use fencelock_core::{Acquired, Released};
use fencelock_redis::{Dialect, RedisStore};
use fencelock_store::Store as _;
use fencelock_testkit::RedisServer;

use crate::support::{Subscriber, acquire, granted, query, release, soon, store_at, take, token};

fn fair(server: &RedisServer) -> RedisStore {
    store_at(&server.url(), Dialect::RedissonFair)
}

/// No waiter is overtaken, and each is notified on its own channel.
#[tokio::test]
async fn waiters_are_served_in_order_and_can_withdraw() {
    let server = RedisServer::start();
    let store = fair(&server);
    let (subscriber, subscription) = Subscriber::listen(&store).await;
    let holder = token();
    let _ = take(&store, "n", holder).await;
    let mut waiters = Vec::new();
    for _ in 0..3 {
        let waiter = crate::support::queued_request("n", Some(subscription.listener));
        let answer = store.acquire(&waiter, soon(&store)).await.expect("a reply").answer;
        assert!(matches!(answer, Acquired::Queued(_)), "{answer:?}");
        waiters.push(waiter);
    }
    let queue = |server: &RedisServer| -> Vec<String> {
        query(server, &["LRANGE", "redisson_lock_queue:{n}", "0", "-1"])
    };
    assert_eq!(queue(&server).len(), 3);
    assert_eq!(query::<i64>(&server, &["ZCARD", "redisson_lock_timeout:{n}"]), 3);
    let _ = release(&store, "n", waiters[1].token).await.expect("a reply");
    assert_eq!(queue(&server).len(), 2);
    assert_eq!(release(&store, "n", holder).await.expect("a reply"), Released::Held);
    let turn = |at: usize| fencelock_core::Wakeup::Turn(waiters[at].token);
    subscriber.until("the first waiter is notified", |sink| sink.received() == [turn(0)]).await;
    // The lock is free, but reserved for the first waiter.
    for newcomer in
        [acquire(&store, "n", token()).await, store.acquire(&waiters[2], soon(&store)).await]
    {
        let answer = newcomer.expect("a reply").answer;
        assert!(matches!(answer, Acquired::Busy(_) | Acquired::Queued(_)), "{answer:?}");
    }
    let _ = granted(store.acquire(&waiters[0], soon(&store)).await);
    assert_eq!(release(&store, "n", waiters[0].token).await.expect("a reply"), Released::Held);
    subscriber
        .until("the last waiter is notified", |sink| sink.received() == [turn(0), turn(2)])
        .await;
    let _ = granted(store.acquire(&waiters[2], soon(&store)).await);
    assert_eq!(release(&store, "n", waiters[2].token).await.expect("a reply"), Released::Held);
    assert_eq!(query::<Vec<String>>(&server, &["KEYS", "*"]), [""; 0], "nothing is left");
}

#[tokio::test]
async fn dead_waiter_is_skipped_after_its_timeout() {
    let server = RedisServer::builder().clock().start();
    let store = fair(&server);
    let (_subscriber, subscription) = Subscriber::listen(&store).await;
    let holder = token();
    let _ = take(&store, "n", holder).await;
    let dead = crate::support::queued_request("n", Some(subscription.listener));
    let _ = store.acquire(&dead, soon(&store)).await.expect("a reply");
    assert_eq!(release(&store, "n", holder).await.expect("a reply"), Released::Held);
    let next = acquire(&store, "n", token()).await.expect("a reply").answer;
    let Acquired::Busy(busy) = next else { panic!("{next:?}") };
    let left = busy.holder.remaining.expect("the dead waiter's timeout");
    server.clock().advance(left);
    let _ = take(&store, "n", token()).await;
}
