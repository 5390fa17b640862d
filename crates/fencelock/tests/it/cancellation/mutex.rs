//! Drops every public future at each await point, under each fault. The lock must become free long
//! before its TTL, and renewal must stop.

use std::{
    pin::{Pin, pin},
    sync::Arc,
    task::{Context, Poll, Waker},
};

use fencelock::{
    Client,
    store::{Store, StoreErrorKind},
    testing::{Fault, FaultyStore, Operation},
};

use crate::support::{Simulation, millis, runtime, secs, take, until};

type Boxed<'a> = Pin<Box<dyn Future<Output = ()> + 'a>>;

/// Enough polls for every future here to complete or block.
const MAX_POLLS: usize = 12;

const FAULTS: [Fault; 7] = [
    Fault::Pass,
    Fault::Fail(StoreErrorKind::Unavailable),
    Fault::Fail(StoreErrorKind::Denied),
    Fault::LostRequest,
    Fault::LostReply,
    Fault::HoldRequest,
    Fault::HoldReply,
];

/// Polls a future `polls` times and drops it. Between polls, advances the clock and optionally
/// resumes held requests. Returns `true` if the future completed.
fn poll_then_drop(sim: &Simulation, polls: usize, resume: bool, future: Boxed<'_>) -> bool {
    let mut future = pin!(future);
    let mut context = Context::from_waker(Waker::noop());
    for _ in 0..polls {
        if let Poll::Ready(()) = future.as_mut().poll(&mut context) {
            return true;
        }
        if resume {
            sim.faulty.resume();
        }
        sim.clock.advance(millis(300));
    }
    false
}

/// Runs one operation under each fault, and drops it after each possible number of polls.
async fn at_every_await<F>(verb: Operation, faults_in_a_row: usize, operation: F)
where
    F: for<'a> Fn(&'a Simulation, Vec<fencelock::Guard>) -> Boxed<'a>,
{
    for fault in &FAULTS {
        for resume in [true, false] {
            for polls in 0..=MAX_POLLS {
                let sim = Simulation::connected().await;
                let guards = match verb {
                    Operation::Acquire => Vec::new(),
                    _ => vec![take(sim.mutex("job").ttl(secs(3_600))).await],
                };
                for _ in 0..faults_in_a_row {
                    sim.faulty.inject(verb, fault.clone());
                }
                let future = operation(&sim, guards);
                let ended = poll_then_drop(&sim, polls, resume, future);
                let what =
                    format!("the lock is free: {verb:?} {fault:?} polls {polls} ended {ended}");
                sim.advance_in_steps(secs(1), secs(60), &what, || {
                    sim.faulty.resume();
                    !sim.is_held("job")
                })
                .await;
                sim.advance_in_steps(secs(1), secs(60), "the keeper is idle", || {
                    sim.faulty.resume();
                    sim.keeper_counts() == (0, 0)
                })
                .await;
                assert_eq!(
                    sim.faulty.calls(Operation::Renew).min(1),
                    u64::from(verb == Operation::Renew && polls > 0)
                );
                if ended {
                    break;
                }
            }
        }
    }
}

#[tokio::test]
async fn dropped_try_leaves_nothing() {
    at_every_await(Operation::Acquire, 1, |sim, _| {
        let mutex = sim.mutex("job").ttl(secs(3_600));
        Box::pin(async move { drop(mutex.try_lock().await) })
    })
    .await;
}

#[tokio::test]
#[ignore = "slow"]
async fn dropped_wait_leaves_nothing_needs_extended() {
    at_every_await(Operation::Acquire, 3, |sim, _| {
        let mutex = sim.mutex("job").ttl(secs(3_600)).wait(secs(20));
        Box::pin(async move { drop(mutex.lock().await) })
    })
    .await;
}

#[tokio::test]
#[ignore = "slow"]
async fn dropped_run_leaves_nothing_needs_extended() {
    at_every_await(Operation::Acquire, 1, |sim, _| {
        let mutex = sim.mutex("job").ttl(secs(3_600)).wait(secs(20)).hold_after_cancel(secs(0));
        Box::pin(async move {
            let _result = mutex.run(|_held| tokio::task::yield_now()).await;
        })
    })
    .await;
}

#[tokio::test]
#[ignore = "slow"]
async fn dropped_release_is_finished_needs_extended() {
    at_every_await(Operation::Release, 2, |_, guards| {
        Box::pin(async move {
            for guard in guards {
                let _released = guard.release().await;
            }
        })
    })
    .await;
}

#[tokio::test]
async fn dropped_renewal_leaves_nothing() {
    at_every_await(Operation::Renew, 1, |_, guards| {
        Box::pin(async move {
            for guard in guards {
                let _renewed = guard.renew(secs(3_600)).await;
            }
        })
    })
    .await;
}

/// A dropped adoption either has not started, so the ticket is still valid, or is released. In both
/// cases the lock is free once the ticket's token has been released.
#[tokio::test]
async fn dropped_adoption_leaves_no_new_lease() {
    for fault in &FAULTS {
        for polls in 0..=MAX_POLLS {
            let sim = Simulation::connected().await;
            let ticket = take(sim.mutex("job").ttl(secs(3_600))).await.leak().await.unwrap();
            sim.faulty.inject(Operation::ExchangeToken, fault.clone());
            let (client, adopted) = (sim.client.clone(), ticket.clone());
            let future: Boxed<'_> = Box::pin(async move { drop(client.adopt(adopted).await) });
            let ended = poll_then_drop(&sim, polls, true, future);
            sim.advance_in_steps(secs(1), secs(60), "the keeper is idle", || {
                sim.faulty.resume();
                sim.keeper_counts() == (0, 0)
            })
            .await;
            let lease = sim.client.lease(ticket.names().clone(), ticket.token());
            let _released = lease.release().await.unwrap();
            until(&format!("{fault:?} {polls}"), || !sim.is_held("job")).await;
            if ended {
                break;
            }
        }
    }
}

#[test]
fn future_dropped_outside_a_runtime_is_cleaned_up() {
    let sim = Simulation::new();
    sim.faulty.inject(Operation::Acquire, Fault::HoldReply);
    let store: FaultyStore<_> = sim.faulty.clone();
    let client = Client::with_store(Arc::new(store) as Arc<dyn Store>);
    let mutex = client.mutex("job").ttl(secs(3_600));
    let mut future = Box::pin(async move { drop(mutex.try_lock().await) });
    let mut context = Context::from_waker(Waker::noop());
    assert!(future.as_mut().poll(&mut context).is_pending());
    assert!(sim.is_held("job"));
    drop(future);
    let runtime = runtime();
    runtime.block_on(until("the lock is free", || !sim.is_held("job")));
}
