//! Callers with their own timeout do not harm those without one.

use std::{sync::Arc, time::Duration};

use fencelock::{
    Client,
    testing::{Fault, Operation},
};
use fencelock_store::{FaultyStore, MemoryStore};
use tokio::time::{Instant, sleep, timeout};

use crate::support::{TestStore, millis, secs, take, waiting};

const TIMEOUT: Duration = Duration::from_millis(800);

/// Returns a client whose last grants of `job` all came after their callers' timeout.
async fn after_wasted_turns() -> Client {
    let store = FaultyStore::new(MemoryStore::new());
    let client = Client::with_store(Arc::new(store.clone()));
    for _ in 0..4 {
        store.inject(Operation::Acquire, Fault::HoldReply);
        timeout(TIMEOUT, client.mutex("job").lock()).await.unwrap_err();
    }
    client
}

#[tokio::test(start_paused = true)]
async fn call_that_outlives_an_inferred_timeout_queues_again_and_ends_the_inference() {
    let client = after_wasted_turns().await;
    let held = take(client.mutex("job")).await;
    let mut calls = Vec::new();
    for at_the_timeout in [0, 2] {
        let mutex = client.mutex("job").strict_fifo();
        calls.push(tokio::spawn(async move { mutex.run(|_| async {}).await }));
        sleep(TIMEOUT).await;
        assert_eq!(waiting(&client, "job").await, at_the_timeout);
        sleep(TIMEOUT / 2).await;
    }
    held.release().await;
    for call in calls {
        call.await.unwrap().unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn inferred_timeout_does_not_change_a_wait_limit() {
    for limit in [millis(700), millis(900), secs(5)] {
        let client = after_wasted_turns().await;
        let (_held, start) = (take(client.mutex("job")).await, Instant::now());
        assert!(client.mutex("job").wait(limit).lock().await.unwrap_err().is_wait_expired());
        assert!(start.elapsed().abs_diff(limit) < millis(5), "{:?}", start.elapsed());
    }
}

#[tokio::test(start_paused = true)]
async fn timeouts_behind_a_long_holder_cost_no_other_call_its_position() {
    let client = TestStore::memory().client();
    let _held = take(client.mutex("job")).await;
    let mutex = client.mutex("job").strict_fifo();
    for _ in 0..10 {
        timeout(TIMEOUT, mutex.lock()).await.unwrap_err();
    }
    tokio::spawn(async move { mutex.lock().await });
    for _ in 0..20 {
        sleep(TIMEOUT / 8).await;
        assert_eq!(waiting(&client, "job").await, 1);
    }
}

#[tokio::test(start_paused = true)]
async fn calls_get_their_whole_timeout_again_once_the_queue_has_drained() {
    let mutex = after_wasted_turns().await.mutex("job");
    let first = mutex.run(|_| sleep(TIMEOUT - millis(20)));
    let second = async {
        sleep(millis(5)).await;
        timeout(TIMEOUT, mutex.lock()).await
    };
    let (first, second) = tokio::join!(first, second);
    assert!(first.is_ok() && matches!(second, Ok(Ok(_))), "{second:?}");
}
