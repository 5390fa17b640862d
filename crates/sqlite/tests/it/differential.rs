//! Compares the SQLite store with `LockTable` on random sequences of operations.
//!
//! The store sweeps lapsed queue entries at random, but the table keeps them until the next access.
//! The test checks that each swept entry had lapsed, then removes it from the table.

use std::time::Duration;

use fencelock_core::{
    ListRequest, ListenerId, LockName, LockTable, Mode, Moment, Owner, StoreNow, Token,
};
use fencelock_sqlite::SqliteStore;
use fencelock_store::{
    ManualClock, Store,
    conformance::differential::call::{Args, Call, Fixture, Queue},
};
use proptest::prelude::*;

/// One step of a sequence. Names and tokens are few, so that steps conflict.
#[derive(Clone, Debug)]
enum Step {
    Advance(u64),
    Call(Call),
    List {
        prefix: Vec<u8>,
        limit: usize,
    },
    /// Sends the following steps through the other store, as a second process would.
    Switch,
}

fn acquire(args: Args, queue: Queue) -> Step {
    let metadata = vec![u8::try_from(args.token).unwrap(); args.token * 100];
    Step::Call(Call::Acquire(Args { metadata, queue, ..args }))
}

fn renew(mut batch: Vec<Args>, reserve: u32) -> Step {
    for args in &mut batch {
        args.queue.reserve = reserve;
    }
    Step::Call(Call::Renew(batch))
}

fn exchange((names, from, to, ttl, retain, deadline): (Vec<u8>, u8, u8, u64, u64, i64)) -> Step {
    let args = Args { deadline: Some(deadline), ..Args::new(names, from, ttl, retain) };
    Step::Call(Call::Exchange(args, to.into()))
}

fn queue() -> impl Strategy<Value = Queue> {
    let place =
        (prop_oneof![Just(0u64), Just(40), Just(60_000)], prop_oneof![Just(10u64), Just(500)]);
    let listener = prop_oneof![2 => Just(None), 2 => Just(Some(CONNECTED)), 1 => Just(Some(GONE))];
    (
        prop::option::weighted(0.8, place),
        prop_oneof![Just(0u32), 0u32..9, Just(5_000)],
        prop::bool::weighted(0.2),
        prop::bool::weighted(0.2),
        listener,
    )
        .prop_map(|(place, reserve, barging, unattended, listener)| Queue {
            entry_ms: place.map(|(live, claim)| (claim, live)),
            reserve,
            barging,
            unattended,
            listener,
        })
}

/// The number of lock names.
const NAMES: u8 = 4;
/// The index of the subscribed listener.
const CONNECTED: usize = 0;
/// The index of a listener that no longer exists.
const GONE: usize = 1;

fn names() -> impl Strategy<Value = Vec<u8>> {
    prop::collection::vec(0..NAMES, 1..4)
}

fn millis() -> impl Strategy<Value = u64> {
    prop_oneof![Just(10u64), Just(50), Just(1_000), 10u64..3_000]
}

fn retain() -> impl Strategy<Value = u64> {
    prop_oneof![Just(0u64), Just(100), Just(600_000)]
}

fn fence_offset() -> impl Strategy<Value = i64> {
    prop_oneof![Just(0i64), -100_000i64..100_000, Just(10_000_000), Just(10_000_001)]
}

/// Generates deadlines, most of them in the future.
fn deadline() -> impl Strategy<Value = i64> {
    prop_oneof![Just(-1i64), Just(0), Just(1), Just(1_000_000), Just(1_000_000)]
}

/// Generates the parameters that most calls share.
fn args(
    names: impl Strategy<Value = Vec<u8>>,
    token: impl Strategy<Value = u8>,
    ttl: impl Strategy<Value = u64>,
) -> impl Strategy<Value = Args> {
    (names, token, ttl, retain())
        .prop_map(|(names, token, ttl, retain)| Args::new(names, token, ttl, retain))
}

fn call(kind: fn(Args) -> Call, args: impl Strategy<Value = Args>) -> impl Strategy<Value = Step> {
    args.prop_map(move |args| Step::Call(kind(args)))
}

/// Generates one of the first `count` names.
fn one_name(count: u8) -> impl Strategy<Value = Vec<u8>> {
    (0..count).prop_map(|name| vec![name])
}

fn step() -> impl Strategy<Value = Step> {
    let token = || 0u8..5;
    let lease = || args(names(), token(), millis());
    let fence = || prop::option::weighted(0.2, fence_offset());
    prop_oneof![
        3 => prop_oneof![Just(10_000u64), Just(50_000), 1u64..2_000_000].prop_map(Step::Advance),
        1 => Just(Step::Advance(700_000_000)),
        6 => (lease(), fence(), fence(), deadline(), queue()).prop_map(
            |(args, floor, fence, deadline, queue)| {
                acquire(Args { floor, fence, deadline: Some(deadline), ..args }, queue)
            }
        ),
        3 => (prop::collection::vec(lease(), 0..4), 0u32..9)
            .prop_map(|(batch, reserve)| renew(batch, reserve)),
        2 => call(Call::Shorten, lease()),
        4 => call(Call::Release, args(names(), token(), Just(0))),
        2 => (names(), token(), token(), millis(), retain(), deadline()).prop_map(exchange),
        2 => (names(), token(), fence_offset())
            .prop_map(|(names, token, ahead)| {
                Step::Call(Call::Raise(Args { fence: Some(ahead), ..Args::new(names, token, 0, 0) }))
            }),
        2 => (lease(), prop::option::of(fence_offset()), deadline()).prop_map(
            |(args, fence, deadline)| {
                Step::Call(Call::Heal(Args { fence, deadline: Some(deadline), ..args }))
            }
        ),
        2 => call(Call::Inspect, (0..NAMES).prop_map(Args::name)),
        1 => (prop_oneof![Just(vec![]), Just(b"n".to_vec()), Just(b"n1".to_vec())], 1usize..4)
            .prop_map(|(prefix, limit)| Step::List { prefix, limit }),
        1 => call(Call::Force, args(one_name(NAMES), Just(0), Just(0))),
        1 => call(Call::Revoke, (0..NAMES).prop_map(Args::name)),
        1 => Just(Step::Switch),
    ]
}

const GONE_LISTENER: ListenerId = ListenerId::from_u64(7);

/// Generates pauses around the lengths of claims and queue entries.
fn short_pause() -> impl Strategy<Value = Step> {
    prop_oneof![Just(9_999u64), Just(10_000), Just(40_000), Just(500_000)].prop_map(Step::Advance)
}

fn ttl() -> impl Strategy<Value = u64> {
    prop_oneof![Just(50u64), Just(1_000), Just(60_000)]
}

/// Generates mostly valid steps with many waiters on two names.
fn queue_step() -> impl Strategy<Value = Step> {
    let token = || 0u8..6;
    let names = || prop_oneof![5 => one_name(2), 1 => Just(vec![0, 1])];
    let lease = || args(names(), token(), ttl());
    prop_oneof![
        3 => short_pause(),
        8 => (lease(), queue())
            .prop_map(|(args, queue)| acquire(Args { deadline: Some(1_000_000), ..args }, queue)),
        6 => call(Call::Release, args(names(), token(), Just(0))),
        2 => (lease(), 0u32..9).prop_map(|(args, reserve)| renew(vec![args], reserve)),
        1 => call(Call::Shorten, lease()),
        1 => call(Call::Force, args(one_name(2), Just(0), Just(0))),
        1 => call(Call::Revoke, (0u8..2).prop_map(Args::name)),
        1 => call(Call::Inspect, (0u8..2).prop_map(Args::name)),
        1 => Just(Step::Switch),
    ]
}

/// Generates steps with many shared holders, mostly of one kind per name.
fn shared_step() -> impl Strategy<Value = Step> {
    let token = || 0u8..6;
    let name = || 0u8..NAMES;
    let lease = || args(one_name(NAMES), token(), ttl());
    prop_oneof![
        3 => short_pause(),
        10 => (name(), 0..MODES, token(), ttl(), retain(), queue()).prop_map(
            |(name, choice, token, ttl, retain, queue)| {
                let mode = mode(name, choice);
                let reserve = if mode.is_exclusive() { queue.reserve } else { 0 };
                let args = Args { mode, ..Args::new([name], token, ttl, retain) };
                acquire(args, Queue { reserve, ..queue })
            }
        ),
        6 => call(Call::Release, args(one_name(NAMES), token(), Just(0))),
        2 => lease().prop_map(|args| renew(vec![args], 0)),
        1 => call(Call::Shorten, lease()),
        1 => (one_name(NAMES), token(), token(), ttl(), retain(), Just(1_000_000)).prop_map(exchange),
        2 => (name(), token())
            .prop_map(|(name, token)| Step::Call(Call::Downgrade(Args::new([name], token, 0, 0)))),
        1 => (name(), 1u32..4)
            .prop_map(|(name, limit)| Step::Call(Call::Limit(Args::name(name), limit))),
        1 => call(Call::Force, args(one_name(NAMES), Just(0), Just(0))),
        1 => call(Call::Revoke, name().prop_map(Args::name)),
        2 => call(Call::Inspect, name().prop_map(Args::name)),
        1 => Just(Step::List { prefix: vec![], limit: 2 }),
        1 => Just(Step::Switch),
    ]
}

/// The number of tokens.
const TOKENS: u8 = 64;

/// Generates steps that give three names so many holders that the store loads only some shares.
fn many_holders_step() -> impl Strategy<Value = Step> {
    let name = || prop_oneof![2 => Just(0u8), 4 => Just(1), 1 => Just(2)];
    let ttl = || prop_oneof![1 => 10u64..1_000, 9 => 1_000u64..60_000];
    let lease = || args(name().prop_map(|name| vec![name]), 0..TOKENS, ttl());
    prop_oneof![
        2 => short_pause(),
        20 => (lease(), 0u32..40, queue()).prop_map(|(args, choice, queue)| {
            let mode = match (args.names[0], choice) {
                (_, 0) => Mode::Exclusive,
                (0, _) => Mode::Shared,
                (1, _) => Mode::Permits { permits: 1 + choice % 2, limit: 16 },
                _ => Mode::Owned(Owner::new(if choice == 1 { "a" } else { "b" }).unwrap()),
            };
            let metadata = args.token.to_string().into_bytes();
            Step::Call(Call::Acquire(Args { mode, metadata, queue: Queue { reserve: 0, ..queue }, ..args }))
        }),
        14 => call(Call::Release, lease()),
        6 => (lease(), queue()).prop_map(|(args, queue)| renew(vec![Args { queue, ..args }], 0)),
        2 => call(Call::Shorten, lease()),
        1 => call(Call::Revoke, name().prop_map(Args::name)),
        1 => call(Call::Inspect, name().prop_map(Args::name)),
        1 => Just(Step::Switch),
    ]
}

/// How many choices each name has.
const MODES: usize = 8;

fn mode(name: u8, choice: usize) -> Mode {
    let owned = |by: &str| Mode::Owned(Owner::new(by).unwrap());
    match (name, choice) {
        // Occasionally use a mode of another kind.
        (_, 0) => Mode::Exclusive,
        (0, 1..=3) => Mode::Shared,
        (0, 4 | 5) => owned("a"),
        (0, 6) => owned("b"),
        (0, _) => Mode::Exclusive,
        (1, 1..=4) => Mode::Permits { permits: 1, limit: 2 },
        (1, 5 | 6) => Mode::Permits { permits: 2, limit: 2 },
        (1, _) => Mode::Permits { permits: 1, limit: 3 },
        (2, 1..=4) => Mode::CountDown { count: 2 },
        (2, _) => Mode::Opening { count: 2 },
        (_, 7) => Mode::Meeting { parties: 3 },
        _ => Mode::Meeting { parties: 2 },
    }
}

fn lock(number: u8) -> LockName {
    crate::support::name(&format!("n{number}"))
}

/// Compares every page of a listing.
async fn compare_list(store: &SqliteStore, table: &LockTable, prefix: Vec<u8>, limit: usize) {
    let mut request = ListRequest::new(prefix);
    request.limit = limit;
    loop {
        let reply = store.list(&request, Moment::NEVER).await.unwrap();
        let expected = table.list(&request, store.store_now());
        assert_eq!(reply.answer.locks, expected.locks);
        assert_eq!(reply.answer.next.is_some(), expected.next.is_some());
        let Some(next) = reply.answer.next else { break };
        request.cursor = Some(next);
    }
}

/// Removes from the table the queue entries that the store has swept.
fn mirror_sweep(file: &rusqlite::Connection, table: &mut LockTable, now: StoreNow) {
    for name in (0..NAMES).map(lock) {
        let mut select = file.prepare_cached(SELECT_QUEUE).unwrap();
        let kept = select.query_map([name.as_bytes()], |row| row.get(0)).unwrap();
        let kept: Vec<[u8; Token::BYTES]> = kept.collect::<Result<_, _>>().unwrap();
        while table.wait_queue(&name).count() > kept.len() {
            let forgotten = table.record(&name).is_none_or(|record| record.is_forgotten(now));
            let place = table.remove_first(&name).unwrap();
            assert!(forgotten && place.is_expired(now.lease), "{name:?} lost {place:?}");
        }
        let expected: Vec<_> =
            table.wait_queue(&name).map(|place| *place.token.as_bytes()).collect();
        assert_eq!(kept, expected, "{name:?}");
    }
}

const SELECT_QUEUE: &str = "SELECT token FROM place WHERE name = ?1 ORDER BY number";

fn cases() -> u32 {
    match std::env::var("FENCELOCK_SOAK") {
        Ok(_) => 5_000,
        Err(_) => 60,
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: cases(), ..ProptestConfig::default() })]

    #[test]
    fn operations_match_the_table(steps in prop::collection::vec(step(), 1..60)) {
        run(steps);
    }

    #[test]
    #[ignore = "slow"]
    fn queues_match_the_table_needs_extended(steps in prop::collection::vec(queue_step(), 20..120)) {
        run(steps);
    }

    #[test]
    #[ignore = "slow"]
    fn shared_locks_match_the_table_needs_extended(
        steps in prop::collection::vec(shared_step(), 20..120)
    ) {
        run(steps);
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: cases() / 5, ..ProptestConfig::default() })]

    #[test]
    #[ignore = "slow"]
    fn locks_with_many_holders_match_the_table_needs_extended(steps in prop::collection::vec(many_holders_step(), 400..800)) {
        run(steps);
    }
}

/// Applies the steps to a store and a table, and compares them.
fn run(steps: Vec<Step>) {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("locks.db");
    let clock = ManualClock::new();
    let stores = [crate::support::manual(&path, &clock), crate::support::manual(&path, &clock)];
    let mut table = LockTable::default();
    table.set_gone(GONE_LISTENER);
    let file = crate::support::open_raw(&path);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let mut at = 0;
        let (subscriber, subscription) = crate::support::Subscriber::listen(&stores[0]).await;
        let listener = subscription.listener;
        let fixture = Fixture {
            names: (0..NAMES).map(lock).collect(),
            tokens: (0..TOKENS).map(|byte| Token::from_bytes([byte; 16])).collect(),
            listeners: vec![listener, GONE_LISTENER],
        };
        let mut expected = Vec::new();
        for step in steps {
            match step {
                Step::Advance(micros) => clock.advance(Duration::from_micros(micros)),
                Step::Switch => at = 1 - at,
                Step::List { prefix, limit } => {
                    compare_list(&stores[at], &table, prefix, limit).await;
                }
                Step::Call(call) => {
                    let now = stores[at].store_now();
                    let request = fixture.request(&call, now);
                    let reply = request.send_to(&stores[at]).await.unwrap();
                    assert_eq!(reply.at, Some(now.lease));
                    assert_eq!(reply.answer, request.apply_to(&mut table, now), "{request:?}");
                }
            }
            mirror_sweep(&file, &mut table, stores[at].store_now());
            // Compare wakeups after every step, because a socket's queue is short.
            let wakeups = table.take_wakeups().into_iter();
            expected.extend(wakeups.filter(|(to, _)| *to == listener).map(|(_, wakeup)| wakeup));
            subscriber.assert_receives(&expected).await;
        }
    });
    let intact: String = file.query_row("PRAGMA integrity_check", [], |row| row.get(0)).unwrap();
    assert_eq!(intact, "ok");
}
