//! Tests that release and renewal never affect another holder's grant.

use std::{collections::HashSet, sync::Arc};

use fencelock::{LossReason, Released, config::Renew};

use crate::support::{Simulation, millis, runtime, secs, take, until};

#[tokio::test]
async fn late_release_leaves_the_next_holder_alone() {
    for dropped in [false, true] {
        let sim = Simulation::new();
        let late = take(sim.mutex("job").ttl(millis(200)).renewal(Renew::Manual)).await;
        sim.clock.advance(millis(300));
        let next = take(sim.other().mutex("job")).await;
        let (token, left) = (sim.holder_token("job"), sim.ttl_left("job"));
        if dropped {
            drop(late);
            until("the keeper is idle", || sim.keeper_counts() == (0, 0)).await;
        } else {
            assert_eq!(late.release().await, Released::Taken);
        }
        assert_eq!((sim.holder_token("job"), sim.ttl_left("job")), (token, left));
        assert!(next.is_valid());
        assert!(sim.mutex("job").try_lock().await.unwrap_err().is_busy());
    }
}

#[tokio::test]
async fn release_checks_the_token_even_if_the_guard_is_valid() {
    let sim = Simulation::new();
    let deceived = take(sim.mutex("job")).await;
    sim.delete("job");
    let other = sim.hold_as_other("job");
    assert!(deceived.is_valid(), "the holder has not noticed yet");
    assert_eq!(deceived.release().await, Released::Taken);
    assert_eq!(sim.holder_token("job"), Some(other.to_hex().to_vec()));
}

#[tokio::test]
async fn each_grant_has_a_unique_token() {
    let sim = Simulation::new();
    let mutex = sim.mutex("job");
    let mut hashes = HashSet::new();
    let mut last = None;
    for _ in 0..2_000 {
        let guard = mutex.lock().await.unwrap();
        assert!(hashes.insert(guard.token_hash()));
        assert!(guard.fencing_token() > last);
        last = guard.fencing_token();
        assert_eq!(guard.release().await, Released::Held);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn grants_from_one_builder_are_independent() {
    let sim = Simulation::new();
    let mutex = Arc::new(sim.mutex("job").ttl(millis(100)).renewal(Renew::Manual));
    let first = take((*mutex).clone()).await;
    sim.clock.advance(millis(150));
    let second = tokio::spawn(async move { take((*mutex).clone()).await }).await.unwrap();
    assert_ne!(first.token_hash(), second.token_hash());
    let released = std::thread::spawn(move || runtime().block_on(first.release()));
    assert_eq!(released.join().unwrap(), Released::Taken);
    assert!(sim.is_held("job"));
    assert_eq!(second.release().await, Released::Held);
    assert!(!sim.is_held("job"));
}

#[tokio::test]
async fn token_lease_needs_the_right_token_and_releases_once() {
    let sim = Simulation::new();
    let ticket = take(sim.mutex("job")).await.leak().await.unwrap();
    let other = sim.other();
    let wrong = other.lease(ticket.names().clone(), fencelock::store::rt::fresh_token());
    assert_eq!(wrong.release().await.unwrap(), Released::Taken);
    let error = wrong.renew(secs(30)).await.unwrap_err();
    assert_eq!(error.loss_reason(), Some(LossReason::Taken), "{error}");
    assert!(sim.is_held("job"));

    let right = other.lease(ticket.names().clone(), ticket.token());
    assert_eq!(right.renew(secs(60)).await.unwrap(), secs(60));
    assert_eq!(right.release().await.unwrap(), Released::Held);
    assert!(right.renew(secs(30)).await.unwrap_err().is_lost());
    assert!(!sim.is_held("job"));
}

#[tokio::test]
async fn sweep_keeps_live_leases() {
    let sim = Simulation::new();
    let mut guards = Vec::new();
    for n in 0..100 {
        guards.push(take(sim.mutex(&format!("job:{n}")).ttl(secs(1))).await);
    }
    for _ in 0..15 {
        let before: Vec<_> = guards.iter().map(fencelock::Guard::deadline).collect();
        sim.clock.advance(millis(340));
        until("all are renewed", || {
            guards.iter().zip(&before).all(|(guard, before)| guard.deadline() > *before)
        })
        .await;
        let now = sim.memory.store_now();
        sim.memory.with_table(|table| table.sweep(now));
        for guard in &guards {
            let held = sim.memory.with_table(|table| table.record(guard.name()).is_some());
            assert!(held && guard.is_valid(), "{:?}", guard.name());
        }
    }
}
