//! Counts the requests that show a client adapting its slots, its ranges of tokens and its pauses.

use fencelock::{
    Client,
    store::StoreErrorKind,
    testing::{Fault, Operation},
};
use tokio::{
    task::{JoinSet, yield_now},
    time::sleep,
};

use super::distant::connected;
use crate::support::{millis, secs, started, take};

#[tokio::test(start_paused = true)]
async fn call_that_is_cancelled_before_its_reply_adds_a_slot() {
    let (store, client, _) = connected().await;
    for _ in 0..100 {
        store.inject(Operation::Acquire, Fault::HoldRequest);
    }

    let lock = client.rwlock("job");
    let first = started(lock.read()).await;
    let mut others = JoinSet::new();
    for _ in 1..100 {
        let lock = lock.clone();
        others.spawn(async move { lock.read().await.map(drop) });
    }
    sleep(millis(10)).await;
    assert_eq!(store.calls(Operation::Acquire), 16);

    // One reader takes the slot of the cancelled call, and another takes the added slot.
    drop(first);
    sleep(millis(10)).await;
    assert_eq!(store.calls(Operation::Acquire), 18);
}

/// Lets four tasks hold one mutex 20,000 times in all, without any time passing.
async fn pass_among_tasks(client: &Client) {
    let mut tasks = JoinSet::new();
    for _ in 0..4 {
        let mutex = client.mutex("job");
        tasks.spawn(async move {
            for _ in 0..5_000 {
                let guard = mutex.lock().await.unwrap();
                yield_now().await;
                guard.release().await;
            }
        });
    }
    tasks.join_all().await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn range_of_tokens_doubles_to_its_limit_during_a_lease_needs_extended() {
    let (store, client, _) = connected().await;
    pass_among_tasks(&client).await;

    // Each renewal reserves a range. Ranges of 64 tokens would need over 300 renewals, and ranges
    // that doubled without a limit would need 9.
    let renewals = store.calls(Operation::Renew);
    assert!((10..=20).contains(&renewals), "{renewals} renewals");
    assert_eq!(store.calls(Operation::Acquire), 1);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn next_lease_gets_a_larger_range_after_the_tokens_ran_out_needs_extended() {
    let (store, client, _) = connected().await;
    // No renewal is answered, so each lease has only the range that came with its grant.
    for _ in 0..1_000 {
        store.inject(Operation::Renew, Fault::HoldRequest);
    }
    pass_among_tasks(&client).await;

    // Ranges of 64 tokens would need over 300 leases.
    let leases = store.calls(Operation::Acquire);
    assert!((10..=20).contains(&leases), "{leases} leases");
}

#[tokio::test(start_paused = true)]
async fn pause_between_failed_background_releases_doubles_to_half_a_second() {
    let (store, client, _) = connected().await;
    let guard = take(client.mutex("job").ttl(secs(30))).await;
    store.inject_all(Some(Fault::Fail(StoreErrorKind::Unavailable)));
    drop(guard);
    sleep(secs(10)).await;

    // Pauses of 20 ms would allow 500 releases, and pauses that doubled without a limit about 10.
    let releases = store.calls(Operation::Release);
    assert!((20..=35).contains(&releases), "{releases} releases");
}
