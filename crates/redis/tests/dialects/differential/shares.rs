//! Compares the native scripts with `LockTable` on a shared lock, with and without a summary.
//!
//! Every decision, fencing token and stored share must match, also when the last release sends some
//! of the requests. The invariants of `shares.lua` are checked after each step. Only these parts of
//! a reply to a contender may differ:
//!
//! - The remaining time may be too short.
//! - The metadata may be that of any holder with the highest fencing token, which the holds of a
//!   re-entrant owner or the parties of a barrier share.

use std::{cell::Cell, collections::HashMap, time::Duration};

use fencelock_core::{
    Acquired, Holder, LockTable, Mode, Owner, Released, Renewed, StoreNow, Wakeup,
};
use fencelock_redis::RedisStore;
use fencelock_store::{
    conformance::differential::call::{Args, Call, Fixture, Queue, Request, Response},
    rt,
};
use fencelock_testkit::RedisServer;
use proptest::{
    prelude::*,
    sample::{Index, select},
};

use super::{Cases, Harness, layout};
use crate::{
    released_scripts::Release,
    support::{Subscriber, name},
};

const KEY: &str = "fencelock:k";
/// Longer than any sequence, so that the key never expires.
const RETAIN_MS: u64 = 3_600_000;

#[derive(Clone, Copy, Debug)]
enum Operation {
    Advance(u64),
    Acquire,
    /// Repeats an acquire with a token that holds or waits.
    Repeat,
    Release,
    Renew,
    Shorten,
    Exchange,
    Raise,
    Heal,
    Revoke,
    Inspect,
}

#[derive(Clone, Debug)]
struct Step {
    operation: Operation,
    ttl_ms: u64,
    queue: Queue,
    token: Index,
    mode: Index,
    is_from_last_release: bool,
}

fn step(operation: impl Strategy<Value = Operation>) -> impl Strategy<Value = Step> {
    let ttl = select(vec![3_000u64, 20_000, 20_000, 60_000]);
    let entry = prop::option::weighted(0.7, (select(vec![3_000u64, 10_000]), Just(30_000u64)));
    let rarely = || prop::bool::weighted(0.1);
    (operation, ttl, entry, rarely(), any::<[bool; 2]>(), any::<[Index; 2]>()).prop_map(
        |(
            operation,
            ttl_ms,
            entry_ms,
            barging,
            [unattended, is_from_last_release],
            [token, mode],
        )| {
            let queue = Queue { entry_ms, listener: Some(0), reserve: 0, barging, unattended };
            Step { operation, ttl_ms, queue, token, mode, is_from_last_release }
        },
    )
}

fn operation() -> impl Strategy<Value = Operation> {
    use Operation::{
        Acquire, Advance, Exchange, Heal, Inspect, Raise, Release, Renew, Repeat, Revoke, Shorten,
    };
    prop_oneof![
        3 => select(vec![100u64, 100, 1_000, 1_000, 2_500, 18_000]).prop_map(Advance),
        10 => Just(Acquire),
        7 => Just(Release),
        6 => Just(Renew),
        5 => select(vec![Repeat, Repeat, Shorten, Exchange, Raise, Heal, Revoke, Inspect]),
    ]
}

/// The modes of a sequence. The first holders use the first.
fn modes() -> impl Strategy<Value = Vec<Mode>> {
    let owned = |by: &str| Mode::Owned(Owner::new(by).expect("a short owner"));
    let permits = |permits| Mode::Permits { permits, limit: 16 };
    select(vec![
        vec![permits(1)],
        vec![permits(1), permits(1), permits(2), permits(3)],
        [vec![Mode::Shared; 7], vec![Mode::Exclusive]].concat(),
        [vec![owned("a"); 5], vec![owned("b"), Mode::Shared, Mode::Exclusive]].concat(),
        vec![Mode::Meeting { parties: 10 }],
        vec![Mode::CountDown { count: 20 }, Mode::Opening { count: 20 }],
    ])
}

/// The server and the table that is compared with it.
struct Pair<'a> {
    server: &'a RedisServer,
    store: &'a RedisStore,
    subscriber: &'a Subscriber,
    release: Option<&'a Release>,
    connection: redis::Connection,
    table: LockTable,
    fixture: Fixture,
    /// The server's time in the last reply.
    now: StoreNow,
}

impl Pair<'_> {
    fn fresh_token(&mut self) -> usize {
        self.fixture.tokens.push(rt::fresh_token());
        self.fixture.tokens.len() - 1
    }

    /// Picks a token that holds or waits, or the latest token.
    fn known_token(&self, pick: Index) -> usize {
        let crowd = self.table.record(&name("k")).and_then(|record| record.crowd.as_ref());
        let holders = crowd.iter().flat_map(|crowd| &crowd.shares).map(|share| share.token);
        let mut known: Vec<_> = holders.collect();
        known.extend(self.table.wait_queue(&name("k")).map(|place| place.token));
        known.extend(self.fixture.tokens.last());
        let token = pick.get(&known);
        self.fixture.tokens.iter().position(|other| other == token).expect("a known token")
    }

    fn call(&mut self, step: &Step, mode: &Mode) -> Option<Call> {
        let token = match step.operation {
            Operation::Acquire => self.fresh_token(),
            _ => self.known_token(step.token),
        };
        let args = Args {
            token,
            metadata: token.to_string().into_bytes(),
            mode: mode.clone(),
            queue: step.queue.clone(),
            ..Args::new([0], 0, step.ttl_ms, RETAIN_MS)
        };
        Some(match step.operation {
            Operation::Advance(millis) => {
                self.server.clock().advance(Duration::from_millis(millis));
                return None;
            }
            Operation::Acquire | Operation::Repeat => Call::Acquire(args),
            Operation::Release => Call::Release(args),
            Operation::Renew => Call::Renew(vec![args]),
            Operation::Shorten => Call::Shorten(args),
            Operation::Exchange => Call::Exchange(args, self.fresh_token()),
            Operation::Raise => Call::Raise(Args { fence: Some(1_000), ..args }),
            Operation::Heal => {
                Call::Heal(Args { token: self.fresh_token(), fence: Some(-5_000_000), ..args })
            }
            Operation::Revoke => Call::Revoke(args),
            Operation::Inspect => Call::Inspect(args),
        })
    }

    /// Runs a step. Returns `true` if the record has a summary afterwards.
    async fn run(&mut self, step: &Step, mode: &Mode) -> bool {
        let Some(call) = self.call(step, mode) else { return false };
        let request = self.fixture.request(&call, self.now);
        let release = self.release.filter(|_| step.is_from_last_release);
        match release.and_then(|release| release.send(&mut self.connection, KEY, &request)) {
            Some((at, code)) => {
                self.now = StoreNow::same(at);
                let expected = request.apply_to(&mut self.table, self.now);
                assert!(codes(&expected).contains(code), "{call:?}: {code}, not {expected:?}");
            }
            None => self.compare(&call, &request).await,
        }
        self.compare_stored(&format!("{call:?}"))
    }

    async fn compare(&mut self, call: &Call, request: &Request) {
        let reply = request.send_to(self.store).await.expect("a reply");
        self.now = StoreNow::same(reply.at.expect("native replies have the time"));
        let (mut found, mut expected) = (reply.answer, request.apply_to(&mut self.table, self.now));
        if let (Some(found), Some(exact)) = (contended(&mut found), contended(&mut expected)) {
            assert!(found.remaining <= exact.remaining, "{call:?}: {found:?}, {exact:?}");
            assert_ne!(found.remaining, Some(Duration::ZERO), "{call:?}");
            exact.remaining = exact.remaining.and(found.remaining);
            let shares = self.table.record(&name("k")).map(|record| record.live_shares(self.now));
            let mut shares = shares.into_iter().flatten();
            if shares.any(|share| {
                share.fencing_token == exact.fencing_token && share.metadata == found.metadata
            }) {
                exact.metadata = found.metadata.clone();
            }
        }
        assert_eq!(found, expected, "{call:?}: the server, then the table");
        // `Next` only carries a remaining time.
        let is_exact = |wakeup: &Wakeup| !matches!(wakeup, Wakeup::Next(..));
        let expected = self.table.take_wakeups().into_iter().map(|(_, wakeup)| wakeup);
        let expected: Vec<_> = expected.filter(is_exact).collect();
        let found: Vec<_> = self.subscriber.take().into_iter().filter(is_exact).collect();
        assert_eq!(found, expected, "{call:?}");
    }

    /// Compares the stored shares and checks the summary. Returns `true` if there is one.
    fn compare_stored(&mut self, step: &str) -> bool {
        let fields: HashMap<String, Vec<u8>> =
            redis::cmd("HGETALL").arg(KEY).query(&mut self.connection).unwrap_or_default();
        if layout::compare_shares(step, &fields, self.table.record(&name("k")), self.now) == 0 {
            return false;
        }
        let number = |digits: &[u8]| -> u64 {
            std::str::from_utf8(digits).expect("text").parse().expect("a number")
        };
        let shares = fields["m"].chunks(32).map(|token| {
            let share = &fields[&format!("s{}", token.escape_ascii())];
            (number(&share[..16]), number(&share[16..32]), number(&share[32..42]))
        });
        let (ends, fences, weights): (Vec<_>, Vec<_>, Vec<_>) = shares.collect();
        let record = &fields["r"];
        let (summary, end) = (&record[5..37], number(&record[72..88]));
        assert!(ends.iter().any(|&share| share >= end), "{step}: no share lasts until {end}");
        if summary == [b'0'; 32] {
            return false;
        }
        let (used, first) = (number(&summary[..7]), number(&summary[7..23]));
        assert_eq!(used, weights.iter().sum::<u64>(), "{step}");
        assert!(ends.iter().all(|&share| share >= first), "{step}: a share ends before {first}");
        assert!(fences.is_sorted(), "{step}: {fences:?}");
        true
    }
}

fn contended(response: &mut Response) -> Option<&mut Holder> {
    match response {
        Response::Acquired(Acquired::Busy(busy)) => Some(&mut busy.holder),
        Response::Acquired(Acquired::Queued(queued)) => Some(&mut queued.busy.holder),
        _ => None,
    }
}

/// Returns the scripts' result codes for a response.
fn codes(response: &Response) -> &'static str {
    match response {
        Response::Acquired(Acquired::Granted(_)) => "gy",
        Response::Acquired(Acquired::Busy(_)) => "b",
        Response::Acquired(Acquired::Queued(_)) => "q",
        Response::Acquired(Acquired::Foreign(_)) => "f",
        Response::Acquired(_) => "s",
        Response::Released(Released::Held) => "h",
        Response::Released(Released::Withdrawn) => "w",
        Response::Released(Released::Expired) => "x",
        Response::Released(_) => "t",
        Response::Renewed(batch) if matches!(batch[0], Renewed::Extended { .. }) => "k",
        _ => "n",
    }
}

fn compare_sequences(release: Option<&Release>, cases: Cases) {
    compare_sequences_after(1, release, cases);

    let summaries = compare_sequences_after(13, release, cases);
    assert!(summaries > 5 * cases.count, "only {summaries} steps left a summary");
}

/// Runs sequences that start with `first_holders` acquires. Returns how many steps left a summary.
fn compare_sequences_after(first_holders: usize, release: Option<&Release>, cases: Cases) -> u32 {
    let harness = Harness::start();
    let Harness { subscription, subscriber, store, server, runtime } = &harness;
    // Wakeups from another connection are not ordered with our replies.
    let listeners = if release.is_none() { vec![subscription.listener] } else { Vec::new() };
    let summaries = Cell::new(0);
    let first = prop::collection::vec(step(Just(Operation::Acquire)), first_holders);
    let sequence = (modes(), first, prop::collection::vec(step(operation()), 1..100));
    harness.run(file!(), cases, &sequence, |(modes, first, steps)| {
        let mut pair = Pair {
            server,
            store,
            subscriber,
            release,
            connection: server.connect(),
            table: LockTable::default(),
            fixture: Fixture {
                names: vec![name("k")],
                tokens: vec![],
                listeners: listeners.clone(),
            },
            now: StoreNow::same(rt::wall_now()),
        };
        let first = first.iter().map(|step| (step, &modes[0]));
        for (step, mode) in first.chain(steps.iter().map(|step| (step, step.mode.get(&modes)))) {
            summaries.set(summaries.get() + u32::from(runtime.block_on(pair.run(step, mode))));
        }
    });
    summaries.get()
}

fn extended_cases() -> Cases {
    Cases::random(60, 2_000)
}

#[test]
fn current_scripts_match_the_table_in_a_sample() {
    compare_sequences(None, Cases::sample(20));
}

#[test]
#[ignore = "slow"]
fn current_scripts_match_the_table_needs_extended() {
    compare_sequences(None, extended_cases());
}

#[test]
#[ignore = "needs the git history"]
fn released_and_current_scripts_match_the_table_needs_extended_needs_history() {
    compare_sequences(Some(&Release::last()), extended_cases());
}
