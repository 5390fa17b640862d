//! Tests that barging overtakes waiters, and stops racing under contention.

use std::pin::pin;

use fencelock::store::Verb;

use crate::support::world::{World, now, secs, take};

#[tokio::test]
async fn a_waiter_gets_hand_offs_from_a_lost_race_until_the_contention_ends() {
    let world = World::reached().await;
    let (mutex, rival) = (world.mutex("job").barging(), world.other().mutex("job"));
    for _ in 0..2 {
        let held = take(rival.clone()).await;
        let mut waiter = pin!(mutex.lock());
        while !world.listens("job") {
            assert!(now(&mut waiter).is_none());
            tokio::task::yield_now().await;
        }
        held.release().await;
        let overtaker = take(rival.clone()).await;
        assert!(now(&mut waiter).is_none());
        overtaker.release().await;
        assert!(world.is_held("job"));
        waiter.await.unwrap().release().await;
        world.clock.advance(secs(2));
    }
}

/// Returns the number of acquire requests that one of four clients sends for 100 grants per task.
async fn requests(tasks: usize) -> u64 {
    let world = World::reached().await;
    let mut running = tokio::task::JoinSet::new();
    for client in [world.other(), world.client.clone(), world.other(), world.other()] {
        for _ in 0..tasks {
            let mutex = client.mutex("job").barging();
            running.spawn(async move {
                for _ in 0..100 {
                    let guard = mutex.lock().await.unwrap();
                    tokio::task::yield_now().await;
                    guard.release().await;
                }
            });
        }
    }
    running.join_all().await;
    world.faulty.calls(Verb::Acquire)
}

#[tokio::test]
async fn contention_costs_about_one_acquire_per_grant_or_fewer_with_local_waiters() {
    let (alone, together) = (requests(1).await, requests(8).await);
    assert!(alone <= 105 && together <= 400, "{alone} for 100 grants, {together} for 800");
}

#[tokio::test]
async fn a_small_request_still_overtakes_after_a_lost_race() {
    let world = World::reached().await;
    let (small, large) =
        (world.client.semaphore("pool", 2).barging(), world.other().semaphore("pool", 2));
    let held = large.acquire_many(2).await.unwrap();
    let mut waiter = pin!(small.acquire());
    while !world.listens("pool") {
        assert!(now(&mut waiter).is_none());
        tokio::task::yield_now().await;
    }
    held.release().await;
    let overtaker = large.acquire_many(2).await.unwrap();
    assert!(now(&mut waiter).is_none());
    overtaker.release().await;
    let _first = waiter.await.unwrap();
    let _queued = large.enqueue_many(2).await.unwrap();
    for requests in [2, 1] {
        let before = world.faulty.calls(Verb::Acquire);
        now(small.acquire()).unwrap().unwrap().release().await;
        assert_eq!(world.faulty.calls(Verb::Acquire) - before, requests);
    }
    assert_eq!(world.waiting("pool"), 1);
}
