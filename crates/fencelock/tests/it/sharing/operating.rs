//! Tests `Semaphore::try_run` and detailed inspection on every store with a native queue.
//!
//! The conformance suite lets a store list no shares or waiters. These stores must list them.

use fencelock::{Attempt, Released, admin::DetailsView, blocking};

use crate::support::{TestStore, secs, until_async};

async fn try_run_skips_work_until_a_stuck_permit_is_freed(store: &TestStore) {
    let client = store.tolerant_client();
    let (what, pool) = (client.store_display(), client.semaphore("k", 3).ttl(secs(600)));
    let (stuck, healthy) = (pool.acquire().await.unwrap(), pool.acquire().await.unwrap());
    let skipped = pool.try_run_many(2, |_| async { panic!("{what}") }).await;
    assert!(matches!(skipped, Ok(Attempt::<()>::Busy(_))), "{what}");
    let ran = pool.try_run(|held| async move { held.permits() }).await.unwrap();
    assert_eq!(ran.granted(), Some(1), "{what}");

    let _ = client.danger().force_release_holder("k", stuck.number().unwrap()).await.unwrap();
    assert_eq!(client.details("k").await.unwrap().shares[0].number, healthy.number());
    assert!(pool.try_run_many(2, |_| async {}).await.unwrap().granted().is_some(), "{what}");
    assert_eq!(stuck.release().await, Released::Expired, "{what}");
    assert_eq!(healthy.release().await, Released::Held, "{what}");
}

async fn details_list_every_share_and_the_first_waiters(store: &TestStore) {
    let client = store.tolerant_client();
    let (what, pool) = (client.store_display(), client.semaphore("full", 20).ttl(secs(600)));
    let mut permits = Vec::new();
    for _ in 0..20 {
        permits.push(pool.acquire().await.unwrap());
    }
    let details = async || client.details("full").await.unwrap();
    let (mut waiters, mut labels) = (tokio::task::JoinSet::new(), Vec::new());
    // One client puts only its first waiters in the store's queue.
    let clients = [(); 11].map(|()| store.tolerant_client());
    for (count, client) in (1..).zip(clients.iter().cycle()).take(DetailsView::MAX_WAITERS + 1) {
        let waiter = client.semaphore("full", 20).label(count.to_string());
        labels.push(Some(count.to_string()));
        waiters.spawn(async move { waiter.acquire().await.map(drop) });
        until_async("the waiter is queued", async || details().await.waiting == count).await;
    }
    let seen = details().await;
    let newest_first = permits.iter().rev().map(|permit| permit.number());
    assert!(seen.shares.iter().map(|share| share.number).eq(newest_first), "{what}: {seen:?}");
    let listed: Vec<_> = seen.waiters.into_iter().map(|waiter| waiter.label).collect();
    assert_eq!(listed, labels[..DetailsView::MAX_WAITERS], "{what}");
    waiters.shutdown().await;
}

fn blocking_try_run_runs_or_skips(store: &TestStore) {
    let client = blocking::Client::new(store.tolerant_client()).unwrap();
    let pool = client.semaphore("k", 3).ttl(secs(600));
    let ran = pool.try_run_many(2, |outer| {
        assert!(matches!(pool.try_run_many(2, |_| unreachable!()), Ok(Attempt::<()>::Busy(_))));
        (outer.permits(), pool.try_run(|inner| inner.permits()).unwrap().granted())
    });
    assert_eq!(ran.unwrap().granted(), Some((2, Some(1))));
    let _all = pool.try_acquire_many(3).expect("the permits were released");
    assert!(matches!(pool.try_run(|_| unreachable!()), Ok(Attempt::<()>::Busy(_))));
}

#[tokio::test]
async fn semaphore_try_run() {
    for store in TestStore::all() {
        try_run_skips_work_until_a_stuck_permit_is_freed(&store).await;
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn semaphore_try_run_needs_postgres() {
    try_run_skips_work_until_a_stuck_permit_is_freed(&TestStore::postgres()).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn details_of_a_crowded_semaphore_needs_extended() {
    for store in TestStore::all() {
        details_list_every_share_and_the_first_waiters(&store).await;
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn details_of_a_crowded_semaphore_needs_extended_needs_postgres() {
    details_list_every_share_and_the_first_waiters(&TestStore::postgres()).await;
}

#[test]
fn blocking_semaphore_try_run() {
    TestStore::all().iter().for_each(blocking_try_run_runs_or_skips);
}

#[test]
#[ignore = "needs PostgreSQL"]
fn blocking_semaphore_try_run_needs_postgres() {
    blocking_try_run_runs_or_skips(&TestStore::postgres());
}
