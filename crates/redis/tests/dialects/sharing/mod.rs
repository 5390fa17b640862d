//! Tests the cost and failure handling of the native scripts for shared locks.
//!
//! `differential` and the conformance suite check their ordinary replies.

mod expired_readers;
mod many_holders;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use fencelock_core::{
    AcquireRequest, Acquired, DowngradeRequest, Downgraded, EnqueueRequest, ExchangeRequest,
    Exchanged, ForceReleaseRequest, Forced, ForeignKind, Grant, HealRequest, Healed, Inspection,
    LimitSet, ListenerId, Mode, NotHeld, Refusal, ReleaseRequest, Released, Renewed, RevokeRequest,
    Revoked, SetLimitRequest, SharedHolders, Sharing, Token,
};
use fencelock_redis::{Dialect, IfUsed, RedisStore};
use fencelock_store::{Outcome, Store, StoreErrorKind};
use fencelock_testkit::{RedisServer, Replicated, Seen};

use crate::support::{
    Subscriber, acquire, granted, granted_to, inspect, name, native, queued_request, release,
    renew, send_acquire, soon, store_at, take, token, ttl,
};

const KEY: &str = "fencelock:k";

fn permits(permits: u32) -> Mode {
    Mode::Permits { permits, limit: 4 }
}

fn shared(mode: Mode, token: Token) -> AcquireRequest {
    let mut request = AcquireRequest::new(name("k"), token, ttl(30_000));
    request.mode = mode;
    request
}

async fn join(store: &RedisStore, mode: Mode, token: Token) -> Grant {
    granted(store.acquire(&shared(mode, token), soon(store)).await)
}

/// Acquires `count` shares and returns their tokens.
async fn join_many(store: &RedisStore, mode: &Mode, count: usize) -> Vec<Token> {
    let mut tokens = Vec::with_capacity(count);
    for _ in 0..count {
        let own = token();
        let _ = join(store, mode.clone(), own).await;
        tokens.push(own);
    }
    tokens
}

/// Returns the commands that scripts ran, with their arguments.
fn commands(seen: &[Seen]) -> Vec<Vec<String>> {
    let inside = seen.iter().filter(|seen| !seen.name().starts_with("EVAL"));
    inside.map(Seen::text).collect()
}

#[tokio::test]
async fn weights_are_summed_over_more_holders_than_one_command_reads() {
    let server = RedisServer::start();
    let store = native(&server);
    let weighing = |permits| Mode::Permits { permits, limit: 1_005 };
    let _ = join_many(&store, &weighing(2), 502).await;
    assert!(matches!(send_acquire(&store, &shared(weighing(2), token())).await, Acquired::Busy(_)));
    let _ = join(&store, weighing(1), token()).await;
    assert!(matches!(send_acquire(&store, &shared(weighing(1), token())).await, Acquired::Busy(_)));
}

#[tokio::test]
async fn exclusive_lock_runs_no_sharing_commands() {
    let server = RedisServer::start();
    let store = native(&server);
    let (first, second) = (token(), token());
    let watched = server.monitor();
    let _ = take(&store, "k", first).await;
    let _ = renew(&store, "k", first).await.expect("a reply");
    assert_eq!(release(&store, "k", first).await.expect("a reply"), Released::Held);
    let _ = take(&store, "k", second).await;
    let names: Vec<_> =
        commands(&watched.take()).iter().map(|words| words[0].to_uppercase()).collect();
    let cycle =
        ["TIME", "SET", "TIME", "MGET", "PEXPIRE", "SETRANGE", "INFO", "TIME", "GET", "SET"];
    let again = ["TIME", "SET", "SET"];
    let start = names.iter().position(|name| name == "TIME").expect("a script ran");
    assert_eq!(names[start..], [&cycle[..], &again[..]].concat());
}

#[tokio::test]
async fn refused_request_learns_which_command_reads_the_key() {
    for (held, asked, wrong_command) in
        [(Mode::Exclusive, Mode::Shared, "HMGET"), (permits(4), permits(1), "GET")]
    {
        let server = RedisServer::start();
        let _ = join(&native(&server), held, token()).await;

        let store = native(&server);
        let request = shared(asked, token());
        assert!(matches!(send_acquire(&store, &request).await, Acquired::Busy(_)));

        let watched = server.monitor();
        assert!(matches!(send_acquire(&store, &request).await, Acquired::Busy(_)));

        let commands = commands(&watched.take());
        assert!(commands.iter().any(|words| words.contains(&KEY.to_owned())), "{commands:?}");
        assert!(commands.iter().all(|words| words[0] != wrong_command), "{commands:?}");
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn shares_are_limited_to_the_maximum_needs_extended() {
    let server = RedisServer::start();
    let store = native(&server);
    let mut tokens = join_many(&store, &Mode::Shared, SharedHolders::MAX_SHARES).await;
    let more = shared(Mode::Shared, token());
    assert_eq!(send_acquire(&store, &more).await, Acquired::Refused(Refusal::CrowdFull));
    let mut waiting = queued_request("k", None);
    waiting.mode = Mode::Shared;
    let queued = send_acquire(&store, &waiting).await;
    let Acquired::Queued(queued) = queued else { panic!("{queued:?}") };
    let sharing = queued.busy.holder.sharing.expect("a shared lock");
    assert_eq!(sharing.holders as usize, SharedHolders::MAX_SHARES);
    let Inspection::Held(holder) = inspect(&store, "k").await else { panic!("not held") };
    let others = holder.sharing.expect("a shared lock").others;
    assert_eq!(others.len(), Sharing::MAX_OTHERS);
    // The latest holder is reported first.
    let last = tokens.pop().expect("many");
    assert_eq!(holder.proof.expect("a token").reveal(), last.to_hex());
    assert_eq!(release(&store, "k", last).await.expect("a reply"), Released::Held);
    // The freed share was handed to the waiter.
    assert_eq!(release(&store, "k", waiting.token).await.expect("a reply"), Released::Held);
    let force = ForceReleaseRequest::new(name("k"));
    let forced = store.force_release(&force, soon(&store)).await.expect("a reply").answer;
    assert!(matches!(forced, Forced::Removed(_)), "{forced:?}");
    let renewed = renew(&store, "k", tokens[0]).await.expect("a reply");
    assert_eq!(renewed, Renewed::NotHeld(NotHeld::Expired));
    let _ = take(&store, "k", token()).await;
    assert_eq!(server.cli(&["TYPE", KEY]), redis::Value::SimpleString("string".into()));
}

#[tokio::test]
async fn full_memory_fails_only_new_shares_and_waiters() {
    let server = RedisServer::start();
    let store = native(&server);
    let (writer, subscriber) = (token(), Arc::new(Subscriber::default()));
    let subscription =
        store.listen(subscriber.clone(), soon(&store)).await.expect("a subscription");
    let tokens = join_many(&store, &Mode::Shared, 3).await;
    let _ = join_at(&store, "s", permits(4)).await;
    let _ = take(&store, "w", writer).await;
    let mut waiting = queued_request("k", Some(subscription.listener));
    assert!(matches!(send_acquire(&store, &waiting).await, Acquired::Queued(_)));
    let mut reader = queued_request("w", Some(subscription.listener));
    reader.mode = Mode::Shared;
    assert!(matches!(send_acquire(&store, &reader).await, Acquired::Queued(_)));
    server.cli(&["CONFIG", "SET", "maxmemory", "1"]);
    let mut other = shared(Mode::Shared, token());
    other.barging = true;
    let before = fields(&server);
    assert!(matches!(send_acquire(&store, &other).await, Acquired::Busy(_)));
    assert!(matches!(send_acquire(&store, &queued_request("k", None)).await, Acquired::Busy(_)));
    let mut first = queued_request("s", None);
    first.mode = permits(1);
    assert!(matches!(send_acquire(&store, &first).await, Acquired::Busy(_)));
    assert_eq!(fields(&server), before, "a refusal changes nothing");
    let mut free = shared(Mode::Shared, token());
    free.names = name("free").into();
    let error = store.acquire(&free, soon(&store)).await.expect_err("memory is full");
    assert_eq!((error.kind(), error.outcome()), (StoreErrorKind::Full, Outcome::NotDone));
    // Refreshing a queue entry, renewing, downgrading, handing off and releasing still work.
    waiting.listener = Some(subscription.listener);
    assert!(matches!(send_acquire(&store, &waiting).await, Acquired::Queued(_)));
    let renewed = renew(&store, "k", tokens[0]).await.expect("a reply");
    assert!(matches!(renewed, Renewed::Extended { .. }), "{renewed:?}");
    let down = DowngradeRequest::new(name("w"), writer);
    let down = store.downgrade(&down, soon(&store)).await.expect("a reply").answer;
    assert!(matches!(down, Downgraded::Shared { .. }), "{down:?}");
    for token in [writer, reader.token] {
        assert_eq!(release(&store, "w", token).await.expect("a reply"), Released::Held);
    }
    for token in tokens {
        assert_eq!(release(&store, "k", token).await.expect("a reply"), Released::Held);
    }
    subscriber.until("the writer is notified", |sink| granted_to(sink, waiting.token)).await;
    assert!(granted_to(&subscriber, reader.token));
    assert_eq!(release(&store, "k", waiting.token).await.expect("a reply"), Released::Held);
    assert_eq!(server.cli(&["EXISTS", "fencelock:free"]), redis::Value::Int(0));
}

async fn join_at(store: &RedisStore, at: &str, mode: Mode) -> Token {
    let mut request = shared(mode, token());
    request.names = name(at).into();
    let _ = granted(store.acquire(&request, soon(store)).await);
    request.token
}

/// Deletes or overwrites one part of a lock with three shares, with and without a waiter.
#[tokio::test]
#[ignore = "slow"]
async fn inconsistent_shared_record_is_foreign_and_left_unchanged_needs_extended() {
    let server = RedisServer::start();
    let store = native(&server);
    for has_queue in [false, true] {
        for number in 0..9 {
            server.cli(&["FLUSHALL"]);
            let tokens = join_many(&store, &permits(1), 3).await;
            if has_queue {
                let mut waiting = queued_request("k", None);
                waiting.mode = permits(2);
                assert!(matches!(send_acquire(&store, &waiting).await, Acquired::Queued(_)));
            }
            let share = format!("s{}", tokens[1].reveal());
            let record = field(&server, "r");
            let counted = |count: usize| format!("{}{count:08}{}", &record[..54], &record[62..]);
            let broken: Vec<&str> = match number {
                0 => vec!["HDEL", KEY, &share],
                1 => vec!["HDEL", KEY, "m"],
                2 => vec!["HSET", KEY, "odd", "1"],
                3 => vec!["HSET", KEY, &share, "not a share"],
                4 => vec!["HSET", KEY, "m", "not tokens"],
                5 => vec!["HSET", KEY, "r", counted(2).leak()],
                6 => vec!["HSET", KEY, "r", counted(99_999_999).leak()],
                7 => vec!["HSET", KEY, "r", &record[..70]],
                _ => vec!["HDEL", KEY, "r"],
            };
            server.cli(&broken);
            let seen = (fields(&server), server.cli(&["PEXPIRETIME", KEY]));
            assert_left_untouched(&store, tokens[1], number).await;
            let after = (fields(&server), server.cli(&["PEXPIRETIME", KEY]));
            assert_eq!(seen, after, "{broken:?}");
        }
    }
}

/// Returns the fields of the hash, in order.
fn fields(server: &RedisServer) -> BTreeMap<String, Vec<u8>> {
    redis::cmd("HGETALL").arg(KEY).query(&mut server.connect()).expect("a hash")
}

fn field(server: &RedisServer, at: &str) -> String {
    String::from_utf8(fields(server)[at].clone()).expect("text")
}

async fn assert_left_untouched(store: &RedisStore, own: Token, number: usize) {
    let by = soon(store);
    for mode in [permits(1), Mode::Exclusive] {
        let answer = send_acquire(store, &shared(mode, token())).await;
        assert!(matches!(answer, Acquired::Foreign(_)), "{number}: {answer:?}");
    }
    assert!(matches!(inspect(store, "k").await, Inspection::Foreign(_)), "{number}");
    let released = release(store, "k", own).await.expect("a reply");
    assert_eq!(released, Released::Taken, "{number}");
    // A renewal reads only its own share, not the list of tokens.
    if number != 4 {
        let renewed = renew(store, "k", own).await.expect("a reply");
        let foreign = matches!(renewed, Renewed::NotHeld(NotHeld::Foreign(_)));
        assert!(foreign, "{number}: {renewed:?}");
    }
    let exchange = ExchangeRequest::new(name("k"), own, token(), ttl(1_000));
    let answer = store.exchange_token(&exchange, by).await.expect("a reply").answer;
    assert!(matches!(answer, Exchanged::NotHeld(NotHeld::Foreign(_))), "{number}: {answer:?}");
    let down = DowngradeRequest::new(name("k"), own);
    let answer = store.downgrade(&down, by).await.expect("a reply").answer;
    assert!(matches!(answer, Downgraded::NotHeld(NotHeld::Foreign(_))), "{number}: {answer:?}");
    let limit = SetLimitRequest::new(name("k"), 9);
    let answer = store.set_limit(&limit, by).await.expect("a reply").answer;
    assert!(matches!(answer, LimitSet::Foreign(_)), "{number}: {answer:?}");
    let force = ForceReleaseRequest::new(name("k"));
    let answer = store.force_release(&force, by).await.expect("a reply").answer;
    assert!(matches!(answer, Forced::Foreign(_)), "{number}: {answer:?}");
    let answer = store.revoke(&RevokeRequest::new(name("k")), by).await.expect("a reply").answer;
    assert!(matches!(answer, Revoked::Foreign(_)), "{number}: {answer:?}");
}

#[tokio::test]
async fn other_lock_kind_is_named() {
    let server = RedisServer::start();
    let store = native(&server);
    let _ = join(&store, permits(1), token()).await;
    let Acquired::Foreign(foreign) = send_acquire(&store, &shared(Mode::Shared, token())).await
    else {
        panic!("not foreign");
    };
    assert_eq!(foreign.kind, ForeignKind::Kind("semaphore".into()));
    let error = store_at(&server.url(), Dialect::Plain);
    let error = error.acquire(&shared(Mode::Shared, token()), soon(&error)).await;
    let error = error.expect_err("shared locks are unsupported");
    assert_eq!((error.kind(), error.outcome()), (StoreErrorKind::Unsupported, Outcome::NotDone));
}

/// The message must be published after the grants are written.
#[tokio::test]
async fn readers_of_one_listener_are_notified_in_one_message() {
    let server = RedisServer::start();
    let store = native(&server);
    let (subscriber, subscription) = Subscriber::listen(&store).await;
    let writer = token();
    let _ = take(&store, "k", writer).await;
    let readers = enqueue_readers(&store, 30, subscription.listener).await;
    let monitor = server.monitor();
    assert_eq!(release(&store, "k", writer).await.expect("a reply"), Released::Held);
    let seen = commands(&monitor.take());
    let published = seen.iter().filter(|words| words[0].eq_ignore_ascii_case("PUBLISH")).count();
    assert_eq!(published, 1, "{seen:?}");
    let written = seen.iter().rposition(|words| words[0].eq_ignore_ascii_case("HSET"));
    let published_at = seen.iter().position(|words| words[0].eq_ignore_ascii_case("PUBLISH"));
    assert!(written < published_at, "{seen:?}");
    subscriber
        .until("all readers are notified", |sink| {
            readers.iter().all(|token| granted_to(sink, *token))
        })
        .await;
    for reader in readers {
        assert_eq!(release(&store, "k", reader).await.expect("a reply"), Released::Held);
    }
    assert!(matches!(inspect(&store, "k").await, Inspection::Free { .. }));
}

async fn enqueue_readers(store: &RedisStore, count: usize, listener: ListenerId) -> Vec<Token> {
    let mut tokens = Vec::new();
    for _ in 0..count {
        let mut reader = queued_request("k", Some(listener));
        reader.mode = Mode::Shared;
        assert!(matches!(send_acquire(store, &reader).await, Acquired::Queued(_)));
        tokens.push(reader.token);
    }
    tokens
}

#[tokio::test]
async fn key_expires_with_its_last_share() {
    let server = RedisServer::builder().clock().start();
    let store = native(&server);
    let (short, long) = (token(), token());
    let mut request = shared(permits(1), short);
    request.retain = fencelock_core::Retain::NOTHING;
    let _ = granted(store.acquire(&request, soon(&store)).await);
    (request.token, request.ttl) = (long, ttl(60_000));
    let _ = granted(store.acquire(&request, soon(&store)).await);
    let mut given = ReleaseRequest::new(name("k"), short);
    given.retain = fencelock_core::Retain::NOTHING;
    assert_eq!(store.release(&given, soon(&store)).await.expect("a reply").answer, Released::Held);
    server.clock().advance(Duration::from_secs(40));
    assert!(matches!(inspect(&store, "k").await, Inspection::Held(_)));
    server.clock().advance(Duration::from_secs(25));
    assert_eq!(server.cli(&["EXISTS", KEY]), redis::Value::Int(0));
    // The limit expired with the key.
    let other = Mode::Permits { permits: 1, limit: 9 };
    let _ = granted(store.acquire(&shared(other, token()), soon(&store)).await);
    assert!(matches!(
        acquire(&store, "k", token()).await.expect("a reply").answer,
        Acquired::Foreign(_)
    ));
}

/// A quarantined server admits neither new readers nor waiting ones. Existing holders can still
/// renew and release.
#[tokio::test]
async fn quarantined_server_grants_no_share() {
    let server = RedisServer::start();
    let url = server.url().parse().expect("a URL");
    let max_ttl = ttl(60_000);
    let store = RedisStore::builder(url).strict_restart_guard(max_ttl).build().expect("valid");
    let by = soon(&store);
    let _ = store.initialise(max_ttl, IfUsed::Refuse, by).await.expect("a reply");
    let writer = token();
    let _ = take(&store, "k", writer).await;
    let mut reader = queued_request("k", None);
    reader.mode = Mode::Shared;
    assert!(matches!(send_acquire(&store, &reader).await, Acquired::Queued(_)));
    server.cli(&["DEL", "fencelock:!boot"]);
    for (at, mode) in [("k", Mode::Shared), ("l", permits(1))] {
        let mut request = shared(mode, token());
        request.names = name(at).into();
        let error = store.acquire(&request, soon(&store)).await.expect_err("quarantined");
        let what = (error.kind(), error.outcome());
        assert_eq!(what, (StoreErrorKind::Unavailable, Outcome::NotDone), "{error}");
    }
    let down = DowngradeRequest::new(name("k"), writer);
    let down = store.downgrade(&down, soon(&store)).await.expect("a reply").answer;
    assert!(matches!(down, Downgraded::Shared { .. }), "{down:?}");
    let Inspection::Held(holder) = inspect(&store, "k").await else { panic!("not held") };
    let holders = holder.sharing.map(|sharing| sharing.holders);
    assert_eq!((holders, holder.waiting), (Some(1), 1), "the reader is still waiting");
    let renewed = renew(&store, "k", writer).await.expect("a reply");
    assert!(matches!(renewed, Renewed::Extended { .. }), "{renewed:?}");
    assert_eq!(release(&store, "k", writer).await.expect("a reply"), Released::Held);
    let Inspection::Free { .. } = inspect(&store, "k").await else { panic!("not free") };
}

/// Covers shared acquires and downgrades, with enough replicas and with too few.
#[tokio::test]
async fn share_is_acknowledged_like_any_grant() {
    let service = Replicated::without_sentinels(1);
    let primary = &service.servers()[0];
    let wants = |replicas: usize, within: &str| {
        let query = format!("?replicas={replicas}&acknowledge_within={within}");
        store_at(&format!("{}{query}", primary.url()), Dialect::Native)
    };
    let (enough, too_few) = (wants(1, "60s"), wants(2, "50ms"));
    let writer = token();
    let _ = take(&enough, "k", writer).await;
    let down = DowngradeRequest::new(name("k"), writer);
    let error = too_few.downgrade(&down, soon(&too_few)).await.expect_err("too few replicas");
    let unknown = (StoreErrorKind::NotAcknowledged, Outcome::Unknown);
    assert_eq!((error.kind(), error.outcome()), unknown, "{error}");
    let again = enough.downgrade(&down, soon(&enough)).await.expect("a reply").answer;
    assert!(matches!(again, Downgraded::Shared { .. }), "{again:?}");
    let reader = shared(Mode::Shared, token());
    let error = too_few.acquire(&reader, soon(&too_few)).await.expect_err("too few replicas");
    let rolled_back = (StoreErrorKind::NotAcknowledged, Outcome::NotDone);
    assert_eq!((error.kind(), error.outcome()), rolled_back, "{error}");
    let _ = join(&enough, Mode::Shared, token()).await;
    let Inspection::Held(holder) = inspect(&enough, "k").await else { panic!("not held") };
    assert_eq!(holder.sharing.map(|sharing| sharing.holders), Some(2));
}

/// Checks that a released token is recognised by an acquire, a heal and a release.
async fn assert_retired(store: &RedisStore, own: Token) {
    let retired = Acquired::Refused(Refusal::TokenRetired);
    assert_eq!(send_acquire(store, &shared(Mode::Shared, own)).await, retired);
    let heal = HealRequest::new(name("k"), own, ttl(1_000));
    let healed = store.heal(&heal, soon(store)).await.expect("a reply").answer;
    assert_eq!(healed, Healed::Refused(Refusal::TokenRetired));
    assert_eq!(release(store, "k", own).await.expect("a reply"), Released::Held);
}

/// Random sequences do not reach this limit.
#[tokio::test]
async fn spent_tokens_are_limited_to_the_latest() {
    let server = RedisServer::start();
    let store = native(&server);
    let tokens = join_many(&store, &Mode::Shared, SharedHolders::MAX_SPENT + 3).await;
    let (last, others) = tokens.split_last().expect("some");
    for token in others {
        assert_eq!(release(&store, "k", *token).await.expect("a reply"), Released::Held);
    }
    for token in &others[2..] {
        assert_retired(&store, *token).await;
    }
    assert_eq!(release(&store, "k", others[1]).await.expect("a reply"), Released::Expired);
    assert_eq!(release(&store, "k", *last).await.expect("a reply"), Released::Held);
    assert_eq!(server.cli(&["TYPE", KEY]), redis::Value::SimpleString("string".into()));
    for token in &tokens[3..] {
        assert_retired(&store, *token).await;
    }
    assert_eq!(release(&store, "k", others[2]).await.expect("a reply"), Released::Expired);
}

#[tokio::test]
async fn renewal_extends_the_whole_latch_even_with_full_memory() {
    let server = RedisServer::start();
    let store = native(&server);
    let steps = join_many(&store, &Mode::CountDown { count: 3 }, 3).await;
    let ends = |token: &Token| field(&server, &format!("s{}", token.reveal()))[..16].to_owned();
    let before = ends(&steps[0]);
    server.cli(&["CONFIG", "SET", "maxmemory", "1"]);
    let renewed = renew(&store, "k", steps[1]).await.expect("a reply");
    assert!(matches!(renewed, Renewed::Extended { .. }), "{renewed:?}");
    let after = ends(&steps[0]);
    assert!(after > before, "{after} {before}");
    assert!(steps.iter().all(|token| ends(token) == after));
    assert_eq!(field(&server, "r")[72..88], after);
}

/// The lease has expired and the first waiter has lapsed. A request for another kind of lock then
/// triggers the hand-off to the second waiter, which must be stored.
#[tokio::test]
async fn hand_off_triggered_by_a_foreign_request_is_kept() {
    let server = RedisServer::builder().clock().start();
    let store = native(&server);
    for case in 0..3 {
        let _ = server.cli(&["FLUSHALL"]);
        let _ = take(&store, "k", token()).await;
        let mut short = queued_request("k", None);
        short.place = Some(EnqueueRequest::new(ttl(10_000), Duration::from_secs(1)));
        let second = queued_request("k", None);
        assert!(matches!(send_acquire(&store, &short).await, Acquired::Queued(_)));
        assert!(matches!(send_acquire(&store, &second).await, Acquired::Queued(_)));
        // The lease and the first queue entry expire, but the second entry does not.
        server.clock().advance(Duration::from_secs(35));
        let mode = [Mode::Meeting { parties: 2 }, Mode::Opening { count: 1 }];
        if let Some(mode) = mode.get(case) {
            let answer = send_acquire(&store, &shared(mode.clone(), token())).await;
            assert!(matches!(answer, Acquired::Foreign(_)), "{answer:?}");
        } else {
            let request = SetLimitRequest::new(name("k"), 3);
            let answer = store.set_limit(&request, soon(&store)).await.expect("a reply").answer;
            assert!(matches!(answer, LimitSet::Foreign(_)), "{answer:?}");
        }
        let renewed = renew(&store, "k", second.token).await.expect("a reply");
        assert!(matches!(renewed, Renewed::Extended { .. }), "{renewed:?}");
    }
}
