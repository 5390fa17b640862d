//! Tests that the calls which wait for a semaphore outlast a change of its limit.

use std::time::Duration;

use fencelock::{Client, Semaphore, config::RetryStrategy};
use tokio::{sync::mpsc, task::JoinSet};

use super::real_stores::soon;
use crate::support::{TestStore, secs, until_async};

/// More than a client lets wait at the store.
const TASKS: usize = 40;

/// Starts a task that waits for one permit and releases it, and returns once the task waits.
async fn start_waiter(tasks: &mut JoinSet<()>, pool: &Semaphore) {
    let (busy, mut is_busy) = mpsc::unbounded_channel();
    let pool = pool.clone().on_busy(move |_| _ = busy.send(()));
    tasks.spawn(async move { drop(pool.acquire().await.unwrap()) });
    soon("the task waits", is_busy.recv()).await.unwrap();
}

async fn waiters_adopt_the_limit(client: &Client, resizer: &Client) {
    let poll = RetryStrategy::fixed(Duration::from_millis(20));
    for (name, limit) in [("raised", 3), ("lowered", 1)] {
        let pool = client.semaphore(name, 2).ttl(secs(600));
        let held = pool.acquire_many(2).await.unwrap();
        let mut tasks = JoinSet::new();
        for _ in 0..TASKS {
            start_waiter(&mut tasks, &pool).await;
        }
        start_waiter(&mut tasks, &pool.clone().retry(poll.clone())).await;
        resizer.semaphore(name, limit).set_limit(limit).await.unwrap();
        // The higher limit has room beside the holder.
        let _held = (limit > 2).then_some(held);
        soon("every waiter is served", tasks.join_all()).await;
        let late = pool.acquire().await.unwrap_err();
        assert_eq!(late.stored_limit(), Some(limit), "a later call must state the new limit");
    }
}

async fn queue_keeps_its_order_but_not_what_cannot_fit(store: &TestStore) {
    let client = store.tolerant_client();
    let pool = client.semaphore("order", 3).ttl(secs(600));
    let held = pool.acquire_many(3).await.unwrap();
    let mut large = pool.enqueue_many(3).await.unwrap();
    let mut first = pool.enqueue_many(2).await.unwrap();
    let mut second = pool.enqueue_many(2).await.unwrap();
    pool.set_limit(2).await.unwrap();
    let error = soon("the large request fails", large.granted()).await.unwrap_err();
    assert!(error.to_string().contains("limit is 2, so 3 cannot be granted"), "{error}");
    assert_eq!(client.details("order").await.unwrap().waiting, 2);
    held.release().await;
    soon("the first is served", first.granted()).await.unwrap().release().await;
    soon("the second is served", second.granted()).await.unwrap().release().await;
}

async fn resize(store: &TestStore) {
    waiters_adopt_the_limit(&store.tolerant_client(), &store.tolerant_client()).await;
    queue_keeps_its_order_but_not_what_cannot_fit(store).await;
}

#[tokio::test]
async fn resize_keeps_the_queue() {
    for store in TestStore::all() {
        resize(&store).await;
    }
    let store = TestStore::redis("redisson-permits");
    waiters_adopt_the_limit(&store.tolerant_client(), &store.tolerant_client()).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn resize_keeps_the_queue_needs_extended_needs_postgres() {
    resize(&TestStore::postgres()).await;
    resize(&TestStore::pgbouncer()).await;
}

#[tokio::test]
async fn wrong_limit_is_not_adopted_by_waiting_locally() {
    let store = TestStore::redis("native");
    let client = store.tolerant_client();
    client.semaphore("k", 5).set_limit(5).await.unwrap();
    let mut tasks = JoinSet::new();
    for _ in 0..TASKS {
        let pool = client.semaphore("k", 2);
        tasks.spawn(async move { pool.acquire().await.unwrap_err().stored_limit() });
    }
    assert_eq!(tasks.join_all().await, [Some(5); TASKS]);
}

#[tokio::test]
#[ignore = "slow"]
async fn later_call_does_not_join_the_calls_that_adopted_a_limit_needs_extended() {
    let store = TestStore::redis("native");
    let client = store.tolerant_client();
    let pool = client.semaphore("k", 2).ttl(secs(600));
    let _held = pool.acquire_many(2).await.unwrap();
    let mut tasks = JoinSet::new();
    for _ in 0..TASKS {
        start_waiter(&mut tasks, &pool).await;
    }
    pool.set_limit(1).await.unwrap();
    let late = pool.wait(Duration::from_millis(100));
    until_async("a waiter has seen the new limit", async || {
        late.acquire().await.unwrap_err().stored_limit() == Some(1)
    })
    .await;
    assert!(tasks.try_join_next().is_none());
}
