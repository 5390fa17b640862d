//! Tests the native wait queue with lost wakeups, broken subscriptions and invalid data.

use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};

use fencelock_core::{
    AcquireRequest, Acquired, ForceReleaseRequest, Forced, ForeignKind, Inspection, Mode, NotHeld,
    Novelty, Queued, Refusal, ReleaseRequest, Released, Renewed, RevokeRequest, Revoked,
    ShortenRequest, Shortened, Token, Wakeup,
};
use fencelock_redis::RedisStore;
use fencelock_store::{Store, StoreErrorKind, rt};
use fencelock_testkit::{Persistence, RedisServer, eventually};

use crate::support::{
    Subscriber, acquire, granted, granted_to, inspect, name, names, native, queued_request,
    release, renew, soon, take, token, ttl,
};

async fn queue(store: &RedisStore, request: &AcquireRequest) -> Queued {
    match store.acquire(request, soon(store)).await.expect("a reply").answer {
        Acquired::Queued(queued) => queued,
        other => panic!("not queued: {other:?}"),
    }
}

async fn assert_held(store: &RedisStore, at: &str, token: Token) {
    match inspect(store, at).await {
        Inspection::Held(holder) => assert_eq!(holder.proof, Some(token.into()), "{at}"),
        other => panic!("{at} is not held: {other:?}"),
    }
}

/// Waits until the server has `count` channels, without blocking the runtime.
async fn wait_for_channels(server: &RedisServer, count: usize) {
    let end = Instant::now() + Duration::from_secs(10);
    loop {
        match server.cli(&["PUBSUB", "CHANNELS"]) {
            redis::Value::Array(channels) if channels.len() == count => return,
            other => assert!(Instant::now() < end, "not {count} channels: {other:?}"),
        }
        rt::sleep(Duration::from_millis(2)).await;
    }
}

/// Returns all fields of a hash, in order.
fn fields(connection: &mut redis::Connection, key: &str) -> BTreeMap<Vec<u8>, Vec<u8>> {
    redis::cmd("HGETALL").arg(key).query(connection).expect("a hash")
}

/// Returns the type of a key.
fn kind(server: &RedisServer, key: &str) -> String {
    match server.cli(&["TYPE", key]) {
        redis::Value::SimpleString(kind) => kind,
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn key_is_a_hash_with_a_longer_ttl_only_while_it_has_waiters() {
    let server = RedisServer::start();
    let store = native(&server);
    let (holder, waiter) = (token(), queued_request("k", None));
    let mut attempted = AcquireRequest::new(name("k"), holder, ttl(1_000));
    attempted.retain = fencelock_core::Retain::NOTHING;
    let _ = granted(store.acquire(&attempted, soon(&store)).await);
    let before = server.cli(&["PEXPIRETIME", "fencelock:k"]);
    let _ = queue(&store, &waiter).await;
    assert_eq!(kind(&server, "fencelock:k"), "hash");
    let redis::Value::Int(left) = server.cli(&["PTTL", "fencelock:k"]) else { panic!() };
    assert!(left > 50_000, "the entry lasts a minute, but the key expires in {left} ms");
    assert_eq!(release(&store, "k", waiter.token).await.expect("a reply"), Released::Withdrawn);
    assert_eq!(kind(&server, "fencelock:k"), "string");
    assert_eq!(
        server.cli(&["PEXPIRETIME", "fencelock:k"]),
        before,
        "the original expiry is restored"
    );
}

#[tokio::test]
async fn queue_survives_a_script_flush() {
    let server = RedisServer::start();
    let store = native(&server);
    let (subscriber, subscription) = Subscriber::listen(&store).await;
    let holder = token();
    let flush = || server.cli(&["SCRIPT", "FLUSH"]);
    let _ = take(&store, "k", holder).await;
    let waiters: Vec<_> =
        (0..3).map(|_| queued_request("k", Some(subscription.listener))).collect();
    for waiter in &waiters {
        flush();
        let _ = queue(&store, waiter).await;
    }
    flush();
    let revoke = RevokeRequest::new(name("k"));
    let revoked = store.revoke(&revoke, soon(&store)).await.expect("a reply").answer;
    assert!(matches!(revoked, Revoked::Requested(_)), "{revoked:?}");
    flush();
    let shorten = ShortenRequest::new(name("k"), holder, ttl(20_000));
    let shortened = store.shorten(&shorten, soon(&store)).await.expect("a reply").answer;
    assert!(matches!(shortened, Shortened::Shortened { .. }), "{shortened:?}");
    flush();
    assert_eq!(release(&store, "k", holder).await.expect("a reply"), Released::Held);
    assert!(granted_to(&subscriber, waiters[0].token), "{:?}", subscriber.received());
    flush();
    let force = ForceReleaseRequest::new(name("k"));
    let forced = store.force_release(&force, soon(&store)).await.expect("a reply").answer;
    assert!(matches!(&forced, Forced::Removed(holder) if holder.waiting == 2), "{forced:?}");
    assert_held(&store, "k", waiters[1].token).await;
    assert!(granted_to(&subscriber, waiters[1].token), "{:?}", subscriber.received());
}

#[tokio::test]
async fn full_memory_allows_hand_offs_but_no_new_waiters() {
    let server = RedisServer::start();
    let store = native(&server);
    let (subscriber, subscription) = Subscriber::listen(&store).await;
    let (holder, lone) = (token(), token());
    let _ = take(&store, "k", holder).await;
    let _ = take(&store, "lone", lone).await;
    let waiters: Vec<_> =
        (0..4).map(|_| queued_request("k", Some(subscription.listener))).collect();
    for waiter in &waiters {
        let _ = queue(&store, waiter).await;
    }
    server.cli(&["CONFIG", "SET", "maxmemory", "1"]);
    for at in ["k", "lone"] {
        let answer = store.acquire(&queued_request(at, None), soon(&store)).await;
        let answer = answer.expect("a reply").answer;
        assert!(matches!(answer, Acquired::Busy(_)), "{at}: {answer:?}");
    }
    let again = queue(&store, &waiters[1]).await;
    assert_eq!((again.position, again.busy.holder.waiting), (2, 4));
    let renewed = renew(&store, "k", holder).await.expect("a reply");
    assert!(matches!(renewed, Renewed::Extended { waiting: 4, .. }), "{renewed:?}");
    let revoke = RevokeRequest::new(name("lone"));
    let revoked = store.revoke(&revoke, soon(&store)).await.expect("a reply").answer;
    assert!(matches!(revoked, Revoked::Requested(_)), "{revoked:?}");
    let withdrawn = release(&store, "k", waiters[2].token).await;
    assert_eq!(withdrawn.expect("a reply"), Released::Withdrawn);
    assert_eq!(release(&store, "k", holder).await.expect("a reply"), Released::Held);
    for index in [0, 1, 3] {
        let holder = waiters[index].token;
        assert!(granted_to(&subscriber, holder), "{index}: {:?}", subscriber.received());
        assert_held(&store, "k", holder).await;
        assert_eq!(release(&store, "k", holder).await.expect("a reply"), Released::Held);
    }
    assert_eq!(kind(&server, "fencelock:k"), "string");
}

#[tokio::test]
async fn disconnected_waiters_are_skipped_by_the_release() {
    let server = RedisServer::start();
    let (store, other) = (native(&server), native(&server));
    let (subscriber, subscription) = Subscriber::listen(&store).await;
    let (_, gone) = Subscriber::listen(&other).await;
    let holder = token();
    let _ = take(&store, "k", holder).await;
    let dead: Vec<_> = (0..3).map(|_| queued_request("k", Some(gone.listener))).collect();
    for waiter in &dead {
        let _ = queue(&other, waiter).await;
    }
    let alive = queued_request("k", Some(subscription.listener));
    assert_eq!(queue(&store, &alive).await.position, 4);
    other.close().await;
    wait_for_channels(&server, 1).await;
    let monitor = server.monitor();
    assert_eq!(release(&store, "k", holder).await.expect("a reply"), Released::Held);
    assert!(granted_to(&subscriber, alive.token), "{:?}", subscriber.received());
    assert_held(&store, "k", alive.token).await;
    let published = monitor.take().into_iter().filter(|seen| seen.name() == "PUBLISH").count();
    assert_eq!(published, 1, "nothing is published for disconnected waiters");
    let retired = store.acquire(&dead[0], soon(&store)).await.expect("a reply").answer;
    assert!(matches!(retired, Acquired::Queued(_)), "the waiter never held the lock: {retired:?}");
}

#[tokio::test]
#[ignore = "slow"]
async fn thousands_of_dead_waiters_are_skipped_in_a_few_steps_needs_extended() {
    let server = RedisServer::start();
    let store = native(&server);
    let (subscriber, subscription) = Subscriber::listen(&store).await;
    let gone = rt::fresh_listener();
    let holder = token();
    // The lease must outlast 5,000 round trips on a loaded machine.
    let lease = AcquireRequest::new(name("k"), holder, ttl(3_600_000));
    let _ = granted(store.acquire(&lease, soon(&store)).await);
    for _ in 0..5_000 {
        let _ =
            store.acquire(&queued_request("k", Some(gone)), soon(&store)).await.expect("a reply");
    }
    let alive = queued_request("k", Some(subscription.listener));
    assert_eq!(queue(&store, &alive).await.position, 5_001);
    assert_eq!(release(&store, "k", holder).await.expect("a reply"), Released::Held);
    // Each call skips a thousand waiters, and the next call continues from there.
    let mut steps = 1;
    while !granted_to(&subscriber, alive.token) {
        let force = ForceReleaseRequest::new(name("k"));
        let _ = store.force_release(&force, soon(&store)).await.expect("a reply");
        steps += 1;
        assert!(steps < 8, "{steps} steps");
    }
    assert_held(&store, "k", alive.token).await;
    assert_eq!(kind(&server, "fencelock:k"), "string");
}

#[tokio::test]
async fn invalid_queue_is_left_unchanged_and_nothing_is_published() {
    let place = |token: &str, listener: &str| {
        format!("{token}{:016}{:08}{:08}{:010}0{:016}0000{listener}", 1, 90_000_000, 1, 0, 0)
    };
    let (other, mark) = ("b".repeat(32), "0".repeat(16));
    let bounds = |head: u64, tail: u64| format!("{head:016}{tail:016}{:016}1fencelock:", 1);
    let corruptions: [(&str, Vec<String>); 9] = [
        ("an invalid entry", vec!["w1".into(), "garbage".into()]),
        ("an invalid listener", vec!["w1".into(), place(&other, "../../etc/passwd")]),
        ("an invalid token", vec!["w1".into(), place(&"x".repeat(32), &mark)]),
        ("an invalid number", vec!["w1".into(), place(&other, &mark).replace('9', "e")]),
        ("invalid bounds", vec!["q".into(), "h".into()]),
        ("bounds that exclude the entry", vec!["q".into(), bounds(2, 2)]),
        ("reversed bounds", vec!["q".into(), bounds(9, 1)]),
        ("an entry without an index", vec!["w2".into(), place(&other, &mark)]),
        ("an index that is not a number", vec!["i0".into(), "one".into(), "x".into(), "y".into()]),
    ];
    let server = RedisServer::start();
    let store = native(&server);
    let mut connection = server.connect();
    for (what, fields) in corruptions {
        server.cli(&["FLUSHALL"]);
        let (holder, waiter) = (token(), queued_request("k", None));
        let _ = take(&store, "k", holder).await;
        let _ = queue(&store, &waiter).await;
        let fields: Vec<String> = fields
            .into_iter()
            .map(|field| if field == "i0" { format!("i{}", holder.reveal()) } else { field })
            .collect();
        redis::cmd("HSET").arg("fencelock:k").arg(&fields).exec(&mut connection).expect("planted");
        let before = self::fields(&mut connection, "fencelock:k");
        let monitor = server.monitor();
        let released = release(&store, "k", holder).await.expect("a reply");
        assert_eq!(released, Released::Taken, "{what}");
        let force = ForceReleaseRequest::new(name("k"));
        let forced = store.force_release(&force, soon(&store)).await.expect("a reply").answer;
        assert_eq!(forced, Forced::Foreign(ForeignKind::Unreadable), "{what}");
        assert_eq!(self::fields(&mut connection, "fencelock:k"), before, "{what}");
        let seen = monitor.take();
        assert!(!seen.iter().any(|seen| seen.name() == "PUBLISH"), "{what}: {seen:?}");
        // The other names of a set are still released.
        let lost = release_set(&store, &["j", "k", "l"]).await;
        assert_eq!(lost, Released::Taken, "{what}");
        assert_eq!(self::fields(&mut connection, "fencelock:k"), before, "{what}");
    }
}

/// Acquires every member except `k` with one token, and then releases all members.
async fn release_set(store: &RedisStore, members: &[&str]) -> Released {
    let (set, holder) = (names(members), token());
    let rest: Vec<&str> = members.iter().copied().filter(|at| *at != "k").collect();
    let _ = granted(
        store.acquire(&AcquireRequest::new(names(&rest), holder, ttl(30_000)), soon(store)).await,
    );
    let answer = store.release(&ReleaseRequest::new(set, holder), soon(store)).await;
    for at in rest {
        assert!(matches!(inspect(store, at).await, Inspection::Free { .. }), "{at}");
    }
    answer.expect("a reply").answer
}

#[tokio::test]
async fn withdrawals_keep_the_order_of_the_other_waiters() {
    let server = RedisServer::start();
    let store = native(&server);
    let holder = token();
    let _ = take(&store, "k", holder).await;
    let waiters: Vec<_> = (0..300).map(|_| queued_request("k", None)).collect();
    for waiter in &waiters {
        let _ = queue(&store, waiter).await;
    }
    // Withdraw all but every hundredth waiter.
    for (index, waiter) in waiters.iter().enumerate() {
        if index % 100 != 50 {
            let answer = release(&store, "k", waiter.token).await.expect("a reply");
            assert_eq!(answer, Released::Withdrawn);
        }
    }
    let left = [&waiters[50], &waiters[150], &waiters[250]];
    for waiter in left {
        let queued = queue(&store, waiter).await;
        assert_eq!(queued.busy.holder.waiting, 3);
        assert!((1..=3).contains(&queued.position), "{}", queued.position);
    }
    let mut holder = holder;
    for waiter in left {
        assert_eq!(release(&store, "k", holder).await.expect("a reply"), Released::Held);
        let grant = granted(store.acquire(waiter, soon(&store)).await);
        assert_eq!(grant.novelty, Novelty::Repeated);
        holder = waiter.token;
    }
    assert_eq!(kind(&server, "fencelock:k"), "string");
}

#[tokio::test]
async fn withdrawal_behind_a_lapsed_entry_hands_off_to_the_next_waiter() {
    let server = RedisServer::builder().clock().start();
    let store = native(&server);
    let _ = take(&store, "k", token()).await;
    let waiters: Vec<_> = (0..3).map(|_| queued_request("k", None)).collect();
    for (index, waiter) in waiters.iter().enumerate() {
        let mut waiter = waiter.clone();
        let place = waiter.place.as_mut().expect("a queue request");
        place.live = Duration::from_secs(if index == 0 { 1 } else { 3_600 });
        let _ = queue(&store, &waiter).await;
    }
    // The lease expires, and the first entry lapses.
    server.clock().advance(Duration::from_secs(600));
    let left = release(&store, "k", waiters[1].token).await;
    assert_eq!(left.expect("a reply"), Released::Withdrawn);
    assert_held(&store, "k", waiters[2].token).await;
}

#[tokio::test]
async fn killed_subscription_is_reported_once_and_resubscribing_works() {
    let server = RedisServer::start();
    let store = native(&server);
    let (subscriber, _subscription) = Subscriber::listen(&store).await;
    let (second, _other) = Subscriber::listen(&store).await;
    server.cli(&["CLIENT", "KILL", "TYPE", "pubsub"]);
    for subscriber in [&subscriber, &second] {
        subscriber.until("the subscription breaks", |sink| sink.breaks() > 0).await;
    }
    let (third, subscription) = Subscriber::listen(&store).await;
    let holder = token();
    let _ = take(&store, "k", holder).await;
    let waiter = queued_request("k", Some(subscription.listener));
    let _ = queue(&store, &waiter).await;
    assert_eq!(release(&store, "k", holder).await.expect("a reply"), Released::Held);
    assert!(granted_to(&third, waiter.token), "{:?}", third.received());
    assert_eq!((subscriber.breaks(), second.breaks(), third.breaks()), (1, 1, 0));
    assert!(subscriber.received().is_empty() && second.received().is_empty());
}

#[tokio::test]
async fn restart_breaks_the_subscription_but_keeps_the_queue() {
    let server = RedisServer::builder().persistence(Persistence::Aof).start();
    let store = native(&server);
    let (subscriber, subscription) = Subscriber::listen(&store).await;
    let holder = token();
    let _ = take(&store, "k", holder).await;
    let mut waiter = queued_request("k", Some(subscription.listener));
    let _ = queue(&store, &waiter).await;
    let server = rt::blocking(move || {
        server.kill();
        server.restart();
        server
    })
    .await
    .expect("the server restarts");
    subscriber.until("the subscription breaks", |sink| sink.breaks() > 0).await;
    let (subscriber, subscription) = Subscriber::listen(&store).await;
    waiter.listener = Some(subscription.listener);
    assert_eq!(queue(&store, &waiter).await.position, 1);
    assert_eq!(release(&store, "k", holder).await.expect("a reply"), Released::Held);
    subscriber.until("the grant arrives", |sink| granted_to(sink, waiter.token)).await;
    drop(server);
}

#[tokio::test]
async fn dropped_subscription_unsubscribes_without_reporting_a_break() {
    let server = RedisServer::start();
    let store = native(&server);
    let (subscriber, subscription) = Subscriber::listen(&store).await;
    let channel = format!("fencelock:!wake:{}", subscription.listener);
    let channels = server.cli(&["PUBSUB", "CHANNELS"]);
    assert_eq!(channels, redis::Value::Array(vec![redis::Value::BulkString(channel.into())]));
    drop(subscription);
    wait_for_channels(&server, 0).await;
    store.close().await;
    rt::sleep(Duration::from_millis(20)).await;
    assert_eq!(subscriber.breaks(), 0);
}

#[test]
fn subscription_ends_only_with_its_own_runtime() {
    let server = RedisServer::start();
    let store = native(&server);
    let mine = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build();
    let mine = mine.expect("a runtime");
    let (subscriber, _subscription) = mine.block_on(Subscriber::listen(&store));
    let (short, subscription) = rt::block_on(Subscriber::listen(&store));
    eventually(Duration::from_secs(10), "the subscription ends with its runtime", || {
        short.breaks() == 1
    });
    // This runs outside any runtime.
    drop(subscription);
    assert_eq!((subscriber.breaks(), short.breaks()), (0, 1));
    mine.block_on(async {
        let _ = take(&store, "k", token()).await;
    });
    assert_close_ends_the_subscription(&store, &mine, &subscriber);
}

fn assert_close_ends_the_subscription(
    store: &RedisStore,
    runtime: &tokio::runtime::Runtime,
    subscriber: &Arc<Subscriber>,
) {
    runtime.block_on(store.close());
    eventually(Duration::from_secs(10), "the subscription ends with the store", || {
        subscriber.breaks() == 1
    });
    let result = runtime.block_on(store.listen(Arc::new(Subscriber::default()), soon(store)));
    assert_eq!(result.map(|_| ()).expect_err("closed").kind(), StoreErrorKind::Closed);
}

#[tokio::test]
async fn abandoned_connection_ends_its_subscriptions() {
    let server = RedisServer::start();
    let store = native(&server);
    let (subscriber, _subscription) = Subscriber::listen(&store).await;
    // A replica refuses writes, so the store abandons the connection.
    server.cli(&["REPLICAOF", "127.0.0.1", "1"]);
    let error = acquire(&store, "k", token()).await.expect_err("a replica");
    assert_eq!(error.kind(), StoreErrorKind::Unavailable);
    subscriber.until("the subscription breaks", |sink| sink.breaks() == 1).await;
    server.cli(&["REPLICAOF", "NO", "ONE"]);
    let _ = take(&store, "k", token()).await;
    wait_for_channels(&server, 0).await;
    assert_eq!(subscriber.breaks(), 1);
}

#[tokio::test]
async fn malformed_message_is_ignored() {
    let server = RedisServer::start();
    let store = native(&server);
    let (subscriber, subscription) = Subscriber::listen(&store).await;
    let channel = format!("fencelock:!wake:{}", subscription.listener);
    let own = token();
    for odd in ["", "g", "nonsense", &format!("t{}", "x".repeat(32)), &format!("g{}", own.reveal())]
    {
        server.cli(&["PUBLISH", &channel, odd]);
    }
    server.cli(&["PUBLISH", &channel, &format!("t{}", own.reveal())]);
    subscriber.until("the valid message arrives", |sink| !sink.received().is_empty()).await;
    assert_eq!(subscriber.received(), [Wakeup::Turn(own)]);
}

#[tokio::test]
async fn released_token_stays_spent_after_the_queue_empties() {
    let server = RedisServer::start();
    let store = native(&server);
    let (holder, waiter) = (token(), queued_request("k", None));
    let _ = take(&store, "k", holder).await;
    let _ = queue(&store, &waiter).await;
    assert_eq!(release(&store, "k", holder).await.expect("a reply"), Released::Held);
    let renewed = renew(&store, "k", holder).await.expect("a reply");
    assert_eq!(renewed, Renewed::NotHeld(NotHeld::Taken));
    assert_eq!(release(&store, "k", waiter.token).await.expect("a reply"), Released::Held);
    let spent = store.acquire(&waiter, soon(&store)).await.expect("a reply").answer;
    assert!(matches!(spent, Acquired::Refused(_)), "{spent:?}");
}

#[tokio::test]
#[ignore = "slow"]
async fn full_queue_refuses_waiters_until_one_withdraws_needs_extended() {
    const MAX_WAITERS: usize = 10_000;
    let server = RedisServer::start();
    let store = native(&server);
    let _ = take(&store, "n", token()).await;
    let waiters: Vec<_> = (0..MAX_WAITERS).map(|_| queued_request("n", None)).collect();
    // Enqueue in chunks, so that no request times out behind the others.
    for some in waiters.chunks(500) {
        let attempted = some.iter().map(|waiter| store.acquire(waiter, soon(&store)));
        for answer in futures_util::future::join_all(attempted).await {
            let answer = answer.expect("a reply").answer;
            assert!(matches!(answer, Acquired::Queued(_)), "{answer:?}");
        }
    }
    let one_more = queued_request("n", None);
    let answer = store.acquire(&one_more, soon(&store)).await.expect("a reply").answer;
    assert!(matches!(answer, Acquired::Refused(Refusal::QueueFull)), "{answer:?}");
    let _ = release(&store, "n", waiters[4_321].token).await.expect("a reply");
    assert_eq!(queue(&store, &one_more).await.position as usize, MAX_WAITERS);
}

/// Queues `request`, and returns its position and how many times the script read the hash.
async fn position_and_reads(
    server: &RedisServer,
    store: &RedisStore,
    request: &AcquireRequest,
) -> (u32, u32) {
    server.cli(&["CONFIG", "RESETSTAT"]);
    let position = queue(store, request).await.position;

    let statistics = server.cli(&["INFO", "commandstats"]);
    let statistics: String = redis::from_redis_value(statistics).expect("text");
    let (_, calls) = statistics.split_once("hmget:calls=").expect("HMGET was called");
    let (calls, _) = calls.split_once(',').expect("more fields follow");
    (position, calls.parse().expect("a number"))
}

#[tokio::test]
async fn gap_in_the_queue_costs_the_last_waiter_no_reads() {
    for mode in [Mode::Exclusive, Mode::Shared] {
        let server = RedisServer::start();
        let store = native(&server);
        let _ = take(&store, "k", token()).await;

        let waiters = [(); 42].map(|()| {
            let mut request = queued_request("k", None);
            request.mode = mode.clone();
            request
        });
        for waiter in &waiters[..40] {
            let _ = queue(&store, waiter).await;
        }
        let without_gap = position_and_reads(&server, &store, &waiters[40]).await;

        assert_eq!(release(&store, "k", waiters[10].token).await.ok(), Some(Released::Withdrawn));
        for request in ["first", "repeated"] {
            let with_gap = position_and_reads(&server, &store, &waiters[41]).await;
            assert_eq!(with_gap, without_gap, "{request} request for {mode:?}");
        }

        // Other positions are still counted exactly.
        assert_eq!(queue(&store, &waiters[40]).await.position, 40);
    }
}
