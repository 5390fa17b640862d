//! Compares the native scripts with `LockTable` on all operations, modes and sets of names.
//!
//! Each request goes to a server with a controlled clock, and then to the table at the time in the
//! reply. Replies, wakeups and the stored bytes of records and queues must match after every step.
//! A sequence mostly uses one kind of lock, and half of the sequences use the bundle script.
//! `FENCELOCK_SOAK=1` runs thousands.
//!
//! The only tolerance is for key expiry, which has millisecond resolution and is deliberately up to
//! 3 ms late, while the table is exact. No request is sent within `EXPIRY_MARGIN` of an expiry. A
//! sequence ends early if a request runs there anyway, or if the server stalls in a script.
//!
//! A queue of lapsed entries expires with its key, but the table keeps it until the next access.
//! The test checks that the queue was allowed to expire, then deletes it from the table.

use std::time::Duration;

use fencelock_core::{
    LockName, LockTable, Mode, Owner, QueueEntry, Record, ReleaseRequest, Released, StoreNow,
    StoreTime, Wakeup,
};
use fencelock_redis::RedisStore;
use fencelock_store::{
    Store,
    conformance::differential::call::{Args, Call, Fixture, Queue, Request},
    rt,
};
use fencelock_testkit::RedisServer;
use proptest::prelude::*;

use super::{
    Cases, Harness,
    layout::{self, Stored},
};
use crate::support::{Subscriber, name, names, soon};

/// No request is sent this close to a record's expiry.
const EXPIRY_MARGIN: Duration = Duration::from_millis(20);
const TOKENS: u8 = 6;
/// The number of modes in a sequence, counting duplicates.
const MODES: usize = 6;

#[derive(Clone, Debug)]
enum Step {
    Advance(u64),
    /// Includes an index into the sequence's modes.
    Acquire(Args, usize),
    Call(Call),
}

/// Indices of the listeners.
const CONNECTED: usize = 0;
const GONE: usize = 1;

fn args() -> impl Strategy<Value = Args> {
    let names = prop_oneof![3 => prop::sample::select(vec![1u8, 2, 4]), 1 => 1u8..8];
    let ttl = prop::sample::select(vec![10u64, 500, 2_000, 5_000, 60_000]);
    let retain = prop::sample::select(vec![0u64, 1, 3_000, 600_000]);
    (names, 0..TOKENS, ttl, retain, 0u8..3).prop_map(|(names, token, ttl, retain, metadata)| {
        let names = (0..3u8).filter(|bit| names & (1u8 << bit) != 0);
        Args { metadata: vec![metadata; metadata.into()], ..Args::new(names, token, ttl, retain) }
    })
}

/// Returns offsets around the present, ahead of the clock, and around the limit of ten seconds.
fn offset() -> impl Strategy<Value = i64> {
    prop::sample::select(vec![-1_000_000, -1, 0, 50_000, 3_000_000, 9_900_000, 10_500_000])
}

fn fences() -> impl Strategy<Value = (Option<i64>, Option<i64>)> {
    (prop::option::weighted(0.2, offset()), prop::option::weighted(0.3, offset()))
}

fn deadline() -> impl Strategy<Value = Option<i64>> {
    prop::option::weighted(0.2, prop::sample::select(vec![-1_000_000, 5_000_000]))
}

fn listener() -> impl Strategy<Value = Option<usize>> {
    prop::sample::select(vec![None, Some(CONNECTED), Some(CONNECTED), Some(GONE)])
}

fn queue() -> impl Strategy<Value = Queue> {
    let claim = prop::sample::select(vec![10u64, 500, 5_000]);
    let live = prop::sample::select(vec![0u64, 1_000, 30_000, 30_000]);
    let reserve = prop::sample::select(vec![0u32, 0, 0, 64, 4_096, 5_000]);
    let place = prop::option::weighted(0.6, (claim, live));
    let rarely = || prop::bool::weighted(0.15);
    (place, listener(), rarely(), reserve, rarely()).prop_map(
        |(place, listener, barging, reserve, unattended)| Queue {
            entry_ms: place,
            listener,
            barging,
            reserve,
            unattended,
        },
    )
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        3 => prop::sample::select(vec![1u64, 9, 300, 2_000, 4_000, 60_000, 700_000]).prop_map(Step::Advance),
        9 => (args(), any::<prop::sample::Index>(), fences(), deadline(), queue()).prop_map(
            |(args, mode, (floor, fence), deadline, queue)| {
                Step::Acquire(Args { floor, fence, deadline, queue, ..args }, mode.index(MODES))
            }
        ),
        1 => (0u8..3, 0..TOKENS)
            .prop_map(|(at, token)| Step::Call(Call::Downgrade(Args::new([at], token, 0, 0)))),
        1 => (0u8..3, 0u32..5, prop::sample::select(vec![0u64, 3_000])).prop_map(
            |(at, limit, retain)| Step::Call(Call::Limit(Args::new([at], 0, 0, retain), limit))
        ),
        2 => prop::collection::vec((args(), queue()).prop_map(|(args, queue)| Args { queue, ..args }), 1..4)
            .prop_map(|batch| Step::Call(Call::Renew(batch))),
        1 => args().prop_map(|args| Step::Call(Call::Shorten(args))),
        6 => args().prop_map(|args| Step::Call(Call::Release(args))),
        2 => (args(), 0..TOKENS, fences(), deadline(), listener()).prop_map(
            |(mut args, to, (floor, _), deadline, listener)| {
                args.queue.listener = listener;
                Step::Call(Call::Exchange(Args { floor, deadline, ..args }, to.into()))
            }
        ),
        2 => (args(), offset())
            .prop_map(|(args, fence)| Step::Call(Call::Raise(Args { fence: Some(fence), ..args }))),
        2 => (args(), prop::option::of(offset()), deadline())
            .prop_map(|(args, fence, deadline)| Step::Call(Call::Heal(Args { fence, deadline, ..args }))),
        1 => (0u8..3).prop_map(|at| Step::Call(Call::Inspect(Args::name(at)))),
        1 => (0u8..3, prop::sample::select(vec![0u64, 3_000]))
            .prop_map(|(at, retain)| Step::Call(Call::Force(Args::new([at], 0, 0, retain)))),
        1 => (0u8..3).prop_map(|at| Step::Call(Call::Revoke(Args::name(at)))),
    ]
}

/// Returns the modes of a sequence. Most sequences use one kind of lock, because other kinds see it
/// as foreign.
fn modes() -> impl Strategy<Value = [Mode; MODES]> {
    let owned = |by: &str| Mode::Owned(Owner::new(by).expect("a short owner"));
    let permits = |permits| Mode::Permits { permits, limit: 4 };
    let (step, open) = (Mode::CountDown { count: 2 }, Mode::Opening { count: 2 });
    let barrier = |parties| Mode::Meeting { parties };
    let (write, read) = (Mode::Exclusive, Mode::Shared);
    prop::sample::select(vec![
        std::array::from_fn(|_| write.clone()),
        [read.clone(), read.clone(), read.clone(), read.clone(), write.clone(), write.clone()],
        [owned("a"), owned("a"), owned("\0 -"), read.clone(), write.clone(), owned("a")],
        [
            permits(1),
            permits(2),
            permits(4),
            Mode::Permits { permits: 1, limit: 2 },
            Mode::Permits { permits: 5, limit: 4 },
            Mode::Permits { permits: 5, limit: 5 },
        ],
        [
            step.clone(),
            step.clone(),
            open.clone(),
            open.clone(),
            step.clone(),
            Mode::CountDown { count: 3 },
        ],
        [barrier(2), barrier(2), barrier(3), barrier(2), barrier(2), barrier(0)],
        [write, read, owned("b"), permits(2), step, barrier(2)],
    ])
}

/// The server, its store, and the table that is compared with them.
struct Pair<'s> {
    server: &'s RedisServer,
    store: RedisStore,
    table: LockTable,
    /// The offset of the server's clock from ours.
    offset: Duration,
    fixture: Fixture,
    modes: [Mode; MODES],
    connection: redis::Connection,
    subscriber: &'s Subscriber,
    /// When each key expires, as read before the step.
    expiries: [Option<StoreTime>; 3],
    /// Sends requests together with others, so that the bundle script handles them.
    batched: bool,
}

/// The result of a step.
#[derive(Debug, PartialEq)]
enum Comparison {
    Equal,
    /// The step ran so close to an expiry that the server and table may differ.
    Inconclusive,
}

impl Pair<'_> {
    fn now(&self) -> StoreTime {
        rt::wall_now().saturating_add(self.offset)
    }

    fn advance(&mut self, by: Duration) {
        self.server.clock().advance(by);
        self.offset += by;
    }

    /// Returns `true` if a record or key, as it was before the step, expires near `at`.
    fn is_near_expiry(&self, at: StoreTime) -> bool {
        let near = |end: StoreTime| {
            at.saturating_since(end) < EXPIRY_MARGIN && end.saturating_since(at) < EXPIRY_MARGIN
        };
        let forgotten = NAMES.iter().filter_map(|at| self.table.record(&name(at)));
        if forgotten.map(|record| record.forget_at).any(near) {
            return true;
        }
        self.expiries.iter().flatten().copied().any(near)
    }

    /// Returns when a key expires, or `None` if it is absent.
    fn expiry(&mut self, key: &str) -> Option<StoreTime> {
        let expiry: i64 =
            redis::cmd("PEXPIRETIME").arg(key).query(&mut self.connection).expect("a reply");
        assert_ne!(expiry, -1, "{key} never expires");
        u64::try_from(expiry).ok().map(|expiry| StoreTime::from_micros((expiry + 1) * 1_000))
    }

    /// Deletes from the table the queues whose keys have expired.
    fn forget_expired_queues(&mut self) {
        let now = StoreNow::same(self.now());
        for (index, key) in KEYS.iter().enumerate() {
            let at = name(NAMES[index]);
            if self.expiry(key).is_some() || self.table.waiting(&at) == 0 {
                continue;
            }
            let record = self.table.record(&at);
            assert!(record.is_none_or(|record| record.is_forgotten(now)), "{key}: {record:?}");
            let lapsed = self.table.wait_queue(&at).all(|place| place.is_expired(now.lease));
            assert!(lapsed, "{key} expired with a live waiter");
            self.table.delete(&at);
        }
    }

    fn skip_past_expiries(&mut self) {
        self.expiries = KEYS.map(|key| self.expiry(key));
        while self.is_near_expiry(self.now()) {
            self.advance(2 * EXPIRY_MARGIN);
        }
    }

    async fn compare(&mut self, step: &Step, call: &Call) -> Comparison {
        let mut request = self.fixture.request(call, StoreNow::same(self.now()));
        if let Request::Acquire(request) = &mut request {
            request.unordered = self.batched;
        }
        let reply = match request {
            Request::Acquire(_) | Request::Release(_) => {
                self.send_batched(request.send_to(&self.store)).await
            }
            _ => request.send_to(&self.store).await,
        };
        let reply = reply.unwrap_or_else(|error| panic!("{step:?}: {error:?}"));
        let at = reply.at.expect("native replies have the time");
        if self.is_near_expiry(at) {
            return Comparison::Inconclusive;
        }
        let expected = request.apply_to(&mut self.table, StoreNow::same(at));
        assert_eq!(reply.answer, expected, "{step:?} at {at}: the server, then the table");
        let wakeups = self
            .table
            .take_wakeups()
            .into_iter()
            .filter(|(to, _)| *to == self.fixture.listeners[CONNECTED]);
        let wakeups: Vec<Wakeup> = wakeups.map(|(_, wakeup)| wakeup).collect();
        // Wakeups for this connection arrive before the reply that caused them.
        assert_eq!(self.subscriber.take(), wakeups, "{step:?} at {at}: wakeups differ");
        assert_eq!(self.subscriber.breaks(), 0, "the connection broke");
        let late =
            NAMES.map(|at_name| self.compare_record(step, &name(at_name), StoreNow::same(at)));
        if late.into_iter().any(|late| late > EXPIRY_MARGIN / 2) {
            Comparison::Inconclusive
        } else {
            Comparison::Equal
        }
    }

    /// Compares a key with the table, and returns how late it expires. More than a few milliseconds
    /// means that the server stalled between reading its clock and writing.
    fn compare_record(&mut self, step: &Step, at: &LockName, now: StoreNow) -> Duration {
        let key = KEYS[NAMES.iter().position(|known| name(known) == *at).expect("a known name")];
        // The server may already have deleted a record that the table forgets in the next
        // microsecond.
        let kept = |record: &&Record| record.is_live(now) || record.forget_at > now.wall;
        let record = self.table.record(at).filter(kept).cloned();
        let line: Vec<QueueEntry> = self.table.wait_queue(at).cloned().collect();
        // Read the value first. If the key then has an expiry, it existed during the read.
        let found = self.read(key);
        let Some(gone) = self.expiry(key) else {
            let now = rt::wall_now().saturating_add(self.offset);
            if let Some(record) = record {
                assert!(now > record.forget_at, "{step:?}: {key} is gone at {now}, {record:?}");
            }
            for place in line {
                assert!(place.is_expired(now), "{step:?}: {key} is gone at {now}, {place:?}");
            }
            return Duration::ZERO;
        };
        let found = found.expect("the key existed");
        layout::compare(&format!("{step:?}: {key}"), &found, record.as_ref(), &line, gone, now)
    }

    fn read(&mut self, key: &str) -> Option<Stored> {
        let raw: Result<Option<Vec<u8>>, _> =
            redis::cmd("GET").arg(key).query(&mut self.connection);
        match raw {
            Ok(raw) => raw.map(Stored::Text),
            Err(_) => {
                let fields = redis::cmd("HGETALL").arg(key).query(&mut self.connection);
                Some(Stored::Fields(fields.expect("a hash")))
            }
        }
    }

    /// Sends a request, between two others if `batched` is set. The first finds the connection idle
    /// and goes alone, and the other two form a bundle.
    async fn send_batched<F: Future>(&self, request: F) -> F::Output {
        if !self.batched {
            return request.await;
        }
        let other = ReleaseRequest::new(names(&["unrelated"]), self.fixture.tokens[0]);
        let by = soon(&self.store);
        let other = || self.store.release(&other, by);
        let (first, answer, last) = tokio::join!(other(), request, other());
        for other in [first, last] {
            assert_eq!(other.expect("a reply").answer, Released::Expired);
        }
        answer
    }

    async fn run(&mut self, step: &Step) -> Comparison {
        self.skip_past_expiries();
        self.forget_expired_queues();
        match step {
            Step::Advance(millis) => {
                self.advance(Duration::from_millis(*millis));
                Comparison::Equal
            }
            Step::Acquire(args, mode) => {
                let args = Args { mode: self.modes[*mode].clone(), ..args.clone() };
                self.compare(step, &Call::Acquire(args)).await
            }
            Step::Call(call) => self.compare(step, call).await,
        }
    }
}

const NAMES: [&str; 3] = ["a", "b%", "c\n"];
const KEYS: [&str; 3] = ["fencelock:a", "fencelock:b%25", "fencelock:c%0A"];

/// The modes, the steps, and whether the requests are batched.
type Sequence = ([Mode; MODES], Vec<Step>, bool);

fn any_sequence() -> impl Strategy<Value = Sequence> {
    (modes(), prop::collection::vec(step(), 1..40), any::<bool>())
}

fn extended_cases() -> Cases {
    Cases::random(150, 4_000)
}

#[test]
fn random_operations_match_the_table_in_a_sample() {
    compare_sequences(&any_sequence(), Cases::sample(60));
}

#[test]
#[ignore = "slow"]
fn random_operations_match_the_table_needs_extended() {
    compare_sequences(&any_sequence(), extended_cases());
}

/// Two tokens share one name and never wait, so `seize.lua` often meets a released record.
#[test]
fn reused_name_matches_the_table_in_a_sample() {
    let call = |token: u8| Args::new([0], token, 60_000, 600_000);
    let acquire = (0..2u8, fences()).prop_map(move |(token, (floor, fence))| {
        Step::Acquire(Args { floor, fence, ..call(token) }, 0)
    });
    let release = (0..2u8).prop_map(move |token| Step::Call(Call::Release(call(token))));

    let modes = Just(std::array::from_fn(|_| Mode::Exclusive));
    let steps = prop::collection::vec(prop_oneof![2 => acquire, 1 => release], 12);
    compare_sequences(&(modes, steps, any::<bool>()), Cases::sample(100));
}

/// Each token keeps its names, so that sets often move between queues with their reservations.
#[test]
#[ignore = "slow"]
fn waiting_sets_match_the_table_needs_extended() {
    const NAMES_OF: [&[u8]; TOKENS as usize] = [&[0, 1, 2], &[0, 2], &[1, 2], &[0], &[1], &[2]];
    let call = |token: u8| Args::new(NAMES_OF[usize::from(token)].iter().copied(), token, 5_000, 0);
    let acquire = (0..TOKENS, listener(), prop::bool::weighted(0.8)).prop_map(
        move |(token, listener, keeps)| {
            let queue = Queue {
                entry_ms: Some((500, 30_000)),
                listener,
                reserve: keeps.into(),
                ..Queue::default()
            };
            Step::Acquire(Args { queue, ..call(token) }, 0)
        },
    );
    let step = prop_oneof![
        12 => acquire,
        4 => (3..TOKENS).prop_map(move |token| Step::Call(Call::Release(call(token)))),
        1 => (0..3u8).prop_map(move |token| Step::Call(Call::Release(call(token)))),
        1 => prop::sample::select(vec![600u64, 4_000]).prop_map(Step::Advance),
    ];
    let modes = Just(std::array::from_fn(|_| Mode::Exclusive));
    compare_sequences(&(modes, prop::collection::vec(step, 10..40), Just(false)), extended_cases());
}

fn compare_sequences(sequence: &impl Strategy<Value = Sequence>, cases: Cases) {
    let harness = Harness::start();
    let Harness { subscription, subscriber, store, server, runtime } = &harness;
    let offset = std::cell::Cell::new(Duration::ZERO);
    let (compared, cut_short) = (std::cell::Cell::new(0u32), std::cell::Cell::new(0u32));
    harness.run(file!(), cases, sequence, |(modes, steps, batched)| {
        let tokens = (0..TOKENS).map(|_| rt::fresh_token()).collect();
        let mut table = LockTable::default();
        let gone = rt::fresh_listener();
        table.set_gone(gone);
        let mut pair = Pair {
            server,
            store: store.clone(),
            table,
            offset: offset.get(),
            fixture: Fixture {
                names: NAMES.map(name).to_vec(),
                tokens,
                listeners: vec![subscription.listener, gone],
            },
            modes,
            connection: server.connect(),
            subscriber,
            expiries: [None; 3],
            batched,
        };
        for step in &steps {
            let comparison = runtime.block_on(pair.run(step));
            offset.set(pair.offset);
            if comparison == Comparison::Inconclusive {
                cut_short.set(cut_short.get() + 1);
                break;
            }
            compared.set(compared.get() + 1);
        }
    });
    println!("{} replies compared, {} sequences cut short", compared.get(), cut_short.get());
    assert!(
        cut_short.get() <= cases.count / 10,
        "{} of {} sequences were cut short",
        cut_short.get(),
        cases.count
    );
}
