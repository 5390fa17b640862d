//! Tests latches and barriers on a manual clock: expiry, counting and store faults.

use std::sync::Arc;

use fencelock::{
    Wait,
    sync::{Barrier, BarrierWaitResult},
    testing::{Fault, Operation},
};
use tokio::task::JoinHandle;

use crate::support::{Simulation, millis, name, poll_once, secs, until};

fn enter(barrier: Barrier) -> JoinHandle<Result<BarrierWaitResult, fencelock::Error>> {
    tokio::spawn(async move { barrier.wait().await })
}

#[tokio::test]
async fn latch_expires_one_ttl_after_its_last_step() {
    let sim = Simulation::connected().await;
    let latch = sim.client.latch("ready", 3).ttl(secs(60));
    latch.count_down_as("a").await.unwrap();
    sim.clock.advance(secs(59));
    latch.count_down_as("b").await.unwrap();
    sim.clock.advance(secs(59));
    assert_eq!(latch.remaining().await.unwrap(), 1, "the second step extended the first");
    assert_eq!(sim.keeper_counts(), (0, 0), "the lease is unattended");
    sim.clock.advance(secs(2));
    assert_eq!(latch.remaining().await.unwrap(), 3);
    assert!(!sim.is_held("ready"));
    // The name can be used again.
    latch.count_down_as("a").await.unwrap();
    assert_eq!(latch.remaining().await.unwrap(), 2);
}

#[tokio::test]
#[ignore = "slow"]
async fn step_whose_reply_is_lost_counts_once_needs_extended() {
    for fault in [Fault::LostReply, Fault::LostRequest] {
        let sim = Simulation::connected().await;
        for _ in 0..2 {
            sim.faulty.inject(Operation::Acquire, fault.clone());
        }
        let latch = sim.client.latch("ready", 3);
        let step = tokio::spawn(async move { latch.count_down().await });
        sim.advance_in_steps(millis(5), secs(30), "the task ends", || step.is_finished()).await;
        step.await.unwrap().unwrap();
        assert_eq!(sim.client.latch("ready", 3).remaining().await.unwrap(), 2, "{fault:?}");
        assert_eq!(sim.faulty.calls(Operation::Release), 0, "a step is never released");
    }
}

#[tokio::test]
async fn step_dropped_in_flight_still_counts() {
    let sim = Simulation::connected().await;
    sim.faulty.inject(Operation::Acquire, Fault::HoldReply);
    let latch = sim.client.latch("ready", 1);
    {
        let mut step = Box::pin(latch.count_down_as("a"));
        assert!(poll_once(step.as_mut()).is_none());
    }
    assert_eq!(latch.remaining().await.unwrap(), 0);
    latch.count_down_as("a").await.unwrap();
    latch.wait().await.unwrap();
    until("the keeper is idle", || sim.keeper_counts() == (0, 0)).await;
    assert_eq!(latch.remaining().await.unwrap(), 0);
}

#[tokio::test]
async fn count_must_be_between_one_and_max_count() {
    let sim = Simulation::connected().await;
    for count in [0, fencelock::sync::Latch::MAX_COUNT + 1] {
        let error = sim.client.latch("ready", count).wait().await.unwrap_err();
        assert!(error.is_config(), "{error}");
        let error = sim.client.barrier("step", count).wait().await.unwrap_err();
        assert!(error.is_config(), "{error}");
    }
    let latch = sim.client.latch("ready", fencelock::sync::Latch::MAX_COUNT);
    for step in 0..fencelock::sync::Latch::MAX_COUNT {
        assert_eq!(latch.remaining().await.unwrap(), fencelock::sync::Latch::MAX_COUNT - step);
        latch.count_down().await.unwrap();
    }
    latch.wait().await.unwrap();
    let pass = sim.client.barrier("alone", 1).wait().await.unwrap();
    assert!(pass.is_leader());
}

#[tokio::test]
async fn party_that_gave_up_is_not_counted() {
    let sim = Simulation::connected().await;
    let barrier = sim.client.barrier("step", 2);
    let dropped = enter(barrier.clone());
    until("the waiter is queued", || sim.waiting("step") == 1).await;
    dropped.abort();
    until("the waiter is gone", || sim.waiting("step") == 0).await;
    let expired = enter(barrier.clone().wait_limit(secs(2)));
    until("the waiter is queued", || sim.waiting("step") == 1).await;
    sim.advance_in_steps(millis(100), secs(10), "the task ends", || expired.is_finished()).await;
    let error = expired.await.unwrap().unwrap_err();
    assert!(error.is_wait_expired() && error.to_string().contains("2 parties"), "{error}");
    until("the waiter is gone", || sim.waiting("step") == 0).await;
    let alone = barrier.clone().wait_limit(Wait::Never).wait().await.unwrap_err();
    assert!(alone.is_wait_expired(), "{alone}");
    let first = enter(barrier.clone());
    until("the waiter is queued", || sim.waiting("step") == 1).await;
    let last = barrier.wait().await.unwrap();
    let first = first.await.unwrap().unwrap();
    assert!(last.is_leader() && !first.is_leader());
    assert_eq!(first.number(), last.number());
    let none = || sim.keeper_counts() == (0, 0) && !sim.is_held("step");
    sim.advance_in_steps(secs(1), secs(60), "nothing is left", none).await;
}

#[tokio::test]
async fn barrier_has_one_leader_for_any_ttl() {
    let sim = Simulation::connected().await;
    for ttl in [millis(999), secs(10), secs(59), secs(600)] {
        let barrier = sim.client.barrier("step", 2).ttl(ttl);
        let first = enter(barrier.clone());
        // A subscribed waiter's entry has the longest lifetime.
        until("the party is queued and subscribed", || sim.is_subscribed("step")).await;
        let last = barrier.wait().await.unwrap();
        let first = first.await.unwrap().unwrap();
        assert!(last.is_leader() && !first.is_leader(), "{ttl:?}");
    }
}

/// First the last party's request or reply is lost. Then the notification to the waiting party is
/// lost, so it has to find out from its heartbeat.
#[tokio::test]
#[ignore = "slow"]
async fn barrier_survives_a_lost_reply_or_notification_needs_extended() {
    for fault in [Fault::LostReply, Fault::LostRequest] {
        let sim = Simulation::connected().await;
        let other = sim.other();
        let first = enter(other.barrier("step", 2));
        until("the waiter is queued", || sim.waiting("step") == 1).await;
        sim.faulty.inject(Operation::Acquire, fault.clone());
        let last = enter(sim.client.barrier("step", 2));
        sim.advance_in_steps(millis(5), secs(60), "the task ends", || {
            last.is_finished() && first.is_finished()
        })
        .await;
        let (first, last) = (first.await.unwrap().unwrap(), last.await.unwrap().unwrap());
        assert!(last.is_leader() && !first.is_leader(), "{fault:?}");
        assert_eq!(first.number(), last.number(), "{fault:?}");
    }
    let sim = Simulation::connected().await;
    let first = enter(sim.client.barrier("step", 2));
    until("the waiter is queued", || sim.waiting("step") == 1).await;
    // The last party arrives directly in the table, and its notifications are discarded.
    let (memory, now) = (sim.memory.clone(), sim.memory.store_now());
    let token = fencelock::store::rt::fresh_token();
    let names = fencelock::store::core::Names::one(name("step"));
    let ttl = fencelock::config::Ttl::new(secs(60)).unwrap();
    let mut last = fencelock::store::core::AcquireRequest::new(names, token, ttl);
    last.mode = fencelock::store::core::Mode::Meeting { parties: 2 };
    let answer = memory.with_table(|table| {
        let answer = table.acquire(&last, now);
        let _lost = table.take_wakeups();
        answer
    });
    assert!(matches!(answer, fencelock::store::core::Acquired::Granted(_)), "{answer:?}");
    sim.advance_in_steps(millis(500), secs(29), "the heartbeat finds the barrier open", || {
        first.is_finished()
    })
    .await;
    assert!(!first.await.unwrap().unwrap().is_leader());
}

#[tokio::test]
async fn latch_waiters_leave_nothing_behind() {
    let sim = Simulation::connected().await;
    let latch = Arc::new(sim.client.latch("ready", 1));
    let waiting: Vec<_> = (0..20)
        .map(|_| {
            let latch = Arc::clone(&latch);
            tokio::spawn(async move { latch.wait().await })
        })
        .collect();
    until("all waiters are queued", || sim.waiting("ready") == 20).await;
    waiting[0].abort();
    until("one waiter is gone", || sim.waiting("ready") == 19).await;
    // The keeper cleans up after a dropped request until that request's deadline.
    sim.advance_in_steps(secs(1), secs(60), "the keeper is idle", || sim.keeper_counts() == (0, 0))
        .await;
    let releases = sim.faulty.calls(Operation::Release);
    latch.count_down().await.unwrap();
    for waiting in waiting.into_iter().skip(1) {
        waiting.await.unwrap().unwrap();
    }
    assert_eq!((sim.waiting("ready"), sim.routes()), (0, 0));
    until("the keeper is idle", || sim.keeper_counts() == (0, 0)).await;
    assert_eq!(sim.faulty.calls(Operation::Release), releases, "there is nothing to release");
}
