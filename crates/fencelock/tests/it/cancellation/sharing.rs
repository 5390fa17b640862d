//! Tests cancel safety of shared locks, latches and barriers.
//!
//! Each future is dropped at each await point, under each fault. Its leases, queue entries and
//! keeper work must be gone long before the TTL.

use std::{
    pin::{Pin, pin},
    task::{Context, Poll, Waker},
};

use fencelock::{
    store::StoreErrorKind,
    sync::Part,
    testing::{Fault, Operation},
};

use crate::support::{Simulation, millis, secs};

type Boxed<'a> = Pin<Box<dyn Future<Output = ()> + 'a>>;

/// Enough polls for every future here to complete or block.
const MAX_POLLS: usize = 10;

const FAULTS: [Fault; 6] = [
    Fault::Pass,
    Fault::Fail(StoreErrorKind::Unavailable),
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

async fn assert_drained(sim: &Simulation, what: &str) {
    let none = || {
        sim.faulty.resume();
        let names = ["k", "m", "z"];
        names.iter().all(|name| !sim.is_held(name) && sim.waiting(name) == 0)
            && sim.keeper_counts() == (0, 0)
            && sim.routes() == 0
    };
    sim.advance_in_steps(secs(1), secs(120), what, none).await;
}

/// Runs a future under each fault, and drops it after each possible number of polls.
async fn at_every_await<F>(verb: Operation, future_of: F)
where
    F: for<'a> Fn(&'a Simulation) -> Boxed<'a>,
{
    for fault in &FAULTS {
        for resume in [true, false] {
            for polls in 0..=MAX_POLLS {
                let sim = Simulation::connected().await;
                for _ in 0..2 {
                    sim.faulty.inject(verb, fault.clone());
                }
                let ended = poll_then_drop(&sim, polls, resume, future_of(&sim));
                let what = format!("nothing is left: {verb:?} {fault:?} polls {polls} {ended}");
                assert_drained(&sim, &what).await;
                if ended {
                    break;
                }
            }
        }
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn dropped_read_or_write_leaves_nothing_needs_extended() {
    at_every_await(Operation::Acquire, |sim| {
        let lock = sim.client.rwlock("k").ttl(secs(3_600)).wait(secs(20));
        Box::pin(async move {
            let _reader = lock.read().await;
            let _writer = lock.clone().wait(secs(1)).write().await;
        })
    })
    .await;
}

#[tokio::test]
async fn dropped_downgrade_leaves_nothing() {
    at_every_await(Operation::Downgrade, |sim| {
        let lock = sim.client.rwlock("k").ttl(secs(3_600)).wait(secs(20));
        Box::pin(async move {
            if let Ok(writer) = lock.write().await {
                let _reader = writer.downgrade().await;
            }
        })
    })
    .await;
}

#[tokio::test]
#[ignore = "slow"]
async fn dropped_acquire_of_permits_leaves_nothing_needs_extended() {
    at_every_await(Operation::Acquire, |sim| {
        let semaphore = sim.client.semaphore("k", 3).ttl(secs(3_600)).wait(secs(20));
        Box::pin(async move {
            let _all = semaphore.acquire_many(3).await;
            let _more = semaphore.clone().wait(secs(1)).acquire().await;
        })
    })
    .await;
}

#[tokio::test]
#[ignore = "slow"]
async fn dropped_reentry_leaves_nothing_needs_extended() {
    at_every_await(Operation::Acquire, |sim| {
        let lock = sim.client.reentrant("k", "me").ttl(secs(3_600)).wait(secs(20));
        Box::pin(async move {
            let _outer = lock.lock().await;
            let _result = lock.run(|_held| tokio::task::yield_now()).await;
        })
    })
    .await;
}

#[tokio::test]
#[ignore = "slow"]
async fn dropped_wait_at_a_latch_or_barrier_leaves_nothing_needs_extended() {
    at_every_await(Operation::Acquire, |sim| {
        let latch = sim.client.latch("k", 2).wait_limit(secs(20));
        Box::pin(async move { drop(latch.wait().await) })
    })
    .await;
    at_every_await(Operation::Acquire, |sim| {
        let barrier = sim.client.barrier("k", 2).wait_limit(secs(20));
        Box::pin(async move {
            let (_one, _other) = (barrier.wait().await, barrier.wait().await);
        })
    })
    .await;
    at_every_await(Operation::Acquire, |sim| {
        let barrier = sim.client.barrier("k", 1).wait_limit(secs(20));
        Box::pin(async move { drop(barrier.wait().await) })
    })
    .await;
}

#[tokio::test]
#[ignore = "slow"]
async fn dropped_composite_leaves_nothing_needs_extended() {
    at_every_await(Operation::Acquire, |sim| {
        let client = &sim.client;
        let all = client.all_of([
            Part::permits(&client.semaphore("k", 2).ttl(secs(3_600)), 2),
            Part::write(&client.rwlock("m").ttl(secs(3_600))),
            Part::from(client.mutex("z").ttl(secs(3_600))),
        ]);
        Box::pin(async move {
            let guard = all.clone().wait(secs(20)).lock().await;
            let _busy = all.try_lock().await;
            if let Ok(guard) = guard {
                let _found = guard.release().await;
            }
        })
    })
    .await;
}
