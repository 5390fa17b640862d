//! Tests `run`, which holds a lock for the duration of a future.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use fencelock::{Client, LossReason, config::Renew, testing::Operation};

use crate::support::{Simulation, millis, poll_once, secs, until};

#[tokio::test]
async fn work_runs_under_the_lock_and_returns_its_result() {
    let sim = Simulation::new();
    let seen = sim
        .mutex("job")
        .run(|held| async move {
            let names = held.names().to_string();
            (held.is_valid(), held.fencing_token().is_some(), names)
        })
        .await
        .unwrap();
    assert_eq!(seen, (true, true, "job".to_owned()));
    assert!(!sim.is_held("job"));
}

/// Sets a flag when it is dropped.
struct Flag(Arc<AtomicBool>);

impl Drop for Flag {
    fn drop(&mut self) {
        self.0.store(true, Ordering::SeqCst);
    }
}

#[tokio::test]
async fn loss_cancels_the_work() {
    let sim = Simulation::new();
    let dropped = Arc::new(AtomicBool::new(false));
    let flag = Flag(Arc::clone(&dropped));
    let mutex = sim.mutex("job").ttl(secs(9));
    let work = tokio::spawn(async move {
        mutex
            .run(|_held| async move {
                let _flag = flag;
                std::future::pending::<()>().await;
            })
            .await
    });
    until("the lock is held", || sim.is_held("job")).await;
    sim.delete("job");
    let next = sim.hold_as_other("job");
    sim.clock.advance(secs(3));
    let error = work.await.unwrap().unwrap_err();
    assert_eq!(error.loss_reason(), Some(LossReason::Taken), "{error}");
    assert!(error.to_string().contains("3s") && error.to_string().contains("job"), "{error}");
    assert!(dropped.load(Ordering::SeqCst));
    assert_eq!(sim.holder_token("job"), Some(next.to_hex().to_vec()));
}

#[tokio::test]
async fn work_that_outlives_its_lease_is_a_loss() {
    let sim = Simulation::new();
    let clock = sim.clock.clone();
    let mutex = sim.mutex("job").ttl(millis(200)).renewal(Renew::Manual);
    let result = mutex.run(|_held| async move { clock.advance(millis(500)) }).await;
    let error = result.unwrap_err();
    assert!(error.is_lost() && error.to_string().contains("500ms"), "{error}");

    // With renewal, the same work succeeds.
    let clock = sim.clock.clone();
    let mutex = sim.mutex("job").ttl(millis(200));
    let work = mutex.run(|held| async move {
        for _ in 0..5 {
            let before = held.deadline();
            clock.advance(millis(100));
            until("the lease is renewed", || held.deadline() > before).await;
        }
    });
    work.await.unwrap();
}

#[tokio::test]
async fn work_is_not_polled_after_its_lease_expires() {
    let sim = Simulation::new();
    let mutex = sim.mutex("job").ttl(secs(3)).renewal(Renew::Manual);
    let (step, mut next) = tokio::sync::mpsc::channel::<()>(1);
    let stepped = Arc::new(AtomicBool::new(false));
    let seen = Arc::clone(&stepped);
    let mut run = Box::pin(mutex.run(|_held| async move {
        next.recv().await;
        seen.store(true, Ordering::SeqCst);
    }));
    assert!(poll_once(run.as_mut()).is_none());
    // The work is ready, but must not be polled because the lease has expired.
    step.send(()).await.unwrap();
    sim.clock.advance(secs(4));
    assert!(run.await.unwrap_err().is_lost());
    assert!(!stepped.load(Ordering::SeqCst));
}

#[tokio::test]
async fn loss_found_by_the_release_is_reported() {
    let sim = Simulation::new();
    let sim = Arc::new(sim);
    let inner = Arc::clone(&sim);
    let result = sim.mutex("job").run(|_held| async move { inner.delete("job") }).await;
    assert!(result.unwrap_err().is_lost());
    let inner = Arc::clone(&sim);
    let result = sim
        .mutex("job")
        .run(|_held| async move {
            inner.delete("job");
            inner.hold_as_other("job");
        })
        .await;
    assert_eq!(result.unwrap_err().loss_reason(), Some(LossReason::Taken));
}

#[tokio::test]
async fn nested_acquire_fails_without_a_request() {
    let sim = Simulation::new();
    let client = sim.client.clone();
    let outer = sim.client.mutexes(["a", "b"]);
    let kinds = outer
        .run(|_held| async move {
            let calls = |error: fencelock::Error| error.kind();
            let lock = client.mutex("a").lock().await.map(drop).unwrap_err();
            let again = client.mutexes(["b", "c"]).try_lock().await.map(drop).unwrap_err();
            let run = client.mutex("b").run(|_| async {}).await.unwrap_err();
            // Another name can be nested, and the outer names are still detected inside it.
            let deep = client.clone();
            let deep = client
                .mutex("d")
                .run(|_| async move { deep.mutex("a").lock().await.map(drop).unwrap_err() })
                .await
                .unwrap();
            [lock, again, run, deep].map(calls)
        })
        .await
        .unwrap();
    assert_eq!(kinds, [fencelock::ErrorKind::AlreadyHeld; 4]);
    assert_eq!(sim.faulty.calls(Operation::Acquire), 2);
    // Another store with the same name is another lock.
    let other = Client::builder("memory:").build().unwrap();
    let nested =
        sim.mutex("a").run(|_| async move { other.mutex("a").run(|_| async { 7 }).await }).await;
    assert_eq!(nested.unwrap().unwrap(), 7);
}

#[tokio::test]
async fn lock_is_released_if_the_work_fails() {
    let sim = Simulation::new();
    let result: Result<Result<(), &str>, _> =
        sim.mutex("job").run(|_| async { Err("the work failed") }).await;
    assert_eq!(result.unwrap(), Err("the work failed"));
    assert!(!sim.is_held("job"));
    assert_eq!(sim.keeper_counts(), (0, 0));
}
