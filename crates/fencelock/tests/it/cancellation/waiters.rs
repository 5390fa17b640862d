//! Tests cancel safety of waiters.
//!
//! Each future is dropped at each poll, with the lock released at each point and any reply failing.
//! The next waiter must get the lock. The cancelled one must leave no lease, local or store queue
//! entry, renewal or wakeup route.
//!
//! ```text
//!   holder   |=== held ===|            released before the subject's poll number `event_at`
//!   subject  . poll . poll . poll ...  dropped after `polls` of them
//!   rival          |------ waits behind it, from its first poll on ------> must have the lock
//! ```

use std::{
    pin::Pin,
    task::{Context, Poll, Waker},
};

use fencelock::{
    Error, Guard, Mutex,
    config::Renew,
    store::StoreErrorKind,
    testing::{Fault, Operation},
};
use tokio::task::JoinHandle;

use crate::support::{Simulation, millis, poll_once, secs, take, until};

type Subject = Pin<Box<dyn Future<Output = ()>>>;
type Wait = Pin<Box<dyn Future<Output = Result<Guard, Error>>>>;

/// Enough polls for every waiter here to acquire the lock or block.
const MAX_POLLS: usize = 6;

/// Much shorter than the TTL, and shorter than the expiry of an abandoned queue entry.
const SOON: std::time::Duration = secs(20);

/// The default claim for the TTL of these tests.
const CLAIM: std::time::Duration = secs(30);

/// Returns each combination of an operation, a fault for its first two requests, and whether held
/// requests are resumed between polls.
fn faults() -> Vec<(Operation, Fault, bool)> {
    let mut all = vec![(Operation::Acquire, Fault::Pass, false)];
    for verb in [Operation::Acquire, Operation::Listen, Operation::Release, Operation::Renew] {
        for fault in [
            Fault::Fail(StoreErrorKind::Unavailable),
            Fault::LostRequest,
            Fault::LostReply,
            Fault::HoldRequest,
            Fault::HoldReply,
        ] {
            let holds = matches!(fault, Fault::HoldRequest | Fault::HoldReply);
            if holds {
                all.push((verb, fault.clone(), true));
            }
            all.push((verb, fault, false));
        }
    }
    all
}

/// One run: what fails, when the event comes, and when the subject is dropped.
struct Case {
    verb: Operation,
    fault: Fault,
    resume: bool,
    event_at: usize,
    polls: usize,
}

impl Case {
    /// Without faults, everything completes without advancing the clock.
    const fn has_no_fault(&self) -> bool {
        matches!(self.fault, Fault::Pass)
    }

    fn what(&self, what: &str) -> String {
        let Self { verb, fault, resume, event_at, polls } = self;
        format!("{what}: {verb:?} {fault:?} resume {resume}, event {event_at}, polls {polls}")
    }

    fn plan(&self, sim: &Simulation) {
        if !self.has_no_fault() {
            for _ in 0..2 {
                sim.faulty.inject(self.verb, self.fault.clone());
            }
        }
    }

    /// Waits until `done` returns `true`.
    async fn soon(&self, sim: &Simulation, what: &str, done: impl Fn() -> bool) {
        let what = self.what(what);
        if self.has_no_fault() {
            until(&what, done).await;
        } else {
            let done = || {
                sim.faulty.resume();
                done()
            };
            sim.advance_in_steps(millis(200), SOON, &what, done).await;
        }
    }

    /// Polls the subject, with the event in between, and drops it.
    async fn poll_then_drop(
        &self,
        sim: &Simulation,
        mut subject: Subject,
        mut before: impl FnMut(usize),
    ) {
        let mut context = Context::from_waker(Waker::noop());
        for poll in 0..self.polls {
            before(poll);
            if subject.as_mut().poll(&mut context) == Poll::Ready(()) {
                return;
            }
            settle().await;
            if self.resume {
                sim.faulty.resume();
            }
            // A lost request times out after one second.
            sim.clock.advance(millis(if self.has_no_fault() { 20 } else { 300 }));
            settle().await;
        }
    }
}

/// Lets the tasks of this runtime run until they wait.
async fn settle() {
    for _ in 0..12 {
        tokio::task::yield_now().await;
    }
}

/// Runs all cases. Those of one fault run concurrently, each in its own simulation.
async fn in_all_cases(run: impl AsyncFn(Case)) {
    for (verb, fault, resume) in faults() {
        let mut cases = Vec::new();
        for event_at in 0..=MAX_POLLS {
            for polls in 0..=MAX_POLLS {
                // All events after the drop are equivalent.
                if event_at > polls + 1 {
                    continue;
                }
                cases.push(run(Case { verb, fault: fault.clone(), resume, event_at, polls }));
            }
        }
        all(cases).await;
    }
}

/// Polls the futures until all have completed.
async fn all(futures: Vec<impl Future<Output = ()>>) {
    let mut futures: Vec<_> = futures.into_iter().map(Box::pin).collect();
    std::future::poll_fn(|context| {
        futures.retain_mut(|future| future.as_mut().poll(context).is_pending());
        if futures.is_empty() { Poll::Ready(()) } else { Poll::Pending }
    })
    .await;
}

/// Spawns a task that acquires and releases the lock.
fn spawn_waiter(mutex: &Mutex) -> JoinHandle<Result<(), Error>> {
    let mutex = mutex.clone();
    tokio::spawn(async move {
        let _released = mutex.lock().await?.release().await;
        Ok(())
    })
}

/// Asserts that `waiter` acquires the lock soon.
async fn assert_served(
    case: &Case,
    sim: &Simulation,
    what: &str,
    waiter: JoinHandle<Result<(), Error>>,
) {
    case.soon(sim, what, || waiter.is_finished()).await;
    waiter.await.expect("the task does not panic").expect("the waiter acquires the lock");
}

/// Asserts that no lease, queue entry, keeper work or wakeup route is left.
async fn assert_drained(case: &Case, sim: &Simulation, names: &[&str]) {
    case.soon(sim, "nothing is held", || names.iter().all(|name| !sim.is_held(name))).await;
    let is_empty = || names.iter().all(|name| sim.waiting(name) == 0);
    case.soon(sim, "the store's queue is empty", is_empty).await;
    case.soon(sim, "the keeper is idle", || sim.keeper_counts() == (0, 0)).await;
    case.soon(sim, "the local queue is gone", || sim.local_queues() == 0).await;

    // A renewal whose request is lost keeps its lease's route for as long as a reply could count.
    if matches!(case.verb, Operation::Renew) {
        sim.clock.advance(CLAIM);
    }
    case.soon(sim, "no wakeup route is left", || sim.routes() == 0).await;
}

/// Another client holds the lock; the subject waits, and another client behind it.
async fn behind_another_client<F>(names: &[&str], held: &str, subject_of: F)
where
    F: Fn(&Simulation) -> Subject,
{
    in_all_cases(async |case: Case| {
        let sim = Simulation::connected().await;
        let other = sim.other();
        let mut holder = Some(take(other.mutex(held).ttl(secs(3_600))).await);
        case.plan(&sim);
        let mut rival = None;
        let subject = subject_of(&sim);
        let before = |poll| {
            if poll == 1 {
                rival = Some(spawn_waiter(&other.mutex(held)));
            }
            if poll == case.event_at {
                release_at_once(holder.take());
            }
        };
        case.poll_then_drop(&sim, subject, before).await;
        let rival = rival.unwrap_or_else(|| spawn_waiter(&other.mutex(held)));
        settle().await;
        release_at_once(holder.take());
        assert_served(&case, &sim, "the rival acquires the lock", rival).await;
        assert_drained(&case, &sim, names).await;
    })
    .await;
}

/// Releases the lock in a single poll, which the memory store allows.
fn release_at_once(guard: Option<Guard>) {
    if let Some(guard) = guard {
        let released = poll_once(guard.release());
        assert_eq!(released, Some(fencelock::Released::Held));
    }
}

fn long_lived(sim: &Simulation) -> Mutex {
    sim.mutex("job").ttl(secs(3_600))
}

#[tokio::test]
#[ignore = "slow"]
async fn dropped_default_wait_leaves_nothing_needs_extended() {
    behind_another_client(&["job"], "job", |sim| {
        let mutex = long_lived(sim);
        Box::pin(async move { drop(mutex.lock().await) })
    })
    .await;
}

#[tokio::test]
#[ignore = "slow"]
async fn dropped_strict_fifo_wait_leaves_nothing_needs_extended() {
    behind_another_client(&["job"], "job", |sim| {
        let mutex = long_lived(sim).strict_fifo();
        Box::pin(async move { drop(mutex.lock().await) })
    })
    .await;
}

#[tokio::test]
#[ignore = "slow"]
async fn dropped_barging_wait_leaves_nothing_needs_extended() {
    behind_another_client(&["job"], "job", |sim| {
        let mutex = long_lived(sim).barging();
        Box::pin(async move { drop(mutex.lock().await) })
    })
    .await;
}

#[tokio::test]
#[ignore = "slow"]
async fn dropped_wait_with_manual_renewal_leaves_nothing_needs_extended() {
    behind_another_client(&["job"], "job", |sim| {
        let mutex = long_lived(sim).renewal(Renew::Manual);
        Box::pin(async move { drop(mutex.lock().await) })
    })
    .await;
}

#[tokio::test]
#[ignore = "slow"]
async fn dropped_set_keeps_no_name_reserved_needs_extended() {
    for held in ["job", "zeta"] {
        behind_another_client(&["job", "zeta"], held, |sim| {
            let mutex = sim.client.mutexes(["zeta", "job"]).ttl(secs(3_600));
            Box::pin(async move { drop(mutex.lock().await) })
        })
        .await;
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn dropped_bounded_wait_leaves_nothing_needs_extended() {
    for wait in [10, 50, 700] {
        behind_another_client(&["job"], "job", |sim| {
            let mutex = long_lived(sim).wait(millis(wait));
            Box::pin(async move { drop(mutex.lock().await) })
        })
        .await;
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn dropped_queue_entry_leaves_nothing_needs_extended() {
    for renewal in [Renew::Auto, Renew::Manual] {
        behind_another_client(&["job"], "job", |sim| {
            let mutex = long_lived(sim).renewal(renewal);
            Box::pin(async move {
                let Ok(mut queued) = mutex.enqueue().await else { return };
                // Each poll starts a new `granted` call and drops it.
                let granted =
                    std::future::poll_fn(|context| std::pin::pin!(queued.granted()).poll(context));
                drop(granted.await);
            })
        })
        .await;
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn dropped_run_leaves_nothing_needs_extended() {
    behind_another_client(&["job"], "job", |sim| {
        let mutex = long_lived(sim).hold_after_cancel(secs(0));
        Box::pin(async move {
            let _result = mutex.run(|_held| tokio::task::yield_now()).await;
        })
    })
    .await;
}

/// What the task ahead of the subject in the local queue does.
#[derive(Clone, Copy, Debug)]
enum Ahead {
    Releases,
    Drops,
    /// Exposes its token, so its lease is released to the store instead of being passed.
    ExposesToken,
    /// Stops waiting, so the subject inherits its entry in the store's queue.
    Leaves,
    /// It loses its lock, and keeps the guard.
    Loses,
}

/// The subject waits behind another task of its client. A third task and a rival wait behind it.
async fn behind_a_local_task(ahead: Ahead) {
    in_all_cases(async |case: Case| {
        if matches!((ahead, case.verb), (Ahead::Loses, Operation::Renew)) {
            // If renewals fail, the holder cannot learn of its loss.
            return;
        }
        let sim = Simulation::connected().await;
        let other = sim.other();
        let mut blocker = None;
        let mut first: Option<Wait> = None;
        let mut own = None;
        if let Ahead::Leaves = ahead {
            blocker = Some(take(other.mutex("job").ttl(secs(3_600))).await);
            let mutex = long_lived(&sim);
            let mut waits: Wait = Box::pin(async move { mutex.lock().await });
            for _ in 0..3 {
                assert!(poll_once(waits.as_mut()).is_none());
                settle().await;
            }
            first = Some(waits);
        } else {
            own = poll_once(Box::pin(async { long_lived(&sim).lock().await.unwrap() }));
            assert!(own.is_some());
        }
        case.plan(&sim);
        let (mut third, mut rival, mut lost) = (None, None, None);
        let mutex = long_lived(&sim);
        let subject = Box::pin(async move { drop(mutex.lock().await) });
        let mut event = || {
            if let (Some(guard), Ahead::ExposesToken) = (&own, ahead) {
                let _secret = guard.token();
            }
            match ahead {
                Ahead::Releases | Ahead::ExposesToken => {
                    // The release may be dropped before its reply arrives.
                    let _released = own.take().map(|guard| poll_once(guard.release()));
                }
                Ahead::Drops => drop(own.take()),
                Ahead::Leaves => drop(first.take()),
                Ahead::Loses => {
                    if let Some(guard) = own.take() {
                        let lease = other.lease(guard.names().clone(), guard.token());
                        let _released = poll_once(lease.release());
                        let _lost = poll_once(guard.renew(secs(3_600)));
                        lost = Some(guard);
                    }
                }
            }
        };
        let before = |poll| {
            if poll == 1 {
                third = Some(spawn_waiter(&long_lived(&sim)));
                rival = Some(spawn_waiter(&other.mutex("job")));
            }
            if poll == case.event_at {
                event();
            }
        };
        case.poll_then_drop(&sim, subject, before).await;
        let third = third.unwrap_or_else(|| spawn_waiter(&long_lived(&sim)));
        settle().await;
        let rival = rival.unwrap_or_else(|| spawn_waiter(&other.mutex("job")));
        settle().await;
        event();
        if let Some(guard) = blocker {
            release_at_once(Some(guard));
        }
        assert_served(&case, &sim, "the third task acquires the lock", third).await;
        assert_served(&case, &sim, "the rival acquires the lock", rival).await;
        // The lost guard has blocked no waiter, but its wakeup route lives until it is dropped.
        drop(lost);
        assert_drained(&case, &sim, &["job"]).await;
    })
    .await;
}

#[tokio::test]
#[ignore = "slow"]
async fn lease_passed_to_a_dropped_task_reaches_the_next_needs_extended() {
    behind_a_local_task(Ahead::Releases).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn dropped_guard_passed_to_a_dropped_task_reaches_the_next_needs_extended() {
    behind_a_local_task(Ahead::Drops).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn turn_given_to_a_dropped_task_reaches_the_next_needs_extended() {
    behind_a_local_task(Ahead::ExposesToken).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn entry_given_to_a_dropped_task_reaches_the_next_needs_extended() {
    behind_a_local_task(Ahead::Leaves).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn retained_lost_guard_blocks_no_waiter_needs_extended() {
    behind_a_local_task(Ahead::Loses).await;
}

/// Each dropped task passes the store's queue entry to the next. The last task must still be ahead
/// of another client that enqueued later.
#[tokio::test]
async fn entry_survives_a_chain_of_dropped_tasks() {
    let sim = Simulation::connected().await;
    let other = sim.other();
    let guard = take(other.mutex("job").ttl(secs(3_600))).await;
    let mut waits = Vec::new();
    for _ in 0..5 {
        let mutex = long_lived(&sim);
        let mut wait = Box::pin(async move { mutex.lock().await });
        for _ in 0..3 {
            assert!(poll_once(wait.as_mut()).is_none());
            settle().await;
        }
        waits.push(wait);
    }
    assert_eq!(sim.waiting("job"), 1);
    let mut behind = other.mutex("job").enqueue().await.unwrap();
    let mut last = waits.pop().unwrap();
    // Each drop gives the turn to the next, which is dropped without a poll.
    drop(waits);
    assert_eq!(sim.waiting("job"), 2);
    assert!(poll_once(last.as_mut()).is_none());
    release_at_once(Some(guard));
    assert!(poll_once(Box::pin(behind.granted()).as_mut()).is_none());
    poll_once(last.as_mut()).expect("the waiter acquires the lock").unwrap().release().await;
    behind.granted().await.unwrap().release().await;
}

/// The reply to the claim's extension is held back. The next `granted` call must return the same
/// lease.
#[tokio::test]
async fn grant_survives_a_drop_while_its_claim_is_extended() {
    let sim = Simulation::connected().await;
    let other = sim.other();
    let guard = take(other.mutex("job").ttl(secs(3_600))).await;
    let mut queued = long_lived(&sim).renewal(Renew::Manual).enqueue().await.unwrap();
    let mut behind = other.mutex("job").enqueue().await.unwrap();
    assert!(poll_once(Box::pin(queued.granted()).as_mut()).is_none());
    sim.faulty.inject(Operation::Renew, Fault::HoldReply);
    release_at_once(Some(guard));
    assert!(
        poll_once(Box::pin(queued.granted()).as_mut()).is_none(),
        "the claim is being extended"
    );
    let granted = queued.granted().await.unwrap();
    assert!(granted.validity_left() > secs(3_500), "{granted:?}");
    assert!(poll_once(Box::pin(behind.granted()).as_mut()).is_none());
    granted.release().await;
    behind.granted().await.unwrap().release().await;
}

/// A runtime shuts down during a reservation of fencing tokens. Another runtime must repeat the
/// reservation, so that the lease can still be passed locally.
#[test]
fn token_reservation_is_repeated_after_a_runtime_shutdown() {
    let runtime = || tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let sim = runtime().block_on(Simulation::connected());
    let (first, second) = (runtime(), runtime());
    let guard = first.block_on(async {
        let guard = long_lived(&sim).lock().await.unwrap();
        sim.faulty.inject(Operation::Renew, Fault::HoldReply);
        // Joining the local queue starts a reservation.
        let waiter = spawn_waiter(&long_lived(&sim));
        until("the reservation is sent", || sim.faulty.calls(Operation::Renew) == 1).await;
        waiter.abort();
        guard
    });
    drop(first);
    second.block_on(async {
        let waiter = spawn_waiter(&long_lived(&sim));
        until("the reservation is sent again", || sim.faulty.calls(Operation::Renew) == 2).await;
        settle().await;
        let acquires = sim.faulty.calls(Operation::Acquire);
        guard.release().await;
        waiter.await.unwrap().unwrap();
        assert_eq!(sim.faulty.calls(Operation::Acquire), acquires, "the lease was passed locally");
    });
}

/// A future that is neither polled nor dropped may delay only the tasks behind it in its local
/// queue, and only until their wait limit.
#[tokio::test]
async fn forgotten_wait_delays_only_its_local_queue() {
    let sim = Simulation::connected().await;
    let other = sim.other();
    let guard = take(other.mutex("job").ttl(secs(3_600))).await;
    let mutex = long_lived(&sim).claim(millis(500));
    let mut wait = Box::pin(async move { mutex.lock().await });
    assert!(poll_once(wait.as_mut()).is_none());
    // It is forgotten while it is still subscribing.
    std::mem::forget(wait);
    let mutex = sim.mutex("job").wait(secs(1));
    let behind = tokio::spawn(async move { mutex.lock().await });
    let elsewhere = spawn_waiter(&other.mutex("job"));
    let another_name = sim.mutex("other");
    let blocker = take(other.mutex("other")).await;
    let another = spawn_waiter(&another_name);
    until("a waiter is queued for another name", || sim.waiting("other") == 1).await;
    blocker.release().await;
    until("the other name's waiter is notified", || another.is_finished()).await;
    another.await.unwrap().unwrap();
    guard.release().await;
    sim.advance_in_steps(millis(100), secs(5), "the local waiter's wait expires", || {
        behind.is_finished()
    })
    .await;
    assert!(behind.await.unwrap().unwrap_err().is_wait_expired());
    // The forgotten waiter's claim has expired by now.
    sim.advance_in_steps(millis(50), secs(5), "the other client acquires the lock", || {
        elsewhere.is_finished()
    })
    .await;
    elsewhere.await.unwrap().unwrap();
}
