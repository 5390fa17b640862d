//! Tests that barging overtakes waiters, and stops racing under contention.

use std::pin::pin;

use fencelock::testing::Operation;

use crate::support::{Simulation, poll_once, secs, take};

#[tokio::test]
async fn waiter_gets_hand_offs_from_a_lost_race_until_the_contention_ends() {
    let sim = Simulation::connected().await;
    let (mutex, rival) = (sim.mutex("job").barging(), sim.other().mutex("job"));
    for _ in 0..2 {
        let held = take(rival.clone()).await;
        let mut waiter = pin!(mutex.lock());
        while !sim.is_subscribed("job") {
            assert!(poll_once(&mut waiter).is_none());
            tokio::task::yield_now().await;
        }
        held.release().await;
        let overtaker = take(rival.clone()).await;
        assert!(poll_once(&mut waiter).is_none());
        overtaker.release().await;
        assert!(sim.is_held("job"));
        waiter.await.unwrap().release().await;
        sim.clock.advance(secs(2));
    }
}

/// Returns the number of acquire requests that one of four clients sends for 100 grants per task.
async fn requests(tasks: usize) -> u64 {
    let sim = Simulation::connected().await;
    let mut running = tokio::task::JoinSet::new();
    for client in [sim.other(), sim.client.clone(), sim.other(), sim.other()] {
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
    sim.faulty.calls(Operation::Acquire)
}

#[tokio::test]
async fn contention_costs_about_one_acquire_per_grant_or_fewer_with_local_waiters() {
    let (alone, together) = (requests(1).await, requests(8).await);
    assert!(alone <= 105 && together <= 400, "{alone} for 100 grants, {together} for 800");
}

#[tokio::test]
async fn small_request_still_overtakes_after_a_lost_race() {
    let sim = Simulation::connected().await;
    let (small, large) =
        (sim.client.semaphore("pool", 2).barging(), sim.other().semaphore("pool", 2));
    let held = large.acquire_many(2).await.unwrap();
    let mut waiter = pin!(small.acquire());
    while !sim.is_subscribed("pool") {
        assert!(poll_once(&mut waiter).is_none());
        tokio::task::yield_now().await;
    }
    held.release().await;
    let overtaker = large.acquire_many(2).await.unwrap();
    assert!(poll_once(&mut waiter).is_none());
    overtaker.release().await;
    let _first = waiter.await.unwrap();
    let _queued = large.enqueue_many(2).await.unwrap();
    for requests in [2, 1] {
        let before = sim.faulty.calls(Operation::Acquire);
        poll_once(small.acquire()).unwrap().unwrap().release().await;
        assert_eq!(sim.faulty.calls(Operation::Acquire) - before, requests);
    }
    assert_eq!(sim.waiting("pool"), 1);
}
