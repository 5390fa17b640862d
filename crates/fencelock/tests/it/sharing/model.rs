//! Compares the primitives with reference models on generated histories.
//!
//! Lists of holders and waiters predict each grant and its order. After each step, the test waits
//! until the library matches the model exactly. Leases last 10 s and are not renewed. The clock
//! moves in 3 s steps, and only while there are no waiters, so it is never close to an expiry.

use std::{
    collections::{BTreeSet, VecDeque},
    future::Future,
};

use fencelock::{
    Error, Guard, Released,
    config::Renew,
    sync::{
        Barrier, BarrierWaitResult, Latch, Moment, Part, Permit, ReadGuard, ReentrantGuard,
        WriteGuard,
    },
};
use proptest::prelude::*;
use tokio::task::JoinHandle;

use crate::support::{Simulation, secs, unless_busy, until};

const TTL: std::time::Duration = secs(10);
const STEP: std::time::Duration = secs(3);

/// The mode in which a lock is requested.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LockMode {
    Mutex,
    Write,
    Read,
    Owned(u8),
    Permits(u32),
}

/// A guard of any lock type.
enum Grant {
    Mutex(Guard),
    Write(WriteGuard),
    Read(ReadGuard),
    Owned(ReentrantGuard),
    Permits(Permit),
}

impl Grant {
    fn number(&self) -> u64 {
        match self {
            Self::Mutex(guard) => u64::from(guard.fencing_token().expect("a number")),
            Self::Write(guard) => u64::from(guard.fencing_token().expect("a number")),
            Self::Owned(guard) => u64::from(guard.fencing_token().expect("a number")),
            Self::Read(guard) => guard.shared_token().expect("a number").as_u64(),
            Self::Permits(permit) => permit.number().expect("a number"),
        }
    }

    fn is_valid(&self) -> bool {
        match self {
            Self::Mutex(guard) => guard.is_valid(),
            Self::Write(guard) => guard.is_valid(),
            Self::Owned(guard) => guard.is_valid(),
            Self::Read(guard) => guard.is_valid(),
            Self::Permits(permit) => permit.is_valid(),
        }
    }

    async fn renew(&self) -> Result<(), Error> {
        match self {
            Self::Mutex(guard) => guard.renew(TTL).await,
            Self::Write(guard) => guard.renew(TTL).await,
            Self::Owned(guard) => guard.renew(TTL).await,
            Self::Read(guard) => guard.renew(TTL).await,
            Self::Permits(permit) => permit.renew(TTL).await,
        }
    }

    async fn release(self) -> Released {
        match self {
            Self::Mutex(guard) => guard.release().await,
            Self::Write(guard) => guard.release().await,
            Self::Owned(guard) => guard.release().await,
            Self::Read(guard) => guard.release().await,
            Self::Permits(permit) => permit.release().await,
        }
    }
}

#[derive(Clone, Copy, Debug)]
enum Op {
    Try(LockMode),
    Wait(LockMode),
    Release(usize),
    GiveUp(usize),
    Downgrade(usize),
    Renew(usize),
    SetLimit(u32),
    Pass,
}

fn ops(modes: impl Strategy<Value = LockMode> + Clone) -> impl Strategy<Value = Vec<Op>> {
    let op = prop_oneof![
        4 => modes.clone().prop_map(Op::Try),
        4 => modes.prop_map(Op::Wait),
        4 => any::<usize>().prop_map(Op::Release),
        1 => any::<usize>().prop_map(Op::GiveUp),
        2 => any::<usize>().prop_map(Op::Downgrade),
        1 => any::<usize>().prop_map(Op::Renew),
        1 => (1..6_u32).prop_map(Op::SetLimit),
        2 => Just(Op::Pass),
    ];
    prop::collection::vec(op, 1..30)
}

/// A hold in the model.
#[derive(Debug)]
struct Hold<T> {
    mode: LockMode,
    end: Moment,
    grant: T,
}

fn weight(mode: LockMode) -> u32 {
    if let LockMode::Permits(permits) = mode { permits } else { 0 }
}

struct History {
    sim: Simulation,
    limit: u32,
    holds: Vec<Hold<Grant>>,
    queue: VecDeque<(LockMode, JoinHandle<Result<Grant, Error>>)>,
    /// The limit that each waiter in the queue has named.
    own_limits: VecDeque<u32>,
    highest: u64,
}

impl History {
    async fn new() -> Self {
        let sim = Simulation::connected().await;
        Self {
            sim,
            limit: 4,
            holds: Vec::new(),
            queue: VecDeque::new(),
            own_limits: VecDeque::new(),
            highest: 0,
        }
    }

    /// Returns whether `mode` is compatible with the current holds.
    fn fits(&self, mode: LockMode, own_limit: u32) -> bool {
        let is_compatible = |hold: &Hold<Grant>| match (mode, hold.mode) {
            (LockMode::Read, LockMode::Read) => true,
            (LockMode::Owned(requested), LockMode::Owned(held)) => requested == held,
            (LockMode::Permits(_), LockMode::Permits(_)) => true,
            _ => false,
        };
        let used: u32 = self.holds.iter().map(|hold| weight(hold.mode)).sum();
        self.holds.iter().all(is_compatible) && used + weight(mode) <= self.limit.min(own_limit)
    }

    /// Returns whether a new request is granted at once. Only a re-entry may overtake the queue.
    fn is_granted(&self, mode: LockMode) -> bool {
        let reenters = matches!(mode, LockMode::Owned(_)) && !self.holds.is_empty();
        self.fits(mode, self.limit) && (self.queue.is_empty() || reenters)
    }

    fn acquire(&self, mode: LockMode) -> impl Future<Output = Result<Grant, Error>> + use<> {
        let client = self.sim.client.clone();
        let limit = self.limit;
        async move {
            Ok(match mode {
                LockMode::Mutex => Grant::Mutex(
                    client.mutex("k").ttl(TTL).renewal(Renew::Manual).strict_fifo().lock().await?,
                ),
                LockMode::Write => {
                    Grant::Write(client.rwlock("k").ttl(TTL).renewal(Renew::Manual).write().await?)
                }
                LockMode::Read => {
                    Grant::Read(client.rwlock("k").ttl(TTL).renewal(Renew::Manual).read().await?)
                }
                LockMode::Owned(owner) => {
                    let lock = client.reentrant("k", vec![owner]);
                    Grant::Owned(lock.ttl(TTL).renewal(Renew::Manual).lock().await?)
                }
                LockMode::Permits(permits) => {
                    let semaphore = client.semaphore("k", limit).ttl(TTL).renewal(Renew::Manual);
                    Grant::Permits(semaphore.acquire_many(permits).await?)
                }
            })
        }
    }

    async fn try_for(&self, mode: LockMode) -> Option<Grant> {
        let client = &self.sim.client;
        let lock = client.rwlock("k").ttl(TTL).renewal(Renew::Manual);
        let answer = match mode {
            LockMode::Mutex => {
                let mutex = client.mutex("k").ttl(TTL).renewal(Renew::Manual);
                mutex.try_lock().await.map(Grant::Mutex)
            }
            LockMode::Write => lock.try_write().await.map(Grant::Write),
            LockMode::Read => lock.try_read().await.map(Grant::Read),
            LockMode::Owned(owner) => {
                let lock = client.reentrant("k", vec![owner]).ttl(TTL).renewal(Renew::Manual);
                lock.try_lock().await.map(Grant::Owned)
            }
            LockMode::Permits(permits) => {
                let semaphore = client.semaphore("k", self.limit).ttl(TTL).renewal(Renew::Manual);
                semaphore.try_acquire_many(permits).await.map(Grant::Permits)
            }
        };
        unless_busy(answer)
    }

    fn hold(&mut self, mode: LockMode, grant: Grant) {
        let number = grant.number();
        let same = self.holds.iter().find(|hold| matches!(hold.mode, LockMode::Owned(_)));
        match same {
            Some(hold) if matches!(mode, LockMode::Owned(_)) => {
                assert_eq!(number, hold.grant.number());
            }
            _ => assert!(number > self.highest, "{mode:?}: the number did not increase"),
        }
        assert!(grant.is_valid(), "{mode:?}");
        self.highest = self.highest.max(number);
        let end = self.sim.clock.now().saturating_add(TTL);
        self.holds.push(Hold { mode, end, grant });
    }

    /// Returns the next waiter to be granted: the head if it fits, or one whose owner is holding.
    fn next_grant(&self) -> Option<usize> {
        self.queue.iter().enumerate().position(|(index, (mode, _))| {
            let reenters = matches!(mode, LockMode::Owned(_)) && !self.holds.is_empty();
            (index == 0 || reenters) && self.fits(*mode, self.own_limits[index])
        })
    }

    /// Waits until every waiter that can be granted holds the lock.
    async fn settle(&mut self) {
        while let Some(index) = self.next_grant() {
            let (mode, waiting) = self.queue.remove(index).expect("the index is in range");
            self.own_limits.remove(index);
            until(&format!("{mode:?} is granted"), || waiting.is_finished()).await;
            let grant = waiting.await.expect("the task ends").expect("the lock is granted");
            self.hold(mode, grant);
        }
        let length = u32::try_from(self.queue.len()).expect("a small number");
        until("the queue matches the model", || self.sim.waiting("k") == length).await;
        for (mode, waiting) in &self.queue {
            assert!(!waiting.is_finished(), "{mode:?} must still be waiting");
        }
        for hold in &self.holds {
            assert!(hold.grant.is_valid(), "{:?} is held", hold.mode);
        }
    }

    async fn step(&mut self, op: Op) {
        match op {
            Op::Try(LockMode::Permits(permits)) | Op::Wait(LockMode::Permits(permits))
                if permits > self.limit => {}
            Op::Try(mode) => {
                let is_granted = self.is_granted(mode);
                let grant = self.try_for(mode).await;
                assert_eq!(
                    grant.is_some(),
                    is_granted,
                    "{mode:?} with the holds {:?}",
                    self.modes()
                );
                if let Some(grant) = grant {
                    self.hold(mode, grant);
                }
            }
            Op::Wait(mode) => {
                let is_granted = self.is_granted(mode);
                let waiting = tokio::spawn(self.acquire(mode));
                if is_granted {
                    until(&format!("{mode:?} is granted"), || waiting.is_finished()).await;
                    let grant = waiting.await.expect("the task ends").expect("the lock is granted");
                    self.hold(mode, grant);
                } else {
                    self.queue.push_back((mode, waiting));
                    self.own_limits.push_back(self.limit);
                }
            }
            Op::Release(index) if !self.holds.is_empty() => {
                let hold = self.holds.remove(index % self.holds.len());
                assert_eq!(hold.grant.release().await, Released::Held);
            }
            Op::GiveUp(index) if !self.queue.is_empty() => {
                let at = index % self.queue.len();
                let (_, waiting) = self.queue.remove(at).expect("the index is in range");
                self.own_limits.remove(at);
                waiting.abort();
                assert!(waiting.await.is_err(), "the waiter was aborted");
            }
            Op::Downgrade(index) if !self.holds.is_empty() => {
                let hold = self.holds.remove(index % self.holds.len());
                let (mode, grant) = match (hold.mode, hold.grant) {
                    (LockMode::Write, Grant::Write(guard)) => {
                        let number = u64::from(guard.fencing_token().expect("a number"));
                        let reader = guard.downgrade().await.expect("the lock is held");
                        assert_eq!(reader.shared_token().expect("a number").as_u64(), number);
                        (LockMode::Read, Grant::Read(reader))
                    }
                    other => other,
                };
                self.holds.push(Hold { mode, end: hold.end, grant });
            }
            Op::Renew(index) if !self.holds.is_empty() => {
                let at = index % self.holds.len();
                self.holds[at].grant.renew().await.expect("the lock is held");
                self.holds[at].end = self.sim.clock.now().saturating_add(TTL);
            }
            // A waiter that can no longer fit may fail at any of its requests.
            Op::SetLimit(limit) if self.queue.iter().all(|(mode, _)| weight(*mode) <= limit) => {
                self.set_limit(limit).await;
            }
            Op::Pass if self.queue.is_empty() => {
                self.sim.clock.advance(STEP);
                let now = self.sim.clock.now();
                let (over, live) = std::mem::take(&mut self.holds)
                    .into_iter()
                    .partition(|hold: &Hold<Grant>| hold.end <= now);
                self.holds = live;
                for hold in over {
                    assert!(!hold.grant.is_valid(), "{:?} has expired", hold.mode);
                    assert_ne!(hold.grant.release().await, Released::Held);
                }
            }
            _ => {}
        }
        self.settle().await;
    }

    /// Changes the limit, which keeps the waiters in their order.
    async fn set_limit(&mut self, limit: u32) {
        let change = self.sim.client.semaphore("k", limit).set_limit(limit).await;
        let is_other = |mode: LockMode| !matches!(mode, LockMode::Permits(_));
        if self
            .holds
            .iter()
            .map(|hold| hold.mode)
            .chain(self.queue.iter().map(|(mode, _)| *mode))
            .any(is_other)
        {
            assert!(change.is_err(), "the name is used by another type of lock");
            return;
        }
        let used: u32 = self
            .holds
            .iter()
            .map(|hold| if let LockMode::Permits(permits) = hold.mode { permits } else { 0 })
            .sum();
        assert_eq!(change.expect("the call succeeds").used, used);
        self.limit = limit;
    }

    fn modes(&self) -> Vec<LockMode> {
        self.holds.iter().map(|hold| hold.mode).collect()
    }

    async fn end(mut self) {
        for (_, waiting) in self.queue.drain(..) {
            waiting.abort();
        }
        for hold in self.holds.drain(..) {
            let _found = hold.grant.release().await;
        }
        let sim = &self.sim;
        assert_drained(sim, "k").await;
    }
}

/// Waits until nothing is left. The keeper cleans up after a dropped request until that request's
/// deadline, so this advances the clock.
async fn assert_drained(sim: &Simulation, name: &str) {
    let none = || sim.waiting(name) == 0 && sim.keeper_counts() == (0, 0);
    sim.advance_in_steps(secs(1), secs(60), "nothing is left", none).await;
}

fn in_runtime(future: impl Future<Output = ()>) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.expect("a runtime").block_on(future);
}

fn play(ops: Vec<Op>) {
    in_runtime(async {
        let mut history = History::new().await;
        for op in ops {
            history.step(op).await;
        }
        history.end().await;
    });
}

/// The model of a latch.
#[derive(Default)]
struct Steps {
    taken: BTreeSet<u8>,
    end: Option<Moment>,
}

#[derive(Clone, Copy, Debug)]
enum LatchOp {
    Step(u8),
    Wait,
    GiveUp,
    Pass,
}

const COUNT: u32 = 3;

async fn play_latch(ops: Vec<LatchOp>) {
    let sim = Simulation::connected().await;
    let latch: Latch = sim.client.latch("ready", COUNT).ttl(TTL);
    let mut model = Steps::default();
    let mut waiting: Vec<JoinHandle<Result<(), Error>>> = Vec::new();
    for op in ops {
        match op {
            LatchOp::Step(step) => {
                latch.count_down_as([step]).await.expect("the initialised server grants the lock");
                if model.taken.len() < COUNT as usize && model.taken.insert(step) {
                    model.end = Some(sim.clock.now().saturating_add(TTL));
                }
            }
            LatchOp::Wait => {
                let latch = latch.clone();
                waiting.push(tokio::spawn(async move { latch.wait().await }));
            }
            LatchOp::GiveUp => {
                if let Some(waiting) = waiting.pop() {
                    waiting.abort();
                }
            }
            LatchOp::Pass if waiting.is_empty() => {
                sim.clock.advance(STEP);
                if model.end.is_some_and(|end| end <= sim.clock.now()) {
                    model = Steps::default();
                }
            }
            LatchOp::Pass => {}
        }
        if model.taken.len() == COUNT as usize {
            for waiting in waiting.drain(..) {
                until("the latch is open", || waiting.is_finished()).await;
                waiting.await.expect("the task ends").expect("the latch is open");
            }
        }
        let length = u32::try_from(waiting.len()).expect("a small number");
        until("the waiters are queued", || sim.waiting("ready") == length).await;
        assert!(waiting.iter().all(|waiting| !waiting.is_finished()));
        let missing = COUNT - u32::try_from(model.taken.len()).expect("a small number");
        assert_eq!(latch.remaining().await.expect("the call succeeds"), missing);
    }
    for waiting in waiting {
        waiting.abort();
    }
    assert_drained(&sim, "ready").await;
}

async fn play_barrier(parties: u32, ops: Vec<Option<usize>>) {
    let sim = Simulation::connected().await;
    let barrier: Barrier = sim.client.barrier("step", parties);
    let mut waiting: Vec<JoinHandle<Result<BarrierWaitResult, Error>>> = Vec::new();
    let mut last = None;
    for op in ops {
        match op {
            Some(index) if !waiting.is_empty() => {
                let at = index % waiting.len();
                waiting.remove(at).abort();
            }
            _ => {
                let barrier = barrier.clone();
                waiting.push(tokio::spawn(async move { barrier.wait().await }));
            }
        }
        if waiting.len() == parties as usize {
            let mut passes = Vec::new();
            for waiting in waiting.drain(..) {
                until("all parties pass", || waiting.is_finished()).await;
                passes.push(waiting.await.expect("the task ends").expect("the party passes"));
            }
            let leaders = passes.iter().filter(|pass| pass.is_leader()).count();
            assert!(leaders == 1 && passes.last().is_some_and(BarrierWaitResult::is_leader));
            assert!(passes.iter().all(|pass| pass.number() == passes[0].number()));
            assert!(passes[0].number() > last);
            last = passes[0].number();
        }
        let length = u32::try_from(waiting.len()).expect("a small number");
        until("the waiters are queued", || sim.waiting("step") == length).await;
        assert!(waiting.iter().all(|waiting| !waiting.is_finished()));
    }
    for waiting in waiting {
        waiting.abort();
    }
    assert_drained(&sim, "step").await;
}

/// Tries to acquire, or releases, sets of names that are encoded as bits.
async fn play_composite(ops: Vec<(u8, bool)>) {
    let sim = Simulation::connected().await;
    let client = &sim.client;
    let mut held: Vec<(u8, fencelock::sync::CompositeGuard)> = Vec::new();
    for (set, gives) in ops {
        if gives && !held.is_empty() {
            let (_, guard) = held.remove(usize::from(set) % held.len());
            assert_eq!(guard.release().await, Released::Held);
            continue;
        }
        let part = |bit: u8| match bit {
            0 => Part::from(client.mutex("a")),
            1 => Part::write(&client.rwlock("b")),
            2 => Part::from(client.reentrant("c", vec![set, 1])),
            _ => Part::permits(&client.semaphore("d", 2), 2),
        };
        let bits: Vec<u8> = (0..4).rev().filter(|bit| set & (1 << bit) != 0).collect();
        // The set is also the owner, so an identical set can re-enter that part.
        let taken = |own: u8, other: u8| {
            let both = own & other;
            if own == other { both & 0b1011 } else { both }
        };
        let is_free = held.iter().all(|(other, _)| taken(set, *other) == 0);
        let all = client.all_of(bits.into_iter().map(part));
        match unless_busy(all.try_lock().await) {
            Some(guard) => {
                assert!(is_free && guard.is_valid());
                held.push((set, guard));
            }
            None => assert!(!is_free),
        }
        for (bit, name) in ["a", "b", "c", "d"].into_iter().enumerate() {
            let is_held = held.iter().any(|(set, _)| set & (1 << bit) != 0);
            assert_eq!(sim.is_held(name), is_held, "{name}: a busy attempt must leave nothing");
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, max_shrink_time: 60_000, ..ProptestConfig::default() })]

    #[test]
    fn rwlock_matches_its_model(ops in ops(prop_oneof![
        3 => Just(LockMode::Read), 2 => Just(LockMode::Write), 1 => Just(LockMode::Mutex),
    ])) {
        play(ops);
    }

    #[test]
    fn semaphore_matches_its_model(ops in ops((1..5_u32).prop_map(LockMode::Permits))) {
        play(ops);
    }

    #[test]
    fn reentrant_mutex_matches_its_model(ops in ops(prop_oneof![
        3 => Just(LockMode::Owned(1)), 2 => Just(LockMode::Owned(2)), 1 => Just(LockMode::Read),
        1 => Just(LockMode::Mutex),
    ])) {
        play(ops);
    }

    #[test]
    fn latch_matches_its_model(ops in prop::collection::vec(prop_oneof![
        4 => (0..5_u8).prop_map(LatchOp::Step), 2 => Just(LatchOp::Wait),
        1 => Just(LatchOp::GiveUp), 3 => Just(LatchOp::Pass),
    ], 1..40)) {
        in_runtime(play_latch(ops));
    }

    #[test]
    fn barrier_matches_its_model(
        parties in 1..5_u32,
        ops in prop::collection::vec(prop::option::weighted(0.3, any::<usize>()), 1..40),
    ) {
        in_runtime(play_barrier(parties, ops));
    }

    #[test]
    fn composite_matches_its_model(
        ops in prop::collection::vec((1..16_u8, prop::bool::weighted(0.4)), 1..40),
    ) {
        in_runtime(play_composite(ops));
    }
}
