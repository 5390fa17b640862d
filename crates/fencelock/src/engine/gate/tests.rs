//! Tests the gate's invariants by polling its tasks and running its checks by hand.

use std::{
    future::pending,
    pin::pin,
    sync::atomic::{AtomicUsize, Ordering},
    task,
};

use fencelock_store::{ManualClock, MemoryStore};

use super::*;
use crate::engine::{Context, Settings};

/// Has a fixed capacity. Each waiter names its lane.
struct Fixed(usize);

/// Counts its drops.
struct Baton(Arc<AtomicUsize>);

impl Drop for Baton {
    fn drop(&mut self) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }
}

impl Policy for Fixed {
    type Waiter = Lane;
    type Baton = Baton;
    const ORDERED: bool = false;
    const PATIENCE: Duration = Duration::from_secs(2);

    fn capacity(&self, _: &Lane) -> usize {
        self.0
    }

    fn lane(lane: &Lane) -> Lane {
        *lane
    }
}

struct Fixture {
    context: Context,
    gate: Arc<Gate<Fixed>>,
}

struct Task(SlotHandle<Fixed>, Lane);

fn poll<F: Future>(future: F) -> Poll<F::Output> {
    pin!(future).poll(&mut task::Context::from_waker(Waker::noop()))
}

impl Fixture {
    fn new(capacity: usize) -> Self {
        let store = Arc::new(MemoryStore::manual(ManualClock::new()));
        let context = Context::new(store, Settings::default(), None);
        Self { context, gate: Gate::new(Fixed(capacity)) }
    }

    fn join(&self, lane: Lane) -> Task {
        let entered = Arc::clone(&self.gate).try_enter(&lane);
        let task = Task(entered.unwrap_or_else(|handle| handle), lane);
        self.run(&task);
        task
    }

    /// Polls a task, and returns `true` if it has a slot.
    fn run(&self, task: &Task) -> bool {
        poll(task.0.admitted(&self.context, &task.1, Moment::NEVER)) == Poll::Ready(true)
    }

    /// Returns the number of checks after which `task` has a slot.
    fn checks_until_admitted(&self, task: &Task) -> Option<usize> {
        (1..20).find(|_| {
            self.gate.check();
            self.run(task)
        })
    }
}

#[test]
fn lanes_admit_in_order_and_take_turns() {
    use Lane::{Background, Express, Normal};
    let fixture = Fixture::new(1);
    let first = fixture.join(Normal);
    let lanes = [Normal, Normal, Normal, Background, Express, Express];
    let mut tasks: Vec<_> = lanes.iter().map(|lane| fixture.join(*lane)).enumerate().collect();
    drop(first);
    let mut order = Vec::new();
    while let Some(at) = tasks.iter().position(|(_, task)| fixture.run(task)) {
        assert_eq!(tasks.iter().filter(|(_, task)| fixture.run(task)).count(), 1);
        order.push(tasks.remove(at).0);
    }
    assert_eq!(order, [0, 4, 3, 1, 5, 2]);
}

#[test]
fn newcomer_does_not_run_before_a_task_that_was_just_admitted() {
    let fixture = Fixture::new(2);
    let [first, second, woken] = [(); 3].map(|()| fixture.join(Lane::Normal));
    drop((first, second));
    let enters_at_once = || Arc::clone(&fixture.gate).try_enter(&Lane::Normal).is_ok();
    assert!(!enters_at_once());
    assert!(fixture.run(&woken) && enters_at_once());
}

#[test]
fn priority_lane_takes_room_from_the_others_but_not_the_reverse() {
    let fixture = Fixture::new(1);
    let [normal, priority, later] =
        [Lane::Normal, Lane::Priority, Lane::Normal].map(|lane| fixture.join(lane));
    assert!(fixture.run(&normal) && fixture.run(&priority));
    drop(normal);
    assert!(!fixture.run(&later));
    drop(priority);
    assert!(fixture.run(&later));
}

#[test]
fn larger_capacity_admits_waiters_at_once() {
    let fixture = Fixture::new(1);
    let tasks = [Lane::Normal; 3].map(|lane| fixture.join(lane));
    fixture.gate.update(|policy, _| policy.0 = 2);
    assert_eq!(tasks.each_ref().map(|task| fixture.run(task)), [true, true, false]);
}

#[test]
fn stalled_task_keeps_its_slot_longer_than_a_holder() {
    for (is_waiting, checks) in [(false, 2), (true, 5)] {
        let fixture = Fixture::new(1);
        let [first, second] = [Lane::Normal; 2].map(|lane| fixture.join(lane));
        if is_waiting {
            assert!(poll(first.0.keep_during(pending::<()>())).is_pending());
        }
        assert_eq!(fixture.checks_until_admitted(&second), Some(checks));
    }
}

#[test]
fn polled_task_never_loses_its_slot() {
    let fixture = Fixture::new(1);
    let [first, second] = [Lane::Normal; 2].map(|lane| fixture.join(lane));
    for _ in 0..20 {
        assert!(poll(first.0.keep_during(pending::<()>())).is_pending());
        fixture.gate.check();
    }
    assert!(!fixture.run(&second));
}

#[test]
fn task_with_a_reclaimed_slot_runs_on_and_frees_no_other_slot() {
    let fixture = Fixture::new(1);
    let [first, second, third] = [Lane::Normal; 3].map(|lane| fixture.join(lane));
    assert!(fixture.checks_until_admitted(&second).is_some());
    assert_eq!(poll(first.0.keep_during(std::future::ready(7))), Poll::Ready(7));
    drop(first);
    assert!(!fixture.run(&third));
}

#[test]
fn one_roll_call_skips_every_stalled_waiter() {
    let fixture = Fixture::new(1);
    let first = fixture.join(Lane::Normal);
    let _stalled = [Lane::Normal; 100].map(|lane| fixture.join(lane));
    let last = fixture.join(Lane::Normal);
    drop(first);
    assert_eq!(fixture.checks_until_admitted(&last), Some(2));
}

#[test]
fn baton_ends_once_whether_it_is_taken_abandoned_or_reclaimed() {
    let endings: [fn(&Fixture, &Task); 3] = [
        |_, heir| assert!(heir.0.take_baton().is_some()),
        |_, heir| heir.0.leave(),
        |fixture, _| (0..2).for_each(|_| _ = fixture.gate.check()),
    ];
    for end in endings {
        let (fixture, drops) = (Fixture::new(1), Arc::new(AtomicUsize::new(0)));
        let [first, heir] = [Lane::Normal; 2].map(|lane| fixture.join(lane));
        assert!(first.0.pass(|_, _| Some(Baton(Arc::clone(&drops)))));
        assert!(!first.0.pass(|_, _| unreachable!("the slot was passed on")));
        assert_eq!(drops.load(Ordering::Relaxed), 0);
        end(&fixture, &heir);
        assert!(heir.0.take_baton().is_none());
        assert_eq!(drops.load(Ordering::Relaxed), 1);
    }
}
