//! Tests that a lease is renewed for exactly as long as it is held.

use std::{
    sync::Arc,
    task::{Context, Wake, Waker},
    time::Duration,
};

use fencelock::{
    Client, Guard, LossReason, Released,
    config::Renew,
    store::{Store, StoreErrorKind},
    sync::{LeaseState, Moment},
    testing::{Fault, MemoryStore, Operation},
};

use crate::support::{Simulation, millis, poll_once, runtime, secs, take, until};

/// Advances the clock and waits until the guard is renewed.
async fn renewed(sim: &Simulation, guard: &Guard, by: Duration) {
    let before = guard.deadline();
    sim.clock.advance(by);
    until("the lease is renewed", || guard.deadline() > before).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn lease_is_renewed_however_it_was_granted_needs_extended() {
    for how in ["at once", "after polling", "after a lost reply", "after a failure"] {
        let sim = Simulation::connected().await;
        match how {
            "after polling" => {
                sim.hold_as_other("job");
            }
            "after a lost reply" => sim.faulty.inject(Operation::Acquire, Fault::LostReply),
            "after a failure" => {
                sim.faulty.inject(Operation::Acquire, Fault::Fail(StoreErrorKind::Unavailable));
            }
            _ => {}
        }
        let mutex = sim.mutex("job").ttl(secs(9));
        let waiter = tokio::spawn(async move { mutex.lock().await });
        if how == "after polling" {
            until("the waiter has made an attempt", || {
                sim.faulty.calls(Operation::Acquire) > 1 || {
                    sim.clock.advance(millis(100));
                    false
                }
            })
            .await;
            sim.delete("job");
        }
        sim.advance_until(secs(60), "the lock is granted", || waiter.is_finished()).await;
        let guard = waiter.await.unwrap().unwrap();
        for _ in 0..15 {
            renewed(&sim, &guard, millis(3_100)).await;
            assert!(guard.is_valid(), "{how}");
            assert!(sim.ttl_left("job") > secs(8), "{how}");
        }
        assert_eq!(guard.release().await, Released::Held, "{how}");
    }
}

#[tokio::test]
async fn deleted_record_is_a_loss_and_is_not_restored() {
    let sim = Simulation::new();
    let guard = take(sim.mutex("job").ttl(secs(9))).await;
    sim.delete("job");
    sim.clock.advance(secs(3));
    until("the lease is lost", || !guard.is_valid()).await;
    assert_eq!(poll_once(guard.lost()), Some(LossReason::Disappeared));
    assert_eq!(guard.deadline(), Moment::START);
    assert!(!sim.is_held("job"));
    assert_eq!(guard.release().await, Released::Expired);
    assert!(!sim.is_held("job"));
}

#[tokio::test]
async fn lock_taken_and_freed_between_renewals_is_lost() {
    let sim = Simulation::new();
    let guard = take(sim.mutex("job").ttl(secs(9))).await;
    sim.delete("job");
    // Without the record, the store needs a later time to issue a larger fencing token.
    sim.clock.advance(millis(1));
    let between = take(sim.other().mutex("job")).await;
    assert!(between.fencing_token() > guard.fencing_token());
    assert_eq!(between.release().await, Released::Held);
    sim.clock.advance(secs(3));
    until("the lease is lost", || !guard.is_valid()).await;
    assert_eq!(guard.state(), LeaseState::Lost(LossReason::Taken));
    assert!(!sim.is_held("job"));
}

#[tokio::test]
async fn explicit_renewal_returns_a_loss_as_an_error() {
    for taken in [false, true] {
        let sim = Simulation::new();
        let guard = take(sim.mutex("job").renewal(Renew::Manual)).await;
        sim.delete("job");
        if taken {
            sim.hold_as_other("job");
        }
        let error = guard.renew(secs(30)).await.unwrap_err();
        let reason = if taken { LossReason::Taken } else { LossReason::Disappeared };
        assert_eq!((error.is_lost(), error.loss_reason()), (true, Some(reason)), "{error}");
        assert_eq!(guard.state(), LeaseState::Lost(reason));
        assert_eq!(sim.is_held("job"), taken);
    }
}

#[tokio::test]
async fn manual_lease_is_not_renewed() {
    let sim = Simulation::new();
    let guard = take(sim.mutex("job").ttl(secs(9)).renewal(Renew::Manual)).await;
    let deadline = guard.deadline();
    // The probe's renewal shows that the keeper has run.
    let probe = take(sim.mutex("probe").ttl(secs(9))).await;
    renewed(&sim, &probe, secs(4)).await;
    assert_eq!(guard.deadline(), deadline);
    renewed(&sim, &probe, secs(4)).await;
    sim.clock.advance(millis(1_000));
    until("the lease is lost", || poll_once(guard.lost()).is_some()).await;
    assert_eq!(guard.state(), LeaseState::Lost(LossReason::Expired));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn quick_grants_leave_no_renewals_behind_needs_extended() {
    let sim = Simulation::new();
    let mutex = sim.mutex("job").ttl(millis(60));
    for round in 0..5_000u32 {
        let guard = mutex.lock().await.unwrap();
        if round % 3 == 0 {
            tokio::task::yield_now().await;
        }
        if round % 2 == 0 {
            assert_eq!(guard.release().await, Released::Held);
        } else {
            drop(guard);
            until("the lock is free", || !sim.is_held("job")).await;
        }
    }
    until("the keeper is idle", || sim.keeper_counts() == (0, 0)).await;
    let calls = sim.faulty.calls(Operation::Renew);
    let probe = take(sim.mutex("probe").ttl(secs(9))).await;
    renewed(&sim, &probe, secs(4)).await;
    assert_eq!(sim.faulty.calls(Operation::Renew), calls + 1, "only the probe is renewed");
    assert!(!sim.is_held("job"));
}

#[tokio::test]
async fn lease_survives_one_failed_renewal() {
    for fault in [
        Fault::Fail(StoreErrorKind::Unavailable),
        Fault::Fail(StoreErrorKind::Protocol),
        Fault::Fail(StoreErrorKind::Denied),
        Fault::Fail(StoreErrorKind::Full),
        Fault::LostRequest,
        Fault::LostReply,
        Fault::HoldRequest,
        Fault::HoldReply,
    ] {
        let sim = Simulation::new();
        let guard = take(sim.mutex("job").ttl(millis(900))).await;
        let first = guard.deadline();
        sim.faulty.inject(Operation::Renew, fault.clone());
        sim.clock.advance(millis(300));
        until("the first renewal is sent", || sim.faulty.calls(Operation::Renew) == 1).await;
        // The retry does not wait for a reply to the first request.
        sim.clock.advance(millis(95));
        until("the second renewal succeeds", || guard.deadline() > first).await;
        // The keeper publishes the state just after the deadline.
        let recovered = format!("the lease is no longer suspect after {fault:?}");
        until(&recovered, || guard.state() == LeaseState::Held).await;

        assert_eq!(guard.release().await, Released::Held, "{fault:?}");
        assert_eq!(held_and_lease_count(&sim), (false, 0));
    }
}

fn held_and_lease_count(sim: &Simulation) -> (bool, u64) {
    (sim.is_held("job"), sim.keeper_counts().0)
}

#[tokio::test]
async fn failing_renewals_make_the_lease_suspect_and_then_lost() {
    let sim = Simulation::new();
    let guard = take(sim.mutex("job").ttl(millis(900))).await;
    let deadline = guard.deadline();
    sim.faulty.inject_all(Some(Fault::Fail(StoreErrorKind::Unavailable)));
    sim.clock.advance(millis(300));
    until("a renewal failed", || guard.state() == LeaseState::Suspect).await;
    assert!(guard.is_valid());
    sim.clock.advance(deadline.saturating_since(sim.clock.now()) - Duration::from_nanos(1));
    assert!(guard.is_valid(), "an instant before the deadline");
    assert!(poll_once(guard.lost()).is_none());
    sim.clock.advance(Duration::from_nanos(1));
    assert!(!guard.is_valid(), "at the deadline");
    assert_eq!(guard.lost().await, LossReason::Expired);
    assert!(sim.is_held("job"), "the lease expires later in the store than for the holder");
}

#[tokio::test]
async fn renewal_that_succeeds_after_the_deadline_does_not_revive_the_lease() {
    let sim = Simulation::new();
    let guard = take(sim.mutex("job").ttl(millis(900))).await;
    sim.faulty.inject_all(Some(Fault::HoldReply));
    sim.clock.advance(millis(720));
    until("a renewal is executed", || sim.ttl_left("job") == millis(900)).await;
    sim.faulty.inject_all(None);
    sim.clock.advance(millis(200));
    sim.faulty.resume();
    until("the lease is lost", || poll_once(guard.lost()).is_some()).await;
    assert!(!guard.is_valid());
    // The store did extend the lease, so the keeper releases it.
    sim.advance_until(millis(500), "the lock is released", || !sim.is_held("job")).await;
}

#[tokio::test]
async fn loss_in_a_batch_does_not_affect_other_leases() {
    let sim = Simulation::new();
    let mut guards = Vec::new();
    for n in 0..250 {
        guards.push(take(sim.mutex(&format!("job:{n}")).ttl(secs(9))).await);
    }
    sim.delete("job:7");
    sim.clock.advance(secs(3));
    until("all are renewed", || {
        guards.iter().all(|guard| {
            sim.ttl_left(&guard.name().to_string()) == secs(9)
                || guard.name().as_bytes() == b"job:7"
        })
    })
    .await;
    until("the deleted lease is lost", || !guards[7].is_valid()).await;
    assert_eq!(sim.faulty.calls(Operation::Renew), 2, "two batches of at most 200");
    assert_eq!(guards.iter().filter(|guard| guard.is_valid()).count(), 249);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 3)]
async fn panicking_or_blocking_listener_does_not_affect_other_leases() {
    let sim = Simulation::new();
    let mut guards = Vec::new();
    for n in 0..100 {
        guards.push(Arc::new(take(sim.mutex(&format!("job:{n}")).ttl(secs(9))).await));
    }
    let (resume, blocked) = std::sync::mpsc::channel::<()>();
    let (first, second) = (Arc::clone(&guards[1]), Arc::clone(&guards[2]));
    let panics = tokio::spawn(async move {
        first.lost().await;
        panic!("deliberate panic in a listener");
    });
    let blocks = tokio::spawn(async move {
        second.lost().await;
        let _end = blocked.recv();
    });
    for n in 1..=3 {
        sim.delete(&format!("job:{n}"));
    }
    sim.clock.advance(secs(3));
    let third = tokio::time::timeout(secs(10), guards[3].lost()).await;
    assert_eq!(third, Ok(LossReason::Disappeared));
    assert!(panics.await.unwrap_err().is_panic());
    for _ in 0..3 {
        let before: Vec<_> = guards.iter().map(|guard| guard.deadline()).collect();
        sim.clock.advance(secs(3));
        until("97 are renewed", || {
            let later = guards.iter().zip(&before).filter(|(guard, b)| guard.deadline() > **b);
            later.count() == 97
        })
        .await;
    }
    resume.send(()).unwrap();
    blocks.await.unwrap();
}

#[tokio::test]
async fn renewal_sets_the_ttl_instead_of_adding_to_it() {
    let sim = Simulation::new();
    let guard = take(sim.mutex("job").ttl(secs(2))).await;
    for _ in 0..500 {
        guard.renew(secs(2)).await.unwrap();
        assert!(sim.ttl_left("job") <= secs(2));
        sim.clock.advance(millis(1));
    }
    // A longer TTL also applies to later renewals.
    guard.renew(secs(20)).await.unwrap();
    assert_eq!(sim.ttl_left("job"), secs(20));
    renewed(&sim, &guard, secs(7)).await;
    assert_eq!(sim.ttl_left("job"), secs(20));
}

#[tokio::test]
async fn shorter_ttl_shortens_the_renewal_interval() {
    let sim = Simulation::new();
    let guard = take(sim.mutex("job").ttl(secs(60))).await;
    guard.renew(secs(3)).await.unwrap();
    assert_eq!(sim.ttl_left("job"), secs(60), "a renewal never shortens");
    sim.clock.advance(millis(1_000));
    until("the lease is renewed", || sim.faulty.calls(Operation::Renew) == 2).await;
}

#[tokio::test]
async fn release_succeeds_during_a_failing_renewal() {
    for fault in [Fault::Fail(StoreErrorKind::Unavailable), Fault::HoldRequest, Fault::HoldReply] {
        let sim = Simulation::new();
        let guard = take(sim.mutex("job").ttl(secs(9))).await;
        sim.faulty.inject(Operation::Renew, fault);
        sim.clock.advance(secs(3));
        until("the renewal is sent", || sim.faulty.calls(Operation::Renew) == 1).await;
        assert_eq!(guard.release().await, Released::Held);
        sim.faulty.resume();
        until("the keeper is idle", || sim.keeper_counts() == (0, 0)).await;
        assert!(!sim.is_held("job"));
    }
}

/// Uses real time. The runtime's only thread sleeps for more than two TTLs.
#[test]
fn blocked_runtime_keeps_its_lease() {
    let memory = MemoryStore::new();
    let client = Client::with_store(Arc::new(memory.clone()) as Arc<dyn Store>);
    let runtime = runtime();
    let released = runtime.block_on(async {
        let guard = take(client.mutex("job").ttl(millis(1_500))).await;
        std::thread::sleep(millis(3_500));
        assert!(guard.is_valid(), "{guard:?}");
        guard.release().await
    });
    assert_eq!(released, Released::Held);
}

#[tokio::test]
async fn forgotten_guard_is_still_renewed() {
    let sim = Simulation::new();
    let guard = take(sim.mutex("job").ttl(secs(9))).await;
    std::mem::forget(guard);
    for _ in 0..5 {
        sim.clock.advance(secs(3));
        until("the lease is renewed", || sim.ttl_left("job") == secs(9)).await;
    }
}

/// The keeper calls the user's waker when it reports a loss. If the waker panics, the lost lease
/// must still be released and other leases renewed.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn panicking_waker_does_not_stop_the_keeper() {
    struct Panics;
    impl Wake for Panics {
        fn wake(self: Arc<Self>) {
            panic!("deliberate panic in a waker");
        }
    }
    let sim = Simulation::new();
    let other = take(sim.mutex("other").ttl(secs(9))).await;
    let lost = take(sim.mutex("job").ttl(secs(3)).renewal(Renew::Manual)).await;
    let mut waits = Box::pin(lost.lost());
    let waker = Waker::from(Arc::new(Panics));
    assert!(waits.as_mut().poll(&mut Context::from_waker(&waker)).is_pending());
    // Past the deadline on the holder's clock, before the end of the lease at the store.
    sim.clock.advance(millis(2_980));
    until("the lost lease is released", || sim.keeper_counts() == (1, 0) && !sim.is_held("job"))
        .await;
    drop(waits);
    let before = other.deadline();
    sim.clock.advance(secs(3));
    until("the other is renewed", || other.deadline() > before).await;
}
