//! Time limits follow the round trip of a slow store, but a stall does not inflate them.

use fencelock::{
    Released,
    store::StoreErrorKind,
    sync::LeaseState,
    testing::{Fault, Operation},
};
use tokio::time::{sleep, timeout};

use super::distant::{connected, measure, quorum, route};
use crate::support::{millis, name, secs, started, take};

#[tokio::test(start_paused = true)]
async fn some_renewal_times_out_early_so_that_a_dead_connection_is_replaced() {
    let (store, client, _) = connected().await;
    let guard = take(client.mutex("job").ttl(secs(30))).await;
    route(&store).delay = secs(3_600);
    sleep(secs(20)).await;
    assert!(route(&store).timeouts > 0 && guard.is_valid());
}

#[tokio::test(start_paused = true)]
async fn usual_delay_of_a_renewal_does_not_make_its_lease_suspect() {
    let (store, client, _) = connected().await;
    route(&store).delay = millis(1_500);
    measure(&client).await;
    let guard = client.mutex("job").ttl(secs(30)).lock().await.unwrap();
    for _ in 0..300 {
        sleep(millis(100)).await;
        assert_eq!(guard.state(), LeaseState::Held);
    }
}

#[tokio::test(start_paused = true)]
async fn failed_renewal_does_not_count_after_a_later_success() {
    let (store, client, _) = connected().await;
    let guard = take(client.mutex("job")).await;
    store.inject(Operation::Renew, Fault::LostRequest);
    let earlier = started(guard.renew(secs(30))).await;
    sleep(millis(100)).await;
    guard.renew(secs(30)).await.unwrap();
    earlier.await.unwrap_err();
    assert_eq!(guard.state(), LeaseState::Held);
}

#[tokio::test(start_paused = true)]
async fn overdue_renewals_do_not_block_their_retries() {
    let (store, client, _) = connected().await;
    let mut guards = Vec::new();
    // Each lease gets its own batch, and the keeper runs four batches at once.
    for lock in ["a", "b", "c", "d"] {
        guards.push(take(client.mutex(lock).ttl(secs(30))).await);
        store.inject(Operation::Renew, Fault::LostRequest);
        sleep(millis(650)).await;
    }
    sleep(secs(40)).await;
    assert!(guards.iter().all(fencelock::Guard::is_valid));
}

#[tokio::test(start_paused = true)]
async fn single_attempt_and_release_get_the_time_of_a_slow_store() {
    let (store, client, _) = connected().await;
    route(&store).delay = millis(2_500);
    measure(&client).await;
    assert_eq!(take(client.mutex("job")).await.release().await, Released::Held);
}

#[tokio::test(start_paused = true)]
async fn waiter_subscribes_to_a_slow_store() {
    let (store, client, other) = connected().await;
    let _held = take(other.mutex("job")).await;
    route(&store).delay = millis(1_500);
    measure(&client).await;
    let _queued = client.mutex("job").enqueue().await.unwrap();
    let memory = &store.inner().memory;
    assert!(memory.with_table(|it| it.wait_queue(&name("job")).any(|it| it.listener.is_some())));
}

#[tokio::test(start_paused = true)]
async fn first_exchange_of_a_detach_gets_the_whole_limit() {
    let (store, client, _) = connected().await;
    // Only a lease that is bound to its process needs a new token.
    route(&store).capabilities.binding = true;
    let guard = take(client.mutex("job")).await;
    // Attempts of one, two and two seconds would all miss this reply.
    route(&store).delay = millis(3_500);
    let _ticket = guard.detach().await.unwrap();
    assert_eq!(store.calls(Operation::ExchangeToken), 1);
}

#[tokio::test(start_paused = true)]
async fn downgrade_adapts_to_a_store_that_has_become_slow() {
    let (store, client, _) = connected().await;
    let writer = client.rwlock("job").write().await.unwrap();
    route(&store).delay = millis(1_500);
    assert!(timeout(secs(3), writer.downgrade()).await.unwrap().is_ok());
}

#[tokio::test(start_paused = true)]
async fn set_across_slots_writes_its_token_to_a_store_that_has_become_slow() {
    let (store, client, _) = connected().await;
    route(&store).delay = millis(10);
    let set = client.mutexes(["a", "b"]).wait(secs(5)).across_slots();
    let (guard, ()) = tokio::join!(set.lock(), async {
        sleep(millis(15)).await;
        route(&store).delay = millis(1_500);
    });
    assert!(guard.unwrap().is_valid() && store.calls(Operation::RaiseFence) > 0);
}

#[tokio::test(start_paused = true)]
async fn release_adapts_to_a_quorum_that_has_become_slow() {
    let (nodes, client, _) = quorum();
    let guard = take(client.mutex("job")).await;
    nodes.iter().for_each(|node| route(node).delay = millis(400));
    assert_eq!(guard.release().await, Released::Held);
}

#[tokio::test(start_paused = true)]
async fn waiter_seldom_polls_a_distant_quorum() {
    let (nodes, client, other) = quorum();
    let _held = take(other.mutex("job").ttl(secs(60))).await;
    nodes.iter().for_each(|node| route(node).delay = millis(200));
    timeout(secs(100), client.mutex("job").lock()).await.unwrap_err();
    let ballots = nodes[0].calls(Operation::Acquire);
    assert!(ballots < 10, "{ballots} ballots");
}

#[tokio::test(start_paused = true)]
async fn past_delay_of_a_quorum_hardly_postpones_the_next_ballot() {
    let (nodes, client, other) = quorum();
    let (held, mutex) = (take(other.mutex("job")).await, client.mutex("job"));
    // Only the first ballot for a contended name is postponed.
    let contended = started(mutex.lock()).await;
    held.release().await;
    contended.await.unwrap().release().await;
    nodes.iter().for_each(|node| route(node).delay = millis(1_500));
    measure(&client).await;
    nodes.iter().for_each(|node| route(node).delay = millis(0));
    assert!(timeout(millis(1_100), mutex.lock()).await.unwrap().is_ok());
}

#[tokio::test(start_paused = true)]
async fn paused_caller_does_not_inflate_the_limit_of_a_release() {
    let (store, client, _) = connected().await;
    route(&store).delay = millis(1);
    let lock = |name| started(take(client.mutex(name).ttl(secs(3_600))));
    let (first, second) = (lock("a").await, lock("b").await);
    sleep(secs(60)).await;
    let (guard, _other) = tokio::join!(first, second);
    store.inject_all(Some(Fault::LostRequest));
    assert_eq!(timeout(secs(16), guard.release()).await, Ok(Released::Unknown));
}

#[tokio::test(start_paused = true)]
async fn wait_reaches_a_store_that_returns_just_before_its_limit() {
    for _ in 0..10 {
        let (store, client, _) = connected().await;
        store.inject_all(Some(Fault::Fail(StoreErrorKind::Unavailable)));
        let call = tokio::spawn(async move { client.mutex("job").wait(secs(30)).lock().await });
        sleep(millis(29_900)).await;
        store.inject_all(None);
        drop(call.await.unwrap().unwrap());
    }
}
