//! Tests metric values on a manual clock.

use std::sync::Arc;

use fencelock::{
    Client, Mutex,
    config::RetryStrategy,
    store::{Store, StoreErrorKind},
    testing::{Fault, Operation},
};
use metrics::{Counter, Gauge, Histogram, Key, KeyName, Metadata, Recorder, SharedString, Unit};

use crate::{
    scrape::{self, lines_of, value},
    support::{Simulation, SkewedStore, millis, poll_once, secs, take, until},
};

const STORE: (&str, &str) = ("store", "other"); // `FaultyStore` is not a known kind of store.

fn acquired(class: &str, outcome: &str) -> f64 {
    let labels = [("class", class), STORE, ("outcome", outcome)];
    value("fencelock_acquire_seconds_count", &labels)
}

fn contended(class: &str) -> f64 {
    value("fencelock_contended_total", &[("class", class), STORE])
}

fn waiters(class: &str) -> f64 {
    value("fencelock_waiters", &[("class", class), STORE])
}

/// Returns the number of holds and their total duration in seconds.
fn held(class: &str) -> (f64, f64) {
    let labels = [("class", class), STORE];
    let [count, sum] = ["count", "sum"].map(|what| format!("fencelock_hold_seconds_{what}"));
    (value(&count, &labels), value(&sum, &labels))
}

#[tokio::test]
async fn each_acquire_is_counted_once_by_outcome() {
    scrape::install();
    let sim = Simulation::connected().await;
    let mutex = || sim.mutex("outcomes").class("outcomes").ttl(secs(60));
    let guard = take(mutex()).await;
    assert_eq!(acquired("outcomes", "granted"), 1.0);
    assert!(mutex().try_lock().await.unwrap_err().is_busy());
    assert_eq!(acquired("outcomes", "busy"), 1.0);
    let error = mutex().wait(fencelock::Wait::Never).lock().await.unwrap_err();
    assert!(error.is_wait_expired(), "{error}");
    assert_eq!(acquired("outcomes", "busy"), 2.0, "a wait of zero is a single attempt");
    let waits = mutex();
    assert!(poll_once(waits.lock()).is_none(), "the wait is pending when it is dropped");
    assert_eq!(acquired("outcomes", "dropped"), 1.0);
    assert_eq!(contended("outcomes"), 3.0);
    // Otherwise the release would hand the lock to the abandoned entry.
    until("the queue entry is removed", || sim.waiting("outcomes") == 0).await;
    guard.release().await;
    sim.faulty.inject(Operation::Acquire, Fault::Fail(StoreErrorKind::Full));
    assert!(!mutex().try_lock().await.unwrap_err().is_busy());
    assert_eq!(acquired("outcomes", "unavailable"), 1.0);
    sim.faulty.inject(Operation::Acquire, Fault::Fail(StoreErrorKind::Denied));
    assert!(mutex().lock().await.is_err());
    assert_eq!(acquired("outcomes", "refused"), 1.0);
    assert_eq!(mutex().run(|_| async { 7 }).await.unwrap(), 7);
    assert_eq!(acquired("outcomes", "granted"), 2.0);
    assert_eq!(held("outcomes").0, 2.0);
    assert_eq!(contended("outcomes"), 3.0, "free locks are not contended");
}

#[tokio::test]
async fn acquire_duration_includes_the_wait() {
    scrape::install();
    let sim = Simulation::connected().await;
    let guard = take(sim.mutex("waits").ttl(secs(3_600))).await;
    let mutex = sim.mutex("waits").class("waits").ttl(secs(3_600));
    let waiter = tokio::spawn(async move { mutex.lock().await });
    until("the waiter is queued", || waiters("waits") == 1.0).await;
    sim.clock.advance(secs(9));
    guard.release().await;
    waiter.await.unwrap().unwrap().release().await;
    let labels = [("class", "waits"), STORE, ("outcome", "granted")];
    assert_eq!(value("fencelock_acquire_seconds_sum", &labels), 9.0);
    assert_eq!((waiters("waits"), contended("waits")), (0.0, 1.0));
}

#[tokio::test(start_paused = true)]
async fn wait_that_reaches_its_limit_has_expired() {
    scrape::install();
    let client = fencelock::testing::TestStore::new().client();
    let mutex = client.mutex("expires").class("expires");
    let _guard = take(mutex.clone()).await;

    mutex.wait(secs(1)).lock().await.unwrap_err();

    let labels = [("class", "expires"), ("outcome", "expired")];
    assert_eq!(value("fencelock_acquire_seconds_count", &labels), 1.0);
}

/// Covers waiters in the local queue, in the store's queue, with polling and with `enqueue`.
#[tokio::test]
async fn waiters_are_counted_until_they_are_granted_or_dropped() {
    scrape::install();
    let sim = Simulation::connected().await;
    let mutex = || sim.mutex("crowd").class("crowd").ttl(secs(3_600));
    let guard = take(mutex()).await;
    let forms: [fn(Mutex) -> Mutex; 4] =
        [|it| it, |it| it, Mutex::strict_fifo, |it| it.retry(RetryStrategy::default())];
    let mut tasks = Vec::new();
    for (count, form) in forms.into_iter().enumerate() {
        let mutex = form(mutex());
        tasks.push(tokio::spawn(async move { drop(mutex.lock().await) }));
        until("another waiter is counted", || waiters("crowd") == (count + 1) as f64).await;
    }
    let mut place = mutex().enqueue().await.unwrap();
    assert_eq!(waiters("crowd"), 5.0);
    assert!(poll_once(place.granted()).is_none(), "the entry outlives the dropped call");
    assert_eq!(waiters("crowd"), 5.0);
    drop(place);
    assert_eq!(waiters("crowd"), 4.0);
    for (gone, task) in tasks.iter().enumerate() {
        task.abort();
        until("the waiter is gone", || task.is_finished()).await;
        assert_eq!(waiters("crowd"), (3 - gone) as f64);
    }
    let mut place = mutex().enqueue().await.unwrap();
    guard.release().await;
    let guard = place.granted().await.unwrap();
    assert_eq!(waiters("crowd"), 0.0);
    guard.release().await;
    assert_eq!(contended("crowd"), 6.0, "each waiter is counted once");
    assert_eq!(acquired("crowd", "dropped"), 5.0);
    assert_eq!(acquired("crowd", "granted"), 2.0);
}

#[tokio::test]
async fn each_hold_of_a_passed_lease_is_measured_in_its_own_class() {
    scrape::install();
    let sim = Simulation::connected().await;
    let mutex = |class| sim.mutex("passed").class(class).ttl(secs(3_600));
    let first = mutex("passed-first").lock().await.unwrap();
    let next = mutex("passed-next");
    let waiter = tokio::spawn(async move { next.lock().await });
    until("the waiter is queued", || waiters("passed-next") == 1.0).await;
    sim.clock.advance(secs(3));
    first.release().await;
    let second = waiter.await.unwrap().unwrap();
    assert_eq!(held("passed-first"), (1.0, 3.0));
    sim.clock.advance(secs(5));
    drop(second);
    assert_eq!(held("passed-next"), (1.0, 5.0));
    assert_eq!(held("passed-first"), (1.0, 3.0));
}

#[tokio::test]
async fn every_primitive_is_measured_and_a_latch_has_no_hold() {
    scrape::install();
    let sim = Simulation::connected().await;
    let client = &sim.client;
    drop(client.rwlock("kinds-rw").class("readers").read().await.unwrap());
    drop(client.semaphore("kinds-s", 2).class("permits").acquire().await.unwrap());
    drop(client.reentrant("kinds-r", "me").class("owned").lock().await.unwrap());
    for class in ["readers", "permits", "owned"] {
        assert_eq!((acquired(class, "granted"), held(class).0), (1.0, 1.0), "{class}");
    }
    let latch = client.latch("kinds-l", 1).class("steps");
    latch.count_down().await.unwrap();
    latch.wait().await.unwrap();
    assert_eq!((acquired("steps", "granted"), held("steps").0), (2.0, 0.0));
}

#[tokio::test]
async fn loss_has_its_reason_and_ends_the_hold() {
    scrape::install();
    let sim = Simulation::connected().await;
    let guard = take(sim.mutex("lost").class("lost").ttl(secs(60))).await;
    sim.faulty.inject(Operation::Renew, Fault::Fail(StoreErrorKind::Unavailable));
    sim.clock.advance(secs(20));
    let failures = || value("fencelock_renew_failures_total", &[("class", "lost"), STORE]);
    until("a renewal failed", || failures() == 1.0).await;
    sim.delete("lost");
    sim.clock.advance(secs(6));
    guard.lost().await;
    let labels = [("class", "lost"), STORE, ("reason", "disappeared")];
    until("the loss is counted", || value("fencelock_lease_lost_total", &labels) == 1.0).await;
    assert_eq!(held("lost"), (1.0, 26.0));
    guard.release().await;
    assert_eq!(held("lost"), (1.0, 26.0), "the hold had already ended");
    assert_eq!(value("fencelock_lease_lost_total", &labels), 1.0);
}

#[tokio::test]
async fn clock_step_is_counted() {
    scrape::install();
    let sim = Simulation::new();
    let skewed = SkewedStore::new(sim.memory.clone());
    let client = Client::with_store(Arc::new(skewed.clone()) as Arc<dyn Store>);
    client.inspect("stepped").await.unwrap();
    skewed.step_forward(secs(31));
    client.inspect("stepped").await.unwrap();
    // No other test steps a clock.
    assert_eq!(value("fencelock_clock_steps_total", &[("direction", "forward")]), 1.0);
}

#[tokio::test]
async fn lock_names_do_not_add_series() {
    scrape::install();
    let sim = Simulation::connected().await;
    let mut lines = Vec::new();
    for number in 0..50 {
        let mutex = sim.mutex(&format!("many:{number}")).class("many");
        take(mutex).await.release().await;
        if number == 0 {
            lines = lines_of("many");
        }
    }
    assert!(!lines.is_empty());
    assert_eq!(lines_of("many").len(), lines.len());
    assert!(!scrape::install().render().contains("many:"), "a lock name must not be a label");
}

/// A recorder that panics when any metric is registered.
struct Broken;

impl Recorder for Broken {
    fn describe_counter(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
    fn describe_gauge(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
    fn describe_histogram(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn register_counter(&self, _: &Key, _: &Metadata<'_>) -> Counter {
        panic!("a counter")
    }

    fn register_gauge(&self, _: &Key, _: &Metadata<'_>) -> Gauge {
        panic!("a gauge")
    }

    fn register_histogram(&self, _: &Key, _: &Metadata<'_>) -> Histogram {
        panic!("a histogram")
    }
}

#[tokio::test]
async fn panicking_recorder_does_not_affect_locks() {
    let _broken = metrics::set_default_local_recorder(&Broken);
    let sim = Simulation::connected().await;
    let guard = take(sim.mutex("broken").ttl(secs(60))).await;
    assert!(sim.mutex("broken").try_lock().await.unwrap_err().is_busy());
    assert!(poll_once(sim.mutex("broken").wait(millis(5)).lock()).is_none());
    until("the queue entry is removed", || sim.waiting("broken") == 0).await;
    assert_eq!(guard.release().await, fencelock::Released::Held);
    assert!(!sim.is_held("broken"));
}
