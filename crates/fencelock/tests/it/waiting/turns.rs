//! A client stops passing a lease among its tasks soon after another client begins to wait.

use std::{pin::pin, time::Duration};

use fencelock::{Client, Mutex};
use futures_util::future::join_all;
use tokio::{sync::Notify, time::sleep};

use crate::support::{TestStore, memory_clients, millis, poll_once, secs};

/// Longer than a turn, and shorter than the time after which a local waiter asks the store.
const HOLD: Duration = Duration::from_millis(300);

/// No renewal reports the other waiter during a test.
fn job(client: &Client) -> Mutex {
    client.mutex("job").ttl(secs(600)).claim(secs(600))
}

async fn tasks_that_start_together_give_way(store: &TestStore) {
    let [busy, other] = [store.tolerant_client(), store.tolerant_client()];
    other.connect_now().await.unwrap();
    // The tasks queue behind this guard, so the request after its release asks for spare tokens.
    let first = job(&busy).ttl(secs(601)).lock().await.unwrap();

    let holds = std::cell::Cell::new(0);
    let has_begun = Notify::new();
    let work = async |_| {
        for _ in 0..20 {
            let guard = job(&busy).lock().await.unwrap();
            holds.set(holds.get() + 1);
            has_begun.notify_one();
            sleep(HOLD).await;
            guard.release().await;
        }
    };
    let overtake = async {
        first.release().await;
        has_begun.notified().await;
        drop(job(&other).lock().await.unwrap());
    };
    tokio::select! {
        biased;
        _ = join_all((0..4).map(work)) => {}
        () = overtake => {}
    }

    // After 32 holds, the request for more tokens would also reveal the waiter.
    assert!(holds.get() < 30, "{} holds on {busy:?}", holds.get());
}

#[tokio::test]
async fn lease_with_spare_tokens_hears_of_a_waiter() {
    for store in TestStore::all() {
        tasks_that_start_together_give_way(&store).await;
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn lease_with_spare_tokens_hears_of_a_waiter_needs_postgres() {
    tasks_that_start_together_give_way(&TestStore::postgres()).await;
}

/// Lets a call take its place in a queue.
async fn settle(call: impl Future) {
    assert!(tokio::time::timeout(millis(10), call).await.is_err());
}

#[tokio::test(start_paused = true)]
async fn waiter_that_arrives_during_a_hand_off_ends_the_turn() {
    let (_store, busy, other) = memory_clients();
    let [busy, other] = [job(&busy), job(&other)];
    let held = other.lock().await.unwrap();
    let mut head = pin!(busy.lock());
    let mut follower = pin!(busy.lock());
    assert!(poll_once(&mut head).is_none() && poll_once(&mut follower).is_none());
    settle(&mut head).await;

    // The head is not polled, so it has yet to see its grant when the other client queues again.
    held.release().await;
    let mut again = pin!(other.lock());
    settle(&mut again).await;

    let guard = head.await.unwrap();
    sleep(HOLD).await;
    guard.release().await;

    settle(&mut follower).await;
    again.await.unwrap().release().await;
}

#[tokio::test]
async fn uncontended_lock_does_not_listen() {
    let store = TestStore::redis("native");
    let client = store.tolerant_client();
    job(&client).run(|_| sleep(HOLD)).await.unwrap();

    let before = store.requests();
    job(&client).run(|_| sleep(HOLD)).await.unwrap();

    assert_eq!(store.requests() - before, 2);
    assert!(format!("{client:?}").contains("runtimes: 0"), "{client:?}");
}
