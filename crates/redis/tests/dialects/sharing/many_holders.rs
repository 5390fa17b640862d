//! Tests that the work for one share does not grow with the number of holders.
//!
//! The tests count the commands and hash fields that scripts use. `differential::shares` checks the
//! replies.

use std::time::Duration;

use fencelock_core::{
    AcquireRequest, Acquired, EnqueueRequest, ExchangeRequest, FencingToken, Mode, Owner,
    RaiseFenceRequest, ReleaseRequest, Released, RenewRequest, Renewed, ShortenRequest, Token,
};
use fencelock_redis::{Dialect, RedisStore};
use fencelock_store::{Store, conformance::differential::call::Request};
use fencelock_testkit::{Monitor, RedisServer};

use crate::{
    released_scripts::Release,
    support::{
        Subscriber, granted, name, query, release, renew, send_acquire, soon, store_at, token, ttl,
    },
};

const KEY: &str = "fencelock:k";

/// Long enough that no lease expires on a slow machine.
const LONG_MS: u64 = 3_600_000;

fn permit(limit: u32) -> Mode {
    Mode::Permits { permits: 1, limit }
}

fn request(mode: &Mode, ttl_ms: u64) -> AcquireRequest {
    let mut request = AcquireRequest::new(name("k"), token(), ttl(ttl_ms));
    request.mode = mode.clone();
    request
}

fn waiter(mode: &Mode) -> AcquireRequest {
    let mut request = request(mode, LONG_MS);
    request.place = Some(EnqueueRequest::new(ttl(LONG_MS), Duration::from_millis(LONG_MS)));
    request
}

async fn hold(store: &RedisStore, mode: &Mode, count: u32, ttl_ms: u64) -> Vec<Token> {
    let mut tokens = Vec::new();
    for _ in 0..count {
        let request = request(mode, ttl_ms);
        let _ = granted(store.acquire(&request, soon(store)).await);
        tokens.push(request.token);
    }
    tokens
}

/// The work inside the scripts of one request.
#[derive(Debug, PartialEq, Eq)]
struct Work {
    commands: usize,
    /// The total number of arguments, which includes every field read or written.
    arguments: usize,
    wrote_roster: bool,
}

impl Work {
    fn since_last(monitor: &Monitor) -> Self {
        let seen = monitor.take();
        let seen = seen.iter().filter(|seen| seen.is_from_script());
        let commands: Vec<_> = seen.map(fencelock_testkit::Seen::text).collect();
        Self {
            commands: commands.len(),
            arguments: commands.iter().map(Vec::len).sum(),
            wrote_roster: commands
                .iter()
                .any(|words| words[0] == "HSET" && words.contains(&"m".into())),
        }
    }

    fn is_small(&self) -> bool {
        self.commands <= 16 && self.arguments <= 70
    }
}

/// Runs each operation on a lock with `holders` other shares, and returns its work.
async fn work_with_holders(holders: u32, mode: &Mode, blocked: &Mode) -> Vec<(&'static str, Work)> {
    let server = RedisServer::start();
    let store = &store_at(&server.url(), Dialect::Native);
    let others = hold(store, mode, holders, LONG_MS).await;
    let monitor = server.monitor();
    let mut work = Vec::new();
    let mut record = |operation| work.push((operation, Work::since_last(&monitor)));

    let own = request(mode, LONG_MS);
    let reply = store.acquire(&own, soon(store)).await.expect("a reply");
    assert!(matches!(reply.answer, Acquired::Granted(_)));
    record("acquire");
    assert!(matches!(send_acquire(store, &request(blocked, LONG_MS)).await, Acquired::Busy(_)));
    record("busy");
    let waiters = [(); 3].map(|()| waiter(blocked));
    for (waiter, operation) in waiters.iter().cycle().zip(["queue", "queue", "queue", "heartbeat"])
    {
        assert!(matches!(send_acquire(store, waiter).await, Acquired::Queued(_)));
        record(operation);
    }
    assert_eq!(release(store, "k", waiters[1].token).await.expect("a reply"), Released::Withdrawn);
    record("cancel");
    assert!(matches!(renew(store, "k", others[3]).await, Ok(Renewed::Extended { .. })));
    record("renew");

    let fence = reply.at.expect("the time").as_micros() + 5_000_000;
    let fence = FencingToken::new(fence).expect("in range");
    for (operation, request) in [
        ("raise", Request::Raise(RaiseFenceRequest::new(name("k"), others[4], fence))),
        ("shorten", Request::Shorten(ShortenRequest::new(name("k"), others[5], ttl(LONG_MS / 2)))),
        (
            "exchange",
            Request::Exchange(ExchangeRequest::new(name("k"), others[6], token(), ttl(10))),
        ),
    ] {
        let reply = request.send_to(store).await.expect("a reply");
        assert!(!format!("{:?}", reply.answer).contains("NotHeld"), "{:?}", reply.answer);
        record(operation);
    }
    for token in [own.token, others[0], others[7]] {
        assert_eq!(release(store, "k", token).await.expect("a reply"), Released::Held);
        record("release");
    }
    work
}

async fn assert_same_work(mode: impl Fn(u32) -> Mode, blocked: impl Fn(u32) -> Mode) {
    let few = work_with_holders(12, &mode(12), &blocked(12)).await;
    assert_eq!(work_with_holders(1_000, &mode(1_000), &blocked(1_000)).await, few);
    for (operation, work) in few {
        assert!(work.is_small(), "{operation}: {work:?}");
        let changes_holders = ["acquire", "raise", "exchange", "release"].contains(&operation);
        assert_eq!(work.wrote_roster, changes_holders, "{operation}");
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn permit_costs_the_same_at_1000_holders_needs_extended() {
    assert_same_work(|holders| permit(holders + 1), |holders| permit(holders + 1)).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn reader_costs_the_same_at_1000_holders_needs_extended() {
    assert_same_work(|_| Mode::Shared, |_| Mode::Exclusive).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn reentrant_hold_costs_the_same_at_1000_holders_needs_extended() {
    let owned = |by| Mode::Owned(Owner::new(by).expect("a short owner"));
    assert_same_work(|_| owned("a"), |_| owned("b")).await;
}

#[tokio::test]
async fn hand_off_costs_the_same_with_waiters_of_many_clients() {
    const CLIENTS: u32 = 40;
    let server = RedisServer::start();
    let store = store_at(&server.url(), Dialect::Native);
    let holders = hold(&store, &permit(50), 50, LONG_MS).await;
    let mut clients = Vec::new();
    for _ in 0..CLIENTS {
        let client = store_at(&server.url(), Dialect::Native);
        let (subscriber, subscription) = Subscriber::listen(&client).await;
        let mut request = waiter(&permit(50));
        request.listener = Some(subscription.listener);
        assert!(matches!(send_acquire(&client, &request).await, Acquired::Queued(_)));
        clients.push((subscriber, subscription, client));
    }
    let monitor = server.monitor();
    for (holder, (subscriber, ..)) in holders.iter().zip(&clients) {
        assert_eq!(release(&store, "k", *holder).await.expect("a reply"), Released::Held);
        let work = Work::since_last(&monitor);
        assert!(work.is_small(), "{work:?}");
        let is_grant = |wakeup: &_| matches!(wakeup, fencelock_core::Wakeup::Granted(_));
        subscriber.until("the grant arrives", |sink| sink.received().iter().any(is_grant)).await;
    }
}

#[tokio::test]
async fn expired_summary_is_rebuilt_once_even_by_a_refusal() {
    for (mode, blocked) in [(permit(100), permit(100)), (Mode::Shared, Mode::Exclusive)] {
        let server = RedisServer::builder().clock().start();
        let store = store_at(&server.url(), Dialect::Native);
        let _ = hold(&store, &mode, 99, LONG_MS).await;
        let renewed = hold(&store, &mode, 1, LONG_MS / 4).await[0];
        let batch = [RenewRequest::new(name("k"), renewed, ttl(LONG_MS))];
        let _ = store.renew(&batch, soon(&store)).await.expect("a reply");
        server.clock().advance(Duration::from_millis(LONG_MS / 2));
        let monitor = server.monitor();
        for is_small in [false, true] {
            assert!(matches!(
                send_acquire(&store, &request(&blocked, LONG_MS)).await,
                Acquired::Busy(_)
            ));
            assert_eq!(Work::since_last(&monitor).is_small(), is_small, "{mode:?}");
        }
    }
}

#[tokio::test]
async fn expired_shares_are_read_once_by_their_releases() {
    let server = RedisServer::builder().clock().start();
    let store = store_at(&server.url(), Dialect::Native);
    let tokens = hold(&store, &Mode::Shared, 100, LONG_MS).await;
    server.clock().advance(Duration::from_millis(LONG_MS + 1));
    server.cli(&["CONFIG", "SET", "maxmemory", "1"]);
    let monitor = server.monitor();
    for (token, is_small) in tokens.iter().zip([false, true]) {
        assert_eq!(release(&store, "k", *token).await.expect("a reply"), Released::Expired);
        assert_eq!(Work::since_last(&monitor).is_small(), is_small);
    }
}

#[tokio::test]
async fn damaged_share_beside_a_summary_is_foreign_and_untouched() {
    for damaged in [0, 18, 19] {
        let server = RedisServer::start();
        let store = store_at(&server.url(), Dialect::Native);
        let tokens = hold(&store, &permit(20), 20, LONG_MS).await;
        server.cli(&["HSET", KEY, &format!("s{}", tokens[damaged].reveal()), "damaged"]);
        let fields =
            || query::<std::collections::BTreeMap<String, String>>(&server, &["HGETALL", KEY]);
        let before = fields();
        assert_eq!(release(&store, "k", tokens[0]).await.expect("a reply"), Released::Taken);
        assert_eq!(fields(), before);
    }
}

/// Releasing the share that ends last leaves the record's end too early.
#[tokio::test]
#[ignore = "needs the git history"]
async fn record_that_ends_early_excludes_a_released_writer_needs_extended_needs_history() {
    let old = Release::last();
    let server = RedisServer::builder().clock().start();
    let store = store_at(&server.url(), Dialect::Native);
    let longest = hold(&store, &Mode::Shared, 2, LONG_MS).await;
    let _ = hold(&store, &Mode::Shared, 10, LONG_MS / 4).await;
    assert_eq!(release(&store, "k", longest[1]).await.expect("a reply"), Released::Held);
    server.clock().advance(Duration::from_millis(LONG_MS / 2));

    let send_old = |request| old.send(&mut server.connect(), KEY, &request).expect("a reply").1;
    let writer = || Request::Acquire(request(&Mode::Exclusive, LONG_MS));
    assert_eq!(send_old(writer()), 'b');
    assert_eq!(send_old(Request::Release(ReleaseRequest::new(name("k"), longest[0]))), 'h');
    assert_eq!(send_old(writer()), 'g');
}
