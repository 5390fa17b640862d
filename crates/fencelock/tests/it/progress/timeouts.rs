//! Callers with their own timeout do not harm those without one.

use std::time::Duration;

use fencelock::{
    Client, Wait,
    config::Renew,
    registry::{Registry, RegistrySettings},
    store::StoreErrorKind,
    testing::{Fault, Operation},
};
use tokio::time::{Instant, sleep, timeout};

use super::distant::{Node, connected, route};
use crate::support::{TestStore, millis, secs, started, take, waiting};

const TIMEOUT: Duration = Duration::from_millis(800);

/// Returns a client whose last grants of `job` all came after their callers' timeout.
async fn after_wasted_turns(wait: impl Into<Wait>) -> Client {
    let (store, client, _) = connected().await;
    waste_turns(&store, &client, wait.into()).await;
    client
}

async fn waste_turns(store: &Node, client: &Client, wait: Wait) {
    for _ in 0..4 {
        store.inject(Operation::Acquire, Fault::HoldReply);
        timeout(TIMEOUT, client.mutex("job").wait(wait).lock()).await.unwrap_err();
    }
}

#[tokio::test(start_paused = true)]
async fn call_that_outlives_an_inferred_timeout_queues_again_and_ends_the_inference() {
    let client = after_wasted_turns(Wait::Forever).await;
    let held = take(client.mutex("job")).await;
    let mut calls = Vec::new();
    for at_the_timeout in [0, 2] {
        let lock = client.rwlock("job");
        calls.push(tokio::spawn(async move { lock.read().await.map(drop) }));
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
async fn inferred_timeout_applies_only_to_calls_with_the_same_wait_limit() {
    let waits = [Wait::Forever, Wait::For(secs(2)), Wait::For(secs(3))];
    for (cancelled, wait) in waits.into_iter().flat_map(|first| waits.map(|it| (first, it))) {
        for is_composite in [false, true] {
            let client = after_wasted_turns(cancelled).await;
            let _held = take(client.mutex("job")).await;
            let mutex = client.mutex("job").wait(wait);
            let all = client.all_of([client.mutex("free").into(), mutex.clone().into()]).wait(wait);
            tokio::spawn(async move {
                if is_composite { drop(all.lock().await) } else { drop(mutex.lock().await) }
            });
            sleep(TIMEOUT).await;
            let expected = u32::from(wait != cancelled);
            assert_eq!(waiting(&client, "job").await, expected, "{wait:?} after {cancelled:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn strict_call_or_chosen_token_keeps_its_position_through_an_inferred_timeout() {
    let client = after_wasted_turns(Wait::Forever).await;
    let mutex = client.mutex("job");
    let _held = take(mutex.clone()).await;
    for mutex in [mutex.clone().strict_fifo(), mutex.chosen_token("mine".parse().unwrap())] {
        let call = tokio::spawn(async move { mutex.lock().await });
        for _ in 0..40 {
            sleep(TIMEOUT / 20).await;
            assert_eq!(waiting(&client, "job").await, 1);
        }
        call.abort();
    }
}

#[tokio::test(start_paused = true)]
async fn registry_call_that_has_outlived_an_inferred_timeout_keeps_its_turn() {
    let client = after_wasted_turns(secs(5)).await;
    let held = take(client.mutex("job")).await;
    let registry = Registry::new(client, "", RegistrySettings::default());
    let call = || {
        let lock = registry.obtain("job");
        tokio::spawn(async move { lock.lock_within(secs(5)).await })
    };
    // A prompt grant would end the inference.
    let holder = call();
    sleep(TIMEOUT / 4).await;
    drop(held);
    let (held, first) = (holder.await.unwrap().unwrap(), call());
    sleep(TIMEOUT * 2).await;
    let _second = call();
    sleep(millis(1)).await;
    drop(held);
    assert!(first.await.unwrap().is_ok());
}

#[tokio::test(start_paused = true)]
async fn inferred_timeout_does_not_hide_a_permanent_error() {
    let (store, client, other) = connected().await;
    waste_turns(&store, &client, Wait::Forever).await;
    sleep(millis(1)).await;
    let _permit = other.semaphore("job", 2).acquire().await.unwrap();
    route(&store).delay = millis(1);
    let semaphore = client.semaphore("job", 3);
    let call = started(semaphore.acquire_many(3)).await;
    sleep(TIMEOUT - millis(10)).await;
    let result = timeout(millis(10), call).await;
    assert_eq!(result.unwrap().unwrap_err().stored_limit(), Some(2));
}

#[tokio::test(start_paused = true)]
async fn inferred_timeout_does_not_change_a_wait_limit() {
    for limit in [millis(900), secs(5)] {
        let client = after_wasted_turns(limit).await;
        let (_held, start) = (take(client.mutex("job")).await, Instant::now());
        assert!(client.mutex("job").wait(limit).lock().await.unwrap_err().is_wait_expired());
        assert!(start.elapsed().abs_diff(limit) < millis(5), "{:?}", start.elapsed());
    }
}

#[tokio::test(start_paused = true)]
async fn timeouts_behind_a_long_holder_cost_no_other_call_its_position() {
    let client = TestStore::memory().client();
    let _held = take(client.mutex("job")).await;
    let lock = client.rwlock("job");
    for _ in 0..10 {
        timeout(TIMEOUT, lock.read()).await.unwrap_err();
    }
    tokio::spawn(async move { lock.read().await });
    for _ in 0..20 {
        sleep(TIMEOUT / 8).await;
        assert_eq!(waiting(&client, "job").await, 1);
    }
}

#[tokio::test(start_paused = true)]
async fn calls_get_their_whole_timeout_again_once_the_queue_has_drained() {
    let mutex = after_wasted_turns(Wait::Forever).await.mutex("job");
    let first = mutex.run(|_| sleep(TIMEOUT - millis(20)));
    let second = async {
        sleep(millis(5)).await;
        timeout(TIMEOUT, mutex.lock()).await
    };
    let (first, second) = tokio::join!(first, second);
    assert!(first.is_ok() && matches!(second, Ok(Ok(_))), "{second:?}");
}

#[tokio::test(start_paused = true)]
async fn claim_that_is_not_extended_in_time_counts_as_a_wasted_turn() {
    let (store, client, other) = connected().await;
    let mutex = client.mutex("job").renewal(Renew::Manual);
    for _ in 0..4 {
        let held = other.mutex("job").lock().await.unwrap();
        store.inject(Operation::Renew, Fault::HoldReply);
        let release = async {
            sleep(TIMEOUT / 2).await;
            held.release().await
        };
        tokio::join!(timeout(TIMEOUT, mutex.lock()), release).0.unwrap_err();
    }
    let _held = other.mutex("job").lock().await.unwrap();
    tokio::spawn(async move { mutex.lock().await });
    sleep(TIMEOUT).await;
    assert_eq!(waiting(&other, "job").await, 0);
}

#[tokio::test(start_paused = true)]
async fn inference_outlasts_a_reentry_and_the_cancellations_of_other_names() {
    let client = after_wasted_turns(Wait::Forever).await;
    let own = client.reentrant("job", "owner");
    let _holds = (own.try_lock().await.unwrap(), own.lock().await.unwrap());
    for index in 0..1_100 {
        let other = client.mutex(format!("other:{index}"));
        let _held = take(other.clone()).await;
        drop(started(other.lock()).await);
    }
    let mutex = client.mutex("job");
    tokio::spawn(async move { mutex.lock().await });
    sleep(TIMEOUT).await;
    assert_eq!(waiting(&client, "job").await, 0);
}

#[tokio::test(start_paused = true)]
async fn prompt_grant_to_an_earlier_owner_ends_the_inference() {
    let client = after_wasted_turns(Wait::Forever).await;
    let own = client.reentrant("job", "owner");
    drop(own.try_lock().await.unwrap());
    let _held = own.lock().await.unwrap();
    let mutex = client.mutex("job");
    tokio::spawn(async move { mutex.lock().await });
    sleep(TIMEOUT).await;
    assert_eq!(waiting(&client, "job").await, 1);
}

#[tokio::test(start_paused = true)]
async fn last_check_does_not_use_a_reply_from_before_an_outage() {
    let (store, client, other) = connected().await;
    let _held = take(other.mutex("job")).await;
    let call = || {
        let mutex = client.mutex("job").strict_fifo().wait(secs(2));
        tokio::spawn(async move { mutex.lock().await })
    };
    let first = call();
    sleep(millis(1_700)).await;
    let _answered = call();
    sleep(millis(10)).await;
    let outage = Fault::Fail(StoreErrorKind::Unavailable);
    (0..100).for_each(|_| store.inject(Operation::Acquire, outage.clone()));
    let _failing = call();
    assert!(first.await.unwrap().unwrap_err().is_unavailable());
}
