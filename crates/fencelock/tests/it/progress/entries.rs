//! Which waiters reach the store, in what order, and how long their queue entries last.

use std::time::Duration;

use fencelock::{
    Client, Guard, Mutex,
    testing::{Fault, Operation},
};
use futures_util::future::join_all;
use tokio::{
    task::JoinHandle,
    time::{sleep, timeout},
};

use super::distant::{Node, connected, measure, route};
use crate::support::{TestStore, is_free, millis, name, secs, started, take, waiting};

/// Starts a task that waits for `mutex`, and lets it run for a millisecond.
async fn spawn(mutex: Mutex) -> JoinHandle<Result<Guard, fencelock::Error>> {
    let task = tokio::spawn(async move { mutex.lock().await });
    sleep(millis(1)).await;
    task
}

/// Fills the client's window with requests. Each leaves it when its future is awaited.
async fn fill_window(store: &Node, client: &Client) -> Vec<impl Future<Output = Guard> + use<>> {
    let mut requests = Vec::new();
    for lock in 0..128 {
        store.inject(Operation::Acquire, Fault::HoldReply);
        requests.push(started(take(client.mutex(format!("filler:{lock}")))).await);
        tokio::task::yield_now().await;
    }
    store.resume();
    requests
}

fn lifetimes(store: &Node) -> Vec<Duration> {
    let memory = &store.inner().memory;
    memory.with_table(|table| table.wait_queue(&name("job")).map(|entry| entry.live).collect())
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn many_strict_waiters_reach_only_a_store_that_can_keep_their_order_needs_extended() {
    for (dialect, expected) in [("native", 1_024), ("redisson-fair", 1_024), ("plain", 16)] {
        let (store, client, _) = connected().await;
        route(&store).capabilities = TestStore::redis(dialect).client().capabilities();
        // A failure makes each admitted waiter pause after one request.
        store.inject_all(Some(Fault::Fail(fencelock::store::StoreErrorKind::Unavailable)));
        let mutex = client.mutex("job").strict_fifo();
        let _waiters = join_all((0..1_100).map(|_| started(mutex.lock()))).await;
        assert_eq!(store.calls(Operation::Acquire), expected, "{dialect}");
    }
}

#[tokio::test(start_paused = true)]
async fn sets_across_slots_mostly_wait_in_the_client() {
    let (_, client, other) = connected().await;
    let _held = take(other.mutex("a")).await;
    let set = client.mutexes(["a", "b"]).across_slots();
    let _waiters = join_all((0..30).map(|_| started(set.lock()))).await;
    assert_eq!(waiting(&other, "a").await, 16);
}

#[tokio::test(start_paused = true)]
async fn woken_waiter_goes_before_the_heartbeats_in_a_full_window() {
    let (store, client, other) = connected().await;
    let held = take(other.mutex("a")).await;
    // A set needs a request of its own to take its turn.
    let set = client.mutexes(["a", "b"]);
    let mut queue = Vec::new();
    for _ in 0..40 {
        queue.push(set.enqueue().await.unwrap());
    }
    sleep(secs(10)).await;
    let mut requests = fill_window(&store, &client).await;
    let (front, back) = queue.split_at_mut(20);
    let _heartbeats = join_all(back.iter_mut().map(|it| started(it.granted()))).await;
    held.release().await;
    let first = started(front[0].granted()).await;
    let _guards = join_all(requests.drain(..2)).await;
    assert!(timeout(millis(1), first).await.unwrap().is_ok());
}

#[tokio::test(start_paused = true)]
async fn hand_off_ends_the_wait_of_a_heartbeat_for_a_full_window() {
    let (store, client, other) = connected().await;
    let (held, rival) = (take(other.mutex("job")).await, other.mutex("job"));
    let ahead = join_all((0..20).map(|_| rival.enqueue())).await;
    let mut queued = client.mutex("job").enqueue().await.unwrap();
    drop(ahead);
    sleep(secs(10)).await;
    let _requests = fill_window(&store, &client).await;
    let heartbeat = started(queued.granted()).await;
    held.release().await;
    assert!(timeout(millis(1), heartbeat).await.unwrap().is_ok());
}

#[tokio::test(start_paused = true)]
async fn wait_for_a_full_window_does_not_prolong_an_entry() {
    let (store, client, other) = connected().await;
    let _held = take(other.mutex("job")).await;
    // This subscribes, so that the waiter sends only one request.
    drop(client.mutex("job").enqueue().await.unwrap());
    let requests = fill_window(&store, &client).await;
    let _waiter = spawn(client.mutex("job").wait(millis(400))).await;
    sleep(millis(4)).await;
    let _guards = join_all(requests).await;
    sleep(millis(1)).await;
    let lifetimes = lifetimes(&store);
    assert!(matches!(lifetimes[..], [live] if live <= millis(395)), "{lifetimes:?}");
}

#[tokio::test(start_paused = true)]
async fn lifetime_of_an_entry_is_rounded_up_to_a_millisecond() {
    let (store, client, other) = connected().await;
    let _held = take(other.mutex("job")).await;
    let _waiter = spawn(client.mutex("job").wait(Duration::from_micros(9_500))).await;
    assert_eq!(lifetimes(&store), [millis(10)]);
}

#[tokio::test(start_paused = true)]
async fn wait_shorter_than_a_round_trip_leaves_no_entry_to_withdraw() {
    let (store, client, other) = connected().await;
    let _held = take(other.mutex("job")).await;
    route(&store).delay = millis(100);
    measure(&client).await;
    let releases = store.calls(Operation::Release);
    assert!(client.mutex("job").wait(millis(50)).lock().await.unwrap_err().is_wait_expired());
    sleep(secs(1)).await;
    assert_eq!(store.calls(Operation::Release), releases);
}

#[tokio::test(start_paused = true)]
async fn enqueued_entry_outlives_the_wait_limit() {
    let (_, client, other) = connected().await;
    let held = take(other.mutex("job")).await;
    let _queued = client.mutex("job").wait(secs(1)).enqueue().await.unwrap();
    sleep(secs(2)).await;
    held.release().await;
    assert!(!is_free(&other, "job").await);
}

#[tokio::test(start_paused = true)]
async fn party_of_a_barrier_counts_until_its_wait_ends() {
    let (store, client, other) = connected().await;
    route(&store).delay = millis(100);
    measure(&client).await;
    let party = |client: &Client| client.barrier("start", 2).wait_limit(millis(450));
    let (early, late) = (party(&client), party(&other));
    let (early, late) = tokio::join!(early.wait(), async {
        sleep(millis(400)).await;
        late.wait().await
    });
    assert_eq!(early.unwrap().number(), late.unwrap().number());
}

#[tokio::test(start_paused = true)]
async fn inherited_entry_outlives_the_wait_of_its_first_owner() {
    let (_, client, other) = connected().await;
    let held = take(other.mutex("job")).await;
    let first = spawn(client.mutex("job").wait(millis(400))).await;
    let next = spawn(client.mutex("job")).await;
    first.abort();
    sleep(secs(1)).await;
    held.release().await;
    assert!(timeout(millis(1), next).await.unwrap().unwrap().is_ok());
}

#[tokio::test(start_paused = true)]
async fn waiter_that_is_not_queued_retakes_the_lock_with_its_chosen_token() {
    let (store, client, other) = connected().await;
    let mutex = |client: &Client| client.mutex("job").chosen_token("mine".parse().unwrap());
    let held = take(other.mutex("job")).await;
    route(&store).is_crowded = true;
    let waiter = spawn(mutex(&client).wait(secs(2))).await;
    held.release().await;
    let _predecessor = take(mutex(&other)).await;
    assert!(waiter.await.unwrap().unwrap().is_valid());
}
