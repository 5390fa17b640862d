//! Draws a store, a workload and a disturbance from a seed.

use std::time::Duration;

use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

pub(crate) const fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

/// A wait limit that is shorter than most round trips.
pub(crate) const BRIEF_WAIT: Duration = ms(2);

/// How a waiter learns that a lock is free.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StoreKind {
    HandOffs,
    /// A queue without notifications, as behind a connection pooler.
    PolledQueue,
    /// Release notifications without a queue, as in Redisson's format.
    Hints,
    Polled,
    Quorum,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Link {
    pub(crate) round_trip: Duration,
    /// The share of the round trip that a request takes to arrive.
    pub(crate) outbound: f64,
    /// Each delay varies by up to this share.
    pub(crate) jitter: f64,
    pub(crate) service: Service,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Service {
    /// Each request occupies the server for this long.
    OneByOne(Duration),
    /// Requests wait for the current batch, and then share one that takes this long.
    Batches(Duration),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Lock {
    Mutex,
    StrictMutex,
    BargingMutex,
    /// A mutex whose callers join its queue first, and then wait.
    Enqueued,
    Election,
    Readers,
    ReadersAndWriters,
    Semaphore(u32),
    Reentrant,
    /// Overlapping sets, with up to this many names.
    Sets(usize),
    AllOf,
    Nested,
    Registry,
    Latch,
    Barrier,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Names {
    Shared(usize),
    /// Each looping task, or else each call, has its own name.
    Private,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Arrivals {
    /// Tasks that repeat their call, on average no more often than `pace`.
    Loop { tasks: u32, pace: Duration },
    /// Independent calls, on average `interval` apart, which is below the capacity.
    Steady { interval: Duration },
    /// Like `Steady`, but with more calls than the lock can serve, so that most give up.
    Excess { interval: Duration },
    /// Calls exactly `interval` apart, which can use most of a lock's capacity without ever waiting.
    Regular { interval: Duration },
    /// Calls that all start with the disturbance.
    Burst { calls: u32 },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Patience {
    Unlimited,
    Wait(Duration),
    OneAttempt,
    /// The caller drops its call after this long.
    Timeout(Duration),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Disturbance {
    None,
    /// The servers execute nothing, and catch up afterwards.
    Stall,
    /// Connections break and are refused.
    Outage,
    LostReplies,
    LongHolder,
    /// The round trip rises to this.
    LatencyStep(Duration),
    /// The tasks of one client are not polled.
    BlockedRuntime,
}

/// A second group of callers, which makes a few calls on the same names in another way.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Neighbours {
    pub(crate) lock: Lock,
    pub(crate) patience: Patience,
    pub(crate) arrivals: Arrivals,
    pub(crate) hold: Duration,
    pub(crate) has_own_client: bool,
}

#[derive(Clone, Debug)]
pub(crate) struct Scenario {
    pub(crate) seed: u64,
    pub(crate) store: StoreKind,
    pub(crate) link: Link,
    pub(crate) clients: usize,
    pub(crate) lock: Lock,
    pub(crate) names: Names,
    pub(crate) arrivals: Arrivals,
    pub(crate) patience: Patience,
    pub(crate) ttl: Duration,
    pub(crate) hold: Duration,
    pub(crate) drops_guards: bool,
    pub(crate) disturbance: Disturbance,
    pub(crate) disturbed_for: Duration,
    /// Whether the clients are closed under load, rather than left to finish.
    pub(crate) closes: bool,
    pub(crate) neighbours: Option<Neighbours>,
}

impl Disturbance {
    pub(crate) const fn withholds_replies(self) -> bool {
        matches!(self, Self::Stall | Self::Outage | Self::LostReplies)
    }
}

impl Patience {
    /// Returns the limit that the caller tells the client.
    pub(crate) const fn wait_limit(self) -> Option<Duration> {
        match self {
            Self::Wait(limit) => Some(limit),
            Self::OneAttempt => Some(Duration::ZERO),
            Self::Unlimited | Self::Timeout(_) => None,
        }
    }
}

/// The phases of a run, as times since its start.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Timeline {
    /// The length of the two periods whose grants are compared. They end at `disturbed` and `end`.
    pub(crate) period: Duration,
    pub(crate) disturbed: Duration,
    pub(crate) healed: Duration,
    /// From here, locks must be granted again, although a backlog may remain.
    pub(crate) calm: Duration,
    pub(crate) end: Duration,
}

fn pick<T: Copy>(random: &mut StdRng, choices: &[T]) -> T {
    choices[random.random_range(0..choices.len())]
}

impl Scenario {
    /// Returns the base of the fixed scenarios: one undisturbed call for a mutex, on a fast server.
    pub(crate) fn basic(round_trip: Duration) -> Self {
        let service = Service::OneByOne(Duration::from_micros(20));
        Self {
            seed: 0,
            store: StoreKind::HandOffs,
            link: Link { round_trip, outbound: 0.5, jitter: 0.0, service },
            clients: 1,
            lock: Lock::Mutex,
            names: Names::Private,
            arrivals: Arrivals::Burst { calls: 1 },
            patience: Patience::Unlimited,
            ttl: ms(30_000),
            hold: ms(0),
            drops_guards: false,
            disturbance: Disturbance::None,
            disturbed_for: ms(0),
            closes: true,
            neighbours: None,
        }
    }

    pub(crate) fn of(seed: u64) -> Self {
        use StoreKind::{HandOffs, Hints, Polled, PolledQueue, Quorum};
        let random = &mut StdRng::seed_from_u64(seed);
        let store =
            pick(random, &[HandOffs, HandOffs, HandOffs, PolledQueue, Hints, Polled, Quorum]);
        let round_trip = match random.random_bool(0.6) {
            true => Duration::from_micros(pick(random, &[200, 500, 1_000, 2_000, 5_000, 5_000])),
            false => ms(pick(random, &[20, 20, 60, 60, 160, 300, 1_200, 2_000])),
        };
        let service = match random.random_range(0..4) {
            0 if round_trip <= ms(300) => Service::Batches(round_trip),
            1 => Service::OneByOne(ms(2)),
            _ => Service::OneByOne(Duration::from_micros(20)),
        };
        let (outbound, jitter) = (pick(random, &[0.5, 0.5, 0.1, 0.9]), pick(random, &[0.0, 0.3]));
        let lock = Self::draw_lock(random, store);
        // With jitter, the nodes disagree on a re-entrant hold's token and need a second round.
        // Both rounds must fit in the longest default request timeout.
        let has_two_rounds = store == Quorum && lock == Lock::Reentrant && jitter > 0.0;
        let round_trip = if has_two_rounds { round_trip.min(ms(1_800)) } else { round_trip };
        let names = match lock {
            Lock::Sets(most) => Names::Shared(most + pick(random, &[0, 1, 1, 3])),
            Lock::AllOf | Lock::Nested => Names::Shared(3),
            Lock::Latch | Lock::Barrier => Names::Private,
            _ => pick(
                random,
                &[Names::Shared(1), Names::Shared(1), Names::Shared(3), Names::Private],
            ),
        };
        let ttl = ms(pick(random, &[10_000, 30_000])).max(round_trip * 15);
        let step = Disturbance::LatencyStep(ms(pick(random, &[300, 1_200, 1_800])).max(round_trip));
        let disturbance = pick(
            random,
            &[
                Disturbance::None,
                Disturbance::Stall,
                Disturbance::Stall,
                Disturbance::Outage,
                Disturbance::LostReplies,
                Disturbance::LongHolder,
                Disturbance::BlockedRuntime,
                step,
            ],
        );
        let mut scenario = Self {
            seed,
            store,
            link: Link { round_trip, outbound, jitter, service },
            clients: pick(random, &[1, 1, 1, 2, 4, 20]),
            lock,
            names,
            arrivals: Arrivals::Burst { calls: 0 },
            patience: Patience::Unlimited,
            ttl,
            hold: pick(random, &[ms(0), ms(0), ms(1), ms(20), ms(200), round_trip, ms(3_500)]),
            drops_guards: random.random_bool(0.3),
            disturbance,
            disturbed_for: ms(0),
            closes: random.random_bool(0.5),
            neighbours: None,
        };
        scenario.draw_load(random);
        // These variants are drawn last, because they carry the same load.
        scenario.lock = match lock {
            Lock::StrictMutex => pick(random, &[lock, lock, Lock::Enqueued]),
            Lock::Reentrant => pick(random, &[lock, lock, Lock::Election]),
            _ => lock,
        };
        if !matches!(lock, Lock::Latch | Lock::Barrier) && random.random_bool(0.5) {
            scenario.draw_neighbours(random);
        } else if random.random_bool(0.1) {
            scenario.overload();
        }
        scenario
    }

    /// Returns a scenario for each group of callers. Only the first one's timeline applies.
    pub(crate) fn groups(&self) -> Vec<Self> {
        let second =
            self.neighbours.map(|Neighbours { lock, patience, arrivals, hold, .. }| Self {
                lock,
                patience,
                arrivals,
                hold,
                ..self.clone()
            });
        std::iter::once(self.clone()).chain(second).collect()
    }

    /// Adds a second group. Callers affect each other only in a queue, so the load is often heavy.
    fn draw_neighbours(&mut self, random: &mut StdRng) {
        let limit = (self.cycle() * 5).max(ms(pick(random, &[300, 1_000])));
        if self.names == Names::Private {
            self.names = Names::Shared(1);
        }
        if let Arrivals::Steady { interval } = self.arrivals {
            self.arrivals = Arrivals::Steady { interval: interval.max(self.cost() * 2) };
        }
        if self.lock != Lock::Enqueued && random.random_bool(0.5) {
            self.patience = pick(random, &[Patience::Wait(limit), Patience::Timeout(limit)]);
            self.arrivals =
                Arrivals::Steady { interval: self.excess_interval().max(self.cost() * 2) };
            self.overload();
        }
        let lock = match (self.lock, self.names) {
            (Lock::Sets(_) | Lock::AllOf, _) => {
                pick(random, &[self.lock, Lock::Mutex, Lock::Mutex])
            }
            (Lock::Mutex | Lock::StrictMutex, Names::Shared(2..))
                if self.store != StoreKind::Hints =>
            {
                pick(random, &[self.lock, Lock::Sets(2), Lock::Sets(2), Lock::AllOf])
            }
            _ => self.lock,
        };
        let waits = [limit / 6, limit * 3 / 2, limit * 3, limit * 3].map(Patience::Wait);
        let others = [Patience::Unlimited, Patience::Timeout(limit * 3)];
        let interval = (self.timeline().end / 100).max(self.cycle() * 2);
        self.neighbours = Some(Neighbours {
            lock,
            patience: pick(random, &[&waits[..], &others].concat()),
            arrivals: Arrivals::Loop { tasks: 4, pace: interval * 4 },
            hold: pick(random, &[ms(0), self.hold]),
            has_own_client: random.random_bool(0.3),
        });
    }

    fn draw_lock(random: &mut StdRng, store: StoreKind) -> Lock {
        let everywhere = [Lock::Mutex, Lock::Mutex, Lock::AllOf, Lock::Nested, Lock::Registry];
        let mut locks = everywhere.to_vec();
        if store != StoreKind::Hints {
            locks.extend([Lock::Sets(2), Lock::Sets(2), Lock::Sets(4), Lock::Reentrant]);
        }
        if matches!(store, StoreKind::HandOffs | StoreKind::PolledQueue) {
            locks.extend([Lock::StrictMutex, Lock::BargingMutex, Lock::Latch, Lock::Barrier]);
            locks.extend([Lock::Readers, Lock::Readers, Lock::ReadersAndWriters]);
            locks.extend([Lock::Semaphore(3), Lock::Semaphore(200)]);
        }
        pick(random, &locks)
    }

    fn draw_load(&mut self, random: &mut StdRng) {
        let limit = (self.cycle() * 5).max(ms(pick(random, &[300, 2_000])));
        let (wait, timeout) = (Patience::Wait(limit), Patience::Timeout(limit));
        let (brief, unlimited) = (Patience::Wait(BRIEF_WAIT), Patience::Unlimited);
        self.patience = match self.lock {
            Lock::Latch | Lock::Barrier => unlimited,
            _ => pick(
                random,
                &[unlimited, unlimited, wait, wait, timeout, timeout, brief, Patience::OneAttempt],
            ),
        };
        self.disturbed_for = match self.disturbance {
            Disturbance::None => ms(0),
            Disturbance::LatencyStep(_) => self.ttl,
            _ => limit * 3 / 2,
        };
        // The number of calls bounds the cost of a run.
        let calls = pick(random, &[100, 300, 300, 2_000]);
        let interval = self.timeline().end / calls;
        self.arrivals = match random.random_range(0..8) {
            0 => Arrivals::Burst { calls },
            1..4 => {
                let tasks = pick(random, &[1, 2, 8, 8, 40]);
                Arrivals::Loop { tasks, pace: interval * tasks }
            }
            _ => {
                let shortest = self.timeline().end / pick(random, &[300, 6_000, 6_000]);
                Arrivals::Steady { interval: shortest.max(self.cost() * 2) }
            }
        };
    }

    /// Turns a steady load of calls that give up into more than the lock can serve: up to ten calls
    /// in each cycle, as far as the server can carry them.
    fn overload(&mut self) {
        // An enqueued call keeps its position, so no hand-off can skip it.
        let gives_up = matches!(self.patience, Patience::Wait(_) | Patience::Timeout(_))
            && self.lock != Lock::Enqueued;
        let interval = self.excess_interval();
        if gives_up && matches!(self.arrivals, Arrivals::Steady { interval: old } if interval < old)
        {
            self.arrivals = Arrivals::Excess { interval };
        }
    }

    fn excess_interval(&self) -> Duration {
        (self.cycle() / 10).max(self.service_time() * 20).max(self.timeline().end / 3_000)
    }

    /// Returns `true` if the store is too slow for the default timeout of a client's first request.
    pub(crate) fn is_beyond_first_timeout(&self) -> bool {
        self.request_time() > ms(if self.store == StoreKind::Quorum { 180 } else { 750 })
    }

    /// Returns `true` if the disturbance blocks the runtime of this client.
    pub(crate) fn blocks(&self, client: usize) -> bool {
        self.disturbance == Disturbance::BlockedRuntime && client == 0
    }

    pub(crate) fn has_queue(&self) -> bool {
        matches!(self.store, StoreKind::HandOffs | StoreKind::PolledQueue)
    }

    /// Returns for how long one request keeps the server from all others.
    pub(crate) fn service_time(&self) -> Duration {
        match self.link.service {
            Service::OneByOne(service) => service,
            Service::Batches(_) => Duration::ZERO,
        }
    }

    /// Returns how long the server needs for the first window of each client in a burst, and for
    /// its clean-up. The clients send it before any reply can tell them that the server is slow.
    pub(crate) fn first_backlog(&self) -> Duration {
        let Arrivals::Burst { calls } = self.arrivals else { return Duration::ZERO };
        let windows = u32::try_from(self.clients * 128).expect("a few clients");
        self.service_time() * calls.min(windows) * 2
    }

    /// Returns how long the server needs for a request and a clean-up of each call during a stall.
    fn stalled_backlog(&self) -> Duration {
        match (self.disturbance, self.arrivals) {
            (Disturbance::Stall, Arrivals::Steady { interval }) if self.names == Names::Private => {
                self.service_time().mul_f64(self.disturbed_for.div_duration_f64(interval)) * 2
            }
            _ => Duration::ZERO,
        }
    }

    /// Returns the time of a request, including its wait for a batch.
    pub(crate) fn request_time(&self) -> Duration {
        let (Service::OneByOne(service) | Service::Batches(service)) = self.link.service;
        self.link.round_trip + service * 2
    }

    /// Returns how long a call takes without contention.
    pub(crate) fn cycle(&self) -> Duration {
        let requests = match self.lock {
            Lock::AllOf | Lock::Nested | Lock::Latch | Lock::Barrier | Lock::Sets(_) => 4,
            _ => 2,
        };
        self.request_time() * requests + self.hold
    }

    /// Returns a generous estimate of the time for which one call occupies the scarcest resource.
    pub(crate) fn cost(&self) -> Duration {
        let is_polled = self.store != StoreKind::HandOffs || self.lock == Lock::Registry;
        let turn = self.cycle() + if is_polled { ms(150) + self.cycle() } else { ms(0) };
        let is_passed = self.store == StoreKind::HandOffs && self.clients == 1;
        let lock = match (self.lock, self.names) {
            (_, Names::Private) | (Lock::Readers, _) => self.request_time() / 64,
            (Lock::Semaphore(limit), _) => turn / limit.min(64),
            // Each task but the first gets the lease from the previous one.
            (Lock::Mutex, _) if is_passed => self.hold + self.request_time() / 32,
            _ => turn,
        };
        match self.link.service {
            Service::OneByOne(service) if self.lock == Lock::Mutex => lock.max(service * 2),
            Service::OneByOne(service) => lock.max(service * 6),
            Service::Batches(_) => lock,
        }
    }

    pub(crate) fn timeline(&self) -> Timeline {
        let period = (self.cycle() * 10).max(ms(2_000));
        let disturbed = period * 3 / 2;
        let healed = disturbed + self.disturbed_for;
        // A retry pauses for up to two seconds, and a lost hand-off blocks its lock for a claim.
        let backlog = self.first_backlog() + self.stalled_backlog();
        let calm = healed + backlog + ms(5_000) + self.request_time() * 10;
        // At half the capacity, a backlog takes as long to clear as it took to build up.
        let end = calm + self.disturbed_for + period * 2;
        Timeline { period, disturbed, healed, calm, end }
    }
}
