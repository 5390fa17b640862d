//! Only a few of a client's readers, permit requests and re-entrant waiters wait at the store.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use fencelock::{Client, config::Renew, token::ChosenToken};
use tokio::task::JoinSet;

use crate::support::{LONG_TIMEOUT, TestStore, started, until_async, waiting};

const AT_THE_STORE: u32 = 16;

type Order = Arc<Mutex<Vec<u32>>>;

/// Queues a task for each of `ids` at a semaphore with one permit.
async fn queue_up(client: &Client, ids: std::ops::Range<u32>, order: &Order) -> JoinSet<()> {
    let mut tasks = JoinSet::new();
    for id in ids {
        let (semaphore, order) = (client.semaphore("job", 1), Arc::clone(order));
        let work = async move |_| order.lock().unwrap().push(id);
        tasks.spawn(started(async move { semaphore.run(work).await.unwrap() }).await);
    }
    tasks
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_client_is_fifo_and_clients_take_turns() {
    for store in TestStore::with_queue() {
        let (first, second, order) =
            (store.tolerant_client(), store.tolerant_client(), Order::default());
        let permit = first.semaphore("job", 1).acquire().await.unwrap();
        second.connect_now().await.unwrap();
        let early = queue_up(&first, 0..200, &order).await;
        until_async("a limited number wait at the store", async || {
            waiting(&first, "job").await == AT_THE_STORE
        })
        .await;
        let late = queue_up(&second, 1_000..1_200, &order).await;
        until_async("both waiters are queued", async || {
            waiting(&first, "job").await == 2 * AT_THE_STORE
        })
        .await;
        permit.release().await;
        tokio::join!(early.join_all(), late.join_all());
        let order = order.lock().unwrap().clone();
        let (early, late): (Vec<u32>, Vec<u32>) = order.iter().partition(|id| **id < 1_000);
        assert!(early.is_sorted() && late.is_sorted(), "{order:?}");
        assert_eq!(order[AT_THE_STORE as usize], 1_000, "{order:?}");
    }
}

#[tokio::test]
async fn local_waiter_reports_the_holder_and_an_impossible_request_fails_at_once() {
    for store in TestStore::with_queue() {
        let client = store.tolerant_client();
        let _permit = client.semaphore("job", 1).acquire().await.unwrap();
        let _tasks = queue_up(&client, 0..100, &Order::default()).await;
        until_async("a limited number wait at the store", async || {
            waiting(&client, "job").await == AT_THE_STORE
        })
        .await;
        let brief = client.semaphore("job", 1).wait(Duration::from_millis(600));
        let error = brief.acquire().await.unwrap_err();
        assert!(error.is_wait_expired() && error.holder().is_some(), "{error}");
        assert_eq!(
            client.semaphore("job", 2).acquire_many(2).await.unwrap_err().stored_limit(),
            Some(1)
        );
    }
}

#[tokio::test]
async fn writer_does_not_overtake_readers_that_wait_locally() {
    for store in TestStore::with_queue() {
        let (client, order) = (store.tolerant_client(), Order::default());
        client.connect_now().await.unwrap();
        let holder = store.tolerant_client();
        let writer = holder.rwlock("job").write().await.unwrap();
        let mut tasks = JoinSet::new();
        for id in 0..=100 {
            let (lock, order) = (client.rwlock("job"), Arc::clone(&order));
            let note = move || order.lock().unwrap().push(id);
            let task = async move {
                match id {
                    100 => lock.write().await.map(|_guard| note()).unwrap(),
                    _ => lock.read().await.map(|_guard| note()).unwrap(),
                }
            };
            tasks.spawn(started(task).await);
        }
        until_async("a limited number wait at the store", async || {
            waiting(&client, "job").await == AT_THE_STORE
        })
        .await;
        writer.release().await;
        tasks.join_all().await;
        assert_eq!(order.lock().unwrap().last(), Some(&100));
    }
}

#[tokio::test]
async fn owner_reenters_past_a_full_local_queue() {
    let others = [TestStore::redis("redisson"), TestStore::quorum().await];
    for store in TestStore::with_queue().into_iter().chain(others) {
        let (client, elsewhere) = (store.tolerant_client(), store.tolerant_client());
        let outer = elsewhere.reentrant("job", "owner").ttl(LONG_TIMEOUT).lock().await.unwrap();
        let mut others = JoinSet::new();
        for index in 0..100 {
            let other = client.reentrant("job", format!("other-{index}"));
            others.spawn(started(async move { other.run(|_| async {}).await.unwrap() }).await);
        }
        let inner = client.reentrant("job", "owner").wait(LONG_TIMEOUT / 2).lock().await.unwrap();
        assert!(others.try_join_next().is_none());
        inner.release().await;
        outer.release().await;
        others.join_all().await;
    }
}

#[tokio::test]
async fn waiter_retakes_the_lock_from_a_predecessor_with_its_token() {
    let others = [TestStore::redis("redislock"), TestStore::quorum().await];
    for store in TestStore::with_queue().into_iter().chain(others) {
        let mutex =
            || store.tolerant_client().mutex("job").ttl(LONG_TIMEOUT).renewal(Renew::Manual);
        let first = mutex();
        let holder = first.lock().await.unwrap();
        let (busy, mut is_busy) = tokio::sync::mpsc::unbounded_channel();
        let mut waiters = JoinSet::new();
        for _ in 0..2 {
            let busy = busy.clone();
            let waiter =
                mutex().chosen_token(ChosenToken::new("worker-1").unwrap()).wait(LONG_TIMEOUT / 2);
            let waiter = waiter.on_busy(move |_| _ = busy.send(()));
            waiters.spawn(async move { waiter.lock().await.unwrap() });
            is_busy.recv().await;
        }
        holder.release().await;
        // Both guards are kept, so the second grant can only be a re-take.
        assert_eq!(waiters.join_all().await.len(), 2);
    }
}
