//! Tests building other lock types from a mutex's options, and how their holders are reported.

use std::time::Duration;

use fencelock::{
    ErrorKind, Mutex, Released, RwLock, Semaphore, Wait,
    admin::{Inspection, Revoked},
};

use crate::support::{Simulation, millis, secs};

fn many(sim: &Simulation) -> Mutex {
    sim.client.mutexes(["a", "b"])
}

#[tokio::test]
async fn mutex_options_apply_to_the_derived_lock() {
    let sim = Simulation::new();
    let mutex = sim.mutex("job").ttl(secs(9)).metadata("team", "ops").max_hold(secs(60));
    let mutex = mutex.min_hold(secs(3)).wait(Wait::Never);
    let reader = RwLock::from_mutex(mutex.clone()).read().await.unwrap();
    assert!(reader.max_hold_end().is_some() && reader.min_hold_end().is_some());
    let Inspection::Held(holder) = sim.client.inspect("job").await.unwrap() else {
        panic!("the lock is held");
    };
    assert_eq!(holder.metadata["team"], "ops");
    assert!(holder.remaining.is_some_and(|left| left <= secs(9)), "{holder:?}");
    assert_eq!(holder.permits, None);
    assert_eq!(mutex.lock().await.unwrap_err().kind(), ErrorKind::WaitExpired);
    assert_eq!(reader.release_now().await, Released::Held);
    let permit = Semaphore::from_mutex(mutex.clone(), 2).acquire().await.unwrap();
    assert!(permit.max_hold_end().is_some() && permit.min_hold_end().is_some());
}

#[tokio::test]
async fn several_names_are_rejected() {
    let sim = Simulation::new();
    let error = RwLock::from_mutex(many(&sim)).read().await.unwrap_err();
    assert!(error.is_config() && error.to_string().contains("one name"), "{error}");
    let error = Semaphore::from_mutex(many(&sim), 2).acquire().await.unwrap_err();
    assert!(error.is_config() && error.to_string().contains("one name"), "{error}");
}

#[tokio::test]
async fn holders_report_their_permits_and_errors_the_stored_limit() {
    let sim = Simulation::new();
    let semaphore = Semaphore::from_mutex(sim.mutex("gpu").metadata("a", "b"), 5);
    let _three = semaphore.acquire_many(3).await.unwrap();
    let _one = semaphore.acquire().await.unwrap();
    let Inspection::Held(holder) = sim.client.inspect("gpu").await.unwrap() else {
        panic!("the lock is held");
    };
    let sharing = holder.sharing.expect("the lock is shared");
    assert_eq!((holder.permits, sharing.others[0].permits), (Some(1), Some(3)));
    assert_eq!((sharing.used, sharing.limit), (4, Some(5)));
    assert_eq!(sharing.others[0].metadata.len(), 1, "only the caller's metadata is reported");
    let error = Semaphore::from_mutex(sim.mutex("gpu"), 6).acquire_many(6).await.unwrap_err();
    assert_eq!((error.kind(), error.stored_limit()), (ErrorKind::Config, Some(5)));
    let error = Semaphore::from_mutex(sim.mutex("gpu"), 0).acquire().await.unwrap_err();
    assert_eq!(error.stored_limit(), None, "{error}");
}

#[tokio::test]
async fn revoke_within_waits_for_all_revoked_readers() {
    let sim = Simulation::connected().await;
    let lock = RwLock::from_mutex(sim.mutex("job").ttl(secs(600)));
    let (first, last) = (lock.read().await.unwrap(), lock.read().await.unwrap());
    let other = sim.other();
    let revoking = tokio::spawn(async move { other.revoke_within("job", secs(100)).await });
    last.revoked().await;
    // The reported holder releases. One revoked reader remains, and a new one joins.
    assert_eq!(last.release().await, Released::Held);
    let late = lock.read().await.unwrap();
    for _ in 0..20 {
        sim.clock.advance(millis(500));
        tokio::task::yield_now().await;
    }
    assert!(!revoking.is_finished());
    assert_eq!(first.release().await, Released::Held);
    sim.advance_in_steps(millis(50), secs(60), "the recovery is reported", || {
        revoking.is_finished()
    })
    .await;
    assert_eq!(revoking.await.unwrap().unwrap(), Revoked::Released);
    assert!(late.is_valid() && late.validity_left() > Duration::ZERO && !late.is_revoked());
}
