//! A store that stops replying receives a bounded number of requests.

use std::{sync::Arc, time::Duration};

use fencelock::{
    Client, Guard, Released,
    testing::{Fault, Operation},
};
use fencelock_testkit::RedisServer;
use tokio::task::JoinSet;

use crate::support::{LONG_TIMEOUT, Simulation, started, until_async};

const INITIAL_WINDOW: u64 = 128;
const MIN_WINDOW: u64 = 8;
const TASKS: u64 = 2_000;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);

/// Starts a task for each of many names, while the store holds back the first `held` acquires.
async fn overload(sim: &Simulation, held: u64) -> JoinSet<Guard> {
    (0..held).for_each(|_| sim.faulty.inject(Operation::Acquire, Fault::HoldRequest));
    let mut tasks = JoinSet::new();
    for index in 0..TASKS {
        let mutex = sim.client.mutex(format!("job:{index}"));
        tasks.spawn(started(async move { mutex.lock().await.unwrap() }).await);
    }
    settle().await;
    tasks
}

/// Lets the other tasks of this single-threaded runtime run.
async fn settle() {
    for _ in 0..200 {
        tokio::task::yield_now().await;
    }
}

#[tokio::test]
async fn acquires_beyond_the_window_wait_locally_in_order() {
    let sim = Simulation::connected().await;
    let tasks = overload(&sim, INITIAL_WINDOW).await;
    assert_eq!(sim.faulty.calls(Operation::Acquire), INITIAL_WINDOW);
    sim.faulty.resume();
    let names: Vec<_> = tasks.join_all().await.iter().map(|it| it.name().to_string()).collect();
    assert_eq!(names, (0..TASKS).map(|index| format!("job:{index}")).collect::<Vec<_>>());
    assert_eq!(sim.faulty.calls(Operation::Acquire), TASKS);
}

#[tokio::test]
async fn silent_store_receives_less_and_local_waiting_costs_no_validity() {
    let sim = Simulation::connected().await;
    let tasks = overload(&sim, INITIAL_WINDOW + MIN_WINDOW).await;
    sim.clock.advance(REQUEST_TIMEOUT);
    settle().await;
    // The requests that timed out keep their slots during a pause of at most 10 ms.
    sim.clock.advance(Duration::from_millis(10));
    settle().await;
    assert_eq!(sim.faulty.calls(Operation::Acquire), INITIAL_WINDOW + MIN_WINDOW);
    sim.faulty.resume();
    for guard in tasks.join_all().await {
        assert!(guard.validity_left() > Duration::from_millis(29_500), "{guard:?}");
    }
    assert_eq!(sim.faulty.calls(Operation::Acquire), TASKS + INITIAL_WINDOW);
}

#[tokio::test]
async fn releases_and_renewals_bypass_waiting_acquires() {
    let sim = Simulation::connected().await;
    let guard = sim.client.mutex("held").lock().await.unwrap();
    let _tasks = overload(&sim, INITIAL_WINDOW).await;
    guard.renew(Duration::from_secs(30)).await.unwrap();
    assert_eq!(guard.release().await, Released::Held);
    assert_eq!(sim.faulty.calls(Operation::Acquire), 1 + INITIAL_WINDOW);
}

#[tokio::test]
async fn releases_are_limited_too_and_go_before_acquires() {
    let sim = Simulation::connected().await;
    let mut guards = Vec::new();
    for index in 0..TASKS {
        guards.push(sim.client.mutex(format!("job:{index}")).lock().await.unwrap());
    }
    (0..INITIAL_WINDOW).for_each(|_| sim.faulty.inject(Operation::Release, Fault::HoldRequest));
    let releases: JoinSet<_> = guards.into_iter().map(Guard::release).collect();
    settle().await;
    assert_eq!(sim.faulty.calls(Operation::Release), INITIAL_WINDOW);
    let mutex = sim.client.mutex("free");
    let acquire = started(mutex.lock()).await;
    assert_eq!(sim.faulty.calls(Operation::Acquire), TASKS);
    sim.faulty.resume();
    let _guard = acquire.await.unwrap();
    assert!(releases.join_all().await.iter().all(|released| *released == Released::Held));
}

#[tokio::test]
async fn closing_sends_the_releases_that_wait_locally() {
    let sim = Simulation::connected().await;
    let mut guards = Vec::new();
    for index in 0..=2 * INITIAL_WINDOW {
        guards.push(sim.client.mutex(format!("job:{index}")).lock().await.unwrap());
    }
    // Closing waits for this lease's release, as it would for a round trip to a real store.
    let _held = guards.pop();
    sim.faulty.inject_all(Some(Fault::HoldRequest));
    let _releases: JoinSet<_> = guards.into_iter().map(Guard::release).collect();
    settle().await;
    assert_eq!(sim.faulty.calls(Operation::Release), INITIAL_WINDOW);
    sim.client.clone().close().await;
    assert!(sim.faulty.calls(Operation::Release) >= 2 * INITIAL_WINDOW);
}

#[tokio::test]
async fn bounded_calls_end_on_time_and_name_the_overload() {
    let sim = Simulation::connected().await;
    let _tasks = overload(&sim, TASKS).await;
    let mutex = sim.client.mutex("free").wait(REQUEST_TIMEOUT);
    let (trying, waiting) = (started(mutex.try_lock()).await, started(mutex.lock()).await);
    sim.clock.advance(REQUEST_TIMEOUT);
    for error in [trying.await.unwrap_err(), waiting.await.unwrap_err()] {
        assert!(error.is_unavailable() && error.to_string().contains("overloaded"), "{error}");
    }
}

#[tokio::test]
async fn cancelled_local_waiters_send_nothing() {
    let sim = Simulation::connected().await;
    let mut tasks = overload(&sim, INITIAL_WINDOW).await;
    // The clean-up of a cancelled request keeps its slot until the store replies.
    sim.faulty.inject_all(Some(Fault::HoldRequest));
    tasks.shutdown().await;
    assert_eq!(sim.faulty.calls(Operation::Acquire), INITIAL_WINDOW);
    sim.faulty.inject_all(None);
    sim.faulty.resume();
    sim.client.mutex("job:0").lock().await.unwrap().release().await;
}

#[tokio::test]
async fn closing_ends_local_waits() {
    let sim = Simulation::connected().await;
    let _tasks = overload(&sim, INITIAL_WINDOW).await;
    let mutex = sim.client.mutex("free");
    let waiter = tokio::spawn(started(async move { mutex.lock().await }).await);
    sim.client.clone().close().await;
    assert!(waiter.await.unwrap().unwrap_err().is_closed());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn burst_recovers_from_a_frozen_server() {
    let server = RedisServer::start();
    let client = Client::builder(server.url()).connect_timeout(LONG_TIMEOUT).build().unwrap();
    client.connect_now().await.unwrap();
    server.freeze();
    let failures = Arc::new(std::sync::atomic::AtomicU64::new(0));
    let count = || failures.load(std::sync::atomic::Ordering::SeqCst);
    let tasks: JoinSet<_> = (0..5_000)
        .map(|index| {
            let failures = Arc::clone(&failures);
            let mutex = client.mutex(format!("job:{index}")).on_store_error(move |error| {
                failures.fetch_add(error.is_some().into(), std::sync::atomic::Ordering::SeqCst);
            });
            async move { mutex.run(|_| async {}).await }
        })
        .collect();
    until_async("a second round of requests times out", async || count() > INITIAL_WINDOW).await;
    server.resume();
    let results =
        tokio::time::timeout(LONG_TIMEOUT, tasks.join_all()).await.expect("the burst ends");
    results.into_iter().collect::<Result<(), _>>().unwrap();
    assert!(count() < 2_500, "{} requests were resent", count());
}

#[tokio::test]
async fn reentry_and_a_latch_step_overtake_waiting_acquires() {
    let sim = Simulation::connected().await;
    let (lock, latch) = (sim.client.reentrant("held", "owner"), sim.client.latch("latch", 2));
    let _outer = lock.lock().await.unwrap();
    let _tasks = overload(&sim, INITIAL_WINDOW).await;
    let (inner, step) = (started(lock.lock()).await, started(latch.count_down()).await);
    sim.faulty.resume();
    let before = sim.faulty.calls(Operation::Acquire);
    let (inner, step) = tokio::join!(inner, step);
    let sent = sim.faulty.calls(Operation::Acquire) - before;
    assert!(inner.is_ok() && step.is_ok() && sent < TASKS / 2, "after {sent} requests");
}
