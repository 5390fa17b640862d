//! Tests that a busy lock is an error of every `try_` method, and that no failure counts as busy.

use std::{cell::Cell, time::Duration};

use fencelock::{
    Client, Error, ErrorKind, blocking, error::RetryAdvice, store::StoreErrorKind, testing::Fault,
};
use fencelock_testkit::RedisServer;

use crate::support::{Simulation, name, take, tolerant_builder};

/// Calls each async `try_` method, and drops its guard.
async fn async_attempts(locks: &Client) -> Vec<(&'static str, Result<(), Error>)> {
    let across = locks.mutexes(["across", "job"]).across_slots();
    let all = locks.all_of([locks.mutex("first").into(), locks.mutex("job").into()]);
    let permits = locks.semaphore("pool", 2);

    vec![
        ("mutex", locks.mutex("job").try_lock().await.map(drop)),
        ("across slots", across.try_lock().await.map(drop)),
        ("composite", all.try_lock().await.map(drop)),
        ("read", locks.rwlock("job").try_read().await.map(drop)),
        ("write", locks.rwlock("job").try_write().await.map(drop)),
        ("permit", permits.try_acquire().await.map(drop)),
        ("permits", permits.try_acquire_many(2).await.map(drop)),
        ("re-entrant", locks.reentrant("order", "me").try_lock().await.map(drop)),
        ("registry", locks.registry("orders").obtain("42").try_lock().await.map(drop)),
    ]
}

#[tokio::test]
async fn every_async_attempt_on_a_held_lock_is_a_busy_error() {
    let sim = Simulation::new();
    let other = sim.other();
    let _job = take(other.mutex("job")).await;
    let _pool = other.semaphore("pool", 2).acquire_many(2).await.unwrap();
    let _order = other.reentrant("order", "other").lock().await.unwrap();
    let _entry = other.registry("orders").obtain("42").lock().await.unwrap();

    let attempts = async_attempts(&sim.client).await;

    for (method, attempt) in attempts {
        let error = attempt.expect_err(method);
        assert_eq!(error.kind(), ErrorKind::Busy, "{method}: {error}");
        assert!(error.holder().is_some(), "{method}: {error}");
    }
}

#[test]
fn every_blocking_attempt_on_a_held_lock_is_a_busy_error() {
    let locks = blocking::connect("memory:").unwrap();
    let permits = locks.semaphore("pool", 2);
    let _job = locks.mutex("job").lock().unwrap();
    let _pool = permits.acquire_many(2).unwrap();
    let _order = locks.reentrant("order", "other").lock().unwrap();

    let attempts = [
        ("mutex", locks.mutex("job").try_lock().map(drop)),
        ("across slots", locks.mutexes(["across", "job"]).across_slots().try_lock().map(drop)),
        ("composite", locks.all_of([locks.as_async().mutex("job").into()]).try_lock().map(drop)),
        ("read", locks.rwlock("job").try_read().map(drop)),
        ("write", locks.rwlock("job").try_write().map(drop)),
        ("permit", permits.try_acquire().map(drop)),
        ("permits", permits.try_acquire_many(2).map(drop)),
        ("re-entrant", locks.reentrant("order", "me").try_lock().map(drop)),
    ];

    for (method, attempt) in attempts {
        let error = attempt.expect_err(method);
        assert_eq!(error.kind(), ErrorKind::Busy, "{method}: {error}");
    }
}

#[tokio::test]
async fn failed_attempt_is_never_busy() {
    for fault in [StoreErrorKind::Unavailable, StoreErrorKind::Full, StoreErrorKind::Denied] {
        let sim = Simulation::new();
        let _job = take(sim.other().mutex("job")).await;
        sim.faulty.inject_all(Some(Fault::Fail(fault)));

        let attempts = async_attempts(&sim.client).await;

        for (method, attempt) in attempts {
            let error = attempt.expect_err(method);
            assert!(!error.is_busy(), "{method}: {error}");
            assert_eq!(error.busy(), None, "{method}: {error}");
        }
    }
}

#[tokio::test]
async fn busy_error_names_the_lock_and_its_holder() {
    let sim = Simulation::new();
    let _holder = take(sim.other().mutex("b").label("nightly")).await;

    let error = sim.client.mutexes(["a", "b"]).try_lock().await.unwrap_err();

    assert!(error.is_busy());
    assert!(!error.is_wait_expired());
    assert_eq!(error.retry(), RetryAdvice::Later);
    assert_eq!(error.busy().unwrap().name, name("b"));
    assert_eq!(error.holder().unwrap().label.as_deref(), Some("nightly"));
    assert!(error.to_string().starts_with("locks `a`, `b` in "), "{error}");
    assert!(error.to_string().contains("`b` is held by nightly"), "{error}");
}

#[tokio::test]
async fn expired_wait_is_busy_too() {
    let sim = Simulation::new();
    let _holder = take(sim.other().mutex("job")).await;

    let error = sim.mutex("job").wait(Duration::ZERO).lock().await.unwrap_err();

    assert!(error.is_busy());
    assert_eq!(error.kind(), ErrorKind::WaitExpired);
    assert_eq!(error.busy().unwrap().name, name("job"));
}

#[tokio::test]
async fn first_call_is_not_repeated_for_a_busy_lock() {
    let server = RedisServer::start();
    let other = tolerant_builder(server.url()).build().unwrap();
    let _holder = take(other.mutex("job")).await;
    let locks = tolerant_builder(server.url()).build().unwrap();
    let job = locks.mutex("job");
    let calls = Cell::new(0);

    let attempt = locks.retry_first_call(|| {
        calls.set(calls.get() + 1);
        job.try_lock()
    });
    let error = attempt.await.unwrap_err();

    assert!(error.is_busy(), "{error}");
    assert_eq!(calls.get(), 1);
}
