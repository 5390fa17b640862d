//! Tests the restart guard on servers that restart with and without their data.

use std::time::Duration;

use fencelock_core::{
    AcquireRequest, Acquired, Drift, ExchangeRequest, ForceReleaseRequest, Forced, HealRequest,
    Healed, Inspection, Mode, NotHeld, Released, RenewRequest, Renewed, Ttl,
};
use fencelock_redis::{Dialect, IfUsed, Initialised, RedisStore};
use fencelock_store::{Outcome, Store, StoreError, StoreErrorKind, rt};
use fencelock_testkit::{Persistence, Proxy, RedisServer, eventually};

use crate::support::{
    acquire, builder, granted, inspect, name, queued_request, release, renew, soon, store_at, take,
    token, ttl, within,
};

/// The maximum TTL in these tests. The helpers in `support` acquire for 30 s and renew for 60 s.
const MAX_TTL: Duration = Duration::from_secs(60);

fn max_ttl() -> Ttl {
    Ttl::new(MAX_TTL).expect("a TTL")
}

fn guarded(url: &str) -> RedisStore {
    builder(url).restart_guard(max_ttl()).build().expect("the settings are valid")
}

fn strict(url: &str) -> RedisStore {
    builder(url).strict_restart_guard(max_ttl()).build().expect("the settings are valid")
}

async fn initialise(store: &RedisStore, if_used: IfUsed) -> Initialised {
    let reply = store.initialise(max_ttl(), if_used, soon(store)).await;
    reply.expect("a reply").answer
}

/// Checks that the error is the restart guard's refusal and names the remedy.
fn assert_quarantined(error: &StoreError, at: &str) {
    assert_eq!((error.kind(), error.outcome()), (StoreErrorKind::Unavailable, Outcome::NotDone));
    let text = error.to_string();
    let hint = format!("if it was never used before, run `fencelock init --store redis://{at}/0`");
    assert!(text.contains("restarted") && text.ends_with(&hint), "{text}");
    assert!(text.contains("and can grant locks in 6"), "{text}");
}

/// Advances the server's clock and waits for its cached time, which updates ten times a second.
async fn advance_clock(server: &RedisServer, span: Duration) {
    let uptime = || {
        let info = server.cli(&["INFO", "server"]);
        let text: String = redis::from_redis_value(info).expect("text");
        let line = text.lines().find_map(|line| line.strip_prefix("uptime_in_seconds:"));
        line.and_then(|text| text.parse::<u64>().ok()).expect("a number")
    };
    let before = uptime();
    server.clock().advance(span);
    eventually(Duration::from_secs(10), "the uptime follows the clock", || {
        uptime() >= before + span.as_secs()
    });
}

#[tokio::test]
async fn quarantine_refuses_only_new_grants() {
    let server = RedisServer::start();
    let (open, store) = (store_at(&server.url(), Dialect::Native), guarded(&server.url()));
    let holder = token();
    let _ = take(&open, "k", holder).await;
    let other = token();
    assert_quarantined(&acquire(&store, "free", other).await.expect_err("refused"), &server.addr());
    assert_eq!(inspect(&open, "free").await, Inspection::Free { fencing_token: None });

    let renewed = renew(&store, "k", holder).await.expect("a reply");
    assert!(matches!(renewed, Renewed::Extended { .. }), "{renewed:?}");
    assert!(matches!(inspect(&store, "k").await, Inspection::Held(_)));
    let heal = HealRequest::new(name("healed"), other, ttl(30_000));
    let healed = store.heal(&heal, soon(&store)).await.expect("a reply").answer;
    assert_eq!(healed, Healed::Healed);
    let next = token();
    let exchange = ExchangeRequest::new(name("k"), holder, next, ttl(30_000));
    assert!(store.exchange_token(&exchange, soon(&store)).await.is_ok());
    assert_eq!(release(&store, "k", next).await.expect("a reply"), Released::Held);
    let forced = store.force_release(&ForceReleaseRequest::new(name("healed")), soon(&store)).await;
    assert!(matches!(forced.expect("a reply").answer, Forced::Removed(_)));
}

#[tokio::test]
async fn quarantine_refuses_new_shares_and_allows_their_release() {
    for mode in [Mode::Shared, Mode::Permits { permits: 1, limit: 5 }] {
        for connect in [guarded, strict] {
            let server = RedisServer::start();
            let open = store_at(&server.url(), Dialect::Native);
            let store = connect(&server.url());
            let share = |at: &str| {
                let mut request = AcquireRequest::new(name(at), token(), ttl(30_000));
                request.mode = mode.clone();
                request
            };

            let holder = share("held");
            let _ = granted(open.acquire(&holder, soon(&open)).await);
            for at in ["held", "free"] {
                let error = store.acquire(&share(at), soon(&store)).await.expect_err(at);
                assert_quarantined(&error, &server.addr());
            }
            assert_eq!(release(&store, "held", holder.token).await.ok(), Some(Released::Held));

            let _ = initialise(&store, IfUsed::Accept).await;
            let _ = granted(store.acquire(&share("held"), soon(&store)).await);
        }
    }
}

#[tokio::test]
async fn quarantine_ends_after_the_maximum_ttl() {
    let server = RedisServer::builder().clock().start();
    advance_clock(&server, MAX_TTL - Duration::from_secs(5)).await;
    let error = acquire(&guarded(&server.url()), "k", token()).await.expect_err("quarantined");
    assert!(error.to_string().contains("s ago and can grant locks in "), "{error}");
    advance_clock(&server, Duration::from_secs(6)).await;
    let _ = take(&guarded(&server.url()), "k", token()).await;
}

/// A drift of 100% doubles the quarantine.
#[tokio::test]
async fn larger_drift_lengthens_the_quarantine() {
    let server = RedisServer::start();
    let drift = Drift::DEFAULT.rate_ppm(1_000_000);
    let guard = builder(&server.url()).restart_guard(max_ttl()).drift(drift);
    let store = guard.build().expect("the settings are valid");
    let error = acquire(&store, "k", token()).await.expect_err("quarantined").to_string();
    let left = error.split_once("can grant locks in ").and_then(|(_, rest)| rest.split_once(" s;"));
    let left: u64 = left.and_then(|(left, _)| left.parse().ok()).expect("the remaining quarantine");
    // With the default drift, at most 62 s remain. With this drift, more remain for the first half
    // minute.
    assert!(left > 62, "{error}");
}

#[tokio::test]
async fn quarantine_ends_on_an_open_connection() {
    let server = RedisServer::start();
    let span = Ttl::from_millis(3_000).expect("a TTL");
    let store = builder(&server.url()).restart_guard(span).build().expect("valid");
    let attempt = AcquireRequest::new(name("k"), token(), span);
    let error =
        store.acquire(&attempt, soon(&store)).await.expect_err("the server has just started");
    assert!(error.to_string().contains(" s ago and can grant locks in"), "{error}");
    // The client's own clock ends the quarantine, a second after the TTL.
    let start = std::time::Instant::now();
    while store.acquire(&attempt, soon(&store)).await.is_err() {
        assert!(start.elapsed() < Duration::from_secs(20), "the quarantine did not end");
        rt::sleep(Duration::from_millis(20)).await;
    }
}

#[tokio::test]
async fn restart_without_persistence_is_quarantined() {
    let server = RedisServer::builder().clock().start();
    let store = guarded(&server.url());
    assert_eq!(initialise(&store, IfUsed::Refuse).await, Initialised::Written { max_ttl: MAX_TTL });
    let holder = token();
    let _ = take(&store, "k", holder).await;
    server.kill();
    server.restart();
    // The marker was lost along with the lease.
    let error = acquire(&guarded(&server.url()), "k", token()).await.expect_err("quarantined");
    assert_quarantined(&error, &server.addr());
    assert!(
        acquire(&store, "k", token()).await.is_err(),
        "an existing client also detects the restart"
    );
    let renewed = renew(&store, "k", holder).await.expect("a reply");
    assert!(matches!(renewed, Renewed::NotHeld(NotHeld::Absent)), "{renewed:?}");
    advance_clock(&server, MAX_TTL + Duration::from_secs(1)).await;
    let _ = take(&guarded(&server.url()), "k", token()).await;
}

#[tokio::test]
async fn look_reports_the_marker_without_writing() {
    let server = RedisServer::builder().persistence(Persistence::Aof).start();
    let store = guarded(&server.url());
    assert_eq!(initialise(&store, IfUsed::Look).await, Initialised::Blank);
    assert_eq!(initialise(&store, IfUsed::Look).await, Initialised::Blank, "nothing was written");
    assert_eq!(initialise(&store, IfUsed::Refuse).await, Initialised::Written { max_ttl: MAX_TTL });
    assert_eq!(initialise(&store, IfUsed::Look).await, Initialised::Already { max_ttl: MAX_TTL });
    server.restart();
    let restarted = initialise(&guarded(&server.url()), IfUsed::Look).await;
    assert!(matches!(restarted, Initialised::Restarted { .. }), "{restarted:?}");
}

#[tokio::test]
async fn marker_applies_at_once_and_only_to_its_incarnation() {
    let server = RedisServer::builder().persistence(Persistence::Aof).clock().start();
    let store = guarded(&server.url());
    assert!(acquire(&store, "k", token()).await.is_err(), "no marker yet");
    assert_eq!(initialise(&store, IfUsed::Refuse).await, Initialised::Written { max_ttl: MAX_TTL });
    let holder = token();
    let _ = take(&store, "k", holder).await;
    assert_eq!(initialise(&store, IfUsed::Refuse).await, Initialised::Already { max_ttl: MAX_TTL });

    server.restart();
    // The append-only file kept the lease and the marker, which names the previous incarnation.
    let store = guarded(&server.url());
    assert_quarantined(
        &acquire(&store, "free", token()).await.expect_err("quarantined"),
        &server.addr(),
    );
    let renewed = renew(&store, "k", holder).await.expect("a reply");
    assert!(matches!(renewed, Renewed::Extended { .. }), "{renewed:?}");
    let refused = initialise(&store, IfUsed::Refuse).await;
    let Initialised::Restarted { counts_in } = refused else { panic!("{refused:?}") };
    assert!(counts_in > MAX_TTL - Duration::from_secs(20), "{counts_in:?}");
    assert!(acquire(&store, "free", token()).await.is_err(), "nothing was written");
    assert_eq!(initialise(&store, IfUsed::Accept).await, Initialised::Written { max_ttl: MAX_TTL });
    let _ = take(&store, "free", token()).await;

    server.restart();
    advance_clock(&server, MAX_TTL + Duration::from_secs(1)).await;
    let counts = Initialised::Restarted { counts_in: Duration::ZERO };
    assert_eq!(initialise(&store, IfUsed::Refuse).await, counts);
}

#[tokio::test]
async fn future_marker_also_quarantines_the_uptime_guard() {
    let server = RedisServer::start();
    let error = acquire(&strict(&server.url()), "k", token()).await.expect_err("no marker");
    assert_quarantined(&error, &server.addr());
    let store = guarded(&server.url());
    assert_quarantined(
        &acquire(&store, "k", token()).await.expect_err("quarantined"),
        &server.addr(),
    );
    assert_eq!(initialise(&store, IfUsed::Refuse).await, Initialised::Written { max_ttl: MAX_TTL });
    let _ = take(&store, "k", token()).await;
    let _ = take(&strict(&server.url()), "l", token()).await;
}

#[tokio::test]
async fn durable_server_grants_at_once_but_limits_the_ttl() {
    let server = RedisServer::start();
    let store = builder(&server.url()).strict_restart_guard(max_ttl()).durable().build();
    let store = store.expect("valid");
    let holder = token();
    let _ = take(&store, "k", holder).await;
    let long = AcquireRequest::new(name("l"), token(), ttl(60_001));
    let error = store.acquire(&long, soon(&store)).await.expect_err("too long");
    assert_eq!((error.kind(), error.outcome()), (StoreErrorKind::Unsupported, Outcome::NotDone));
    assert!(error.to_string().contains("60.001s is more than the 60s"), "{error}");
}

#[tokio::test]
async fn excessive_ttl_fails_only_its_own_renewal() {
    let server = RedisServer::start();
    let store = guarded(&server.url());
    let _ = initialise(&store, IfUsed::Refuse).await;
    let (first, second) = (token(), token());
    let _ = take(&store, "a", first).await;
    let _ = take(&store, "b", second).await;
    let long = RenewRequest::new(name("a"), first, ttl(60_001));
    let batch = [long.clone(), RenewRequest::new(name("b"), second, ttl(60_000)), long.clone()];
    let answers = store.renew(&batch, soon(&store)).await.expect("a reply").answer;
    assert!(
        matches!(answers[..], [Renewed::Unknown, Renewed::Extended { .. }, Renewed::Unknown]),
        "{answers:?}"
    );
    let error =
        store.renew(&[long], soon(&store)).await.expect_err("no renewal is within the limit");
    assert_eq!(error.kind(), StoreErrorKind::Unsupported);
}

#[tokio::test]
async fn denied_info_names_the_permission() {
    let rules = "on >p ~fencelock:* &fencelock:* +@all -info";
    let server = RedisServer::builder().acl_user("app", rules).start();
    for store in [guarded(&server.url_as("app", "p")), strict(&server.url_as("app", "p"))] {
        let holder = token();
        let error = acquire(&store, "k", holder).await.expect_err("the uptime is unknown");
        assert_eq!((error.kind(), error.outcome()), (StoreErrorKind::Denied, Outcome::NotDone));
        assert!(error.to_string().ends_with("grant +info"), "{error}");
        assert_eq!(
            release(&store, "k", holder).await.expect("releases are still allowed"),
            Released::Expired
        );
    }
}

#[tokio::test]
async fn grants_resume_once_info_is_allowed() {
    for form in [guarded, strict] {
        let server = RedisServer::builder().acl_user("app", "on >p ~* &* +@all -info").start();
        let _ = initialise(&form(&server.url()), IfUsed::Refuse).await;
        crate::support::take_after_allowing_info(&server, &form(&server.url_as("app", "p"))).await;
    }
}

#[tokio::test]
async fn documented_permissions_are_enough_for_both_forms() {
    let page = include_str!("../../../../docs/redis.md");
    let line =
        page.lines().find(|line| line.starts_with("user fencelock on >secret resetchannels"));
    let rules = line.expect("the page has the rule").split_once(" on ").expect("rules").1;
    let server = RedisServer::builder().acl_user("fencelock", &format!("on {rules}")).start();
    for store in [guarded, strict].map(|form| form(&server.url_as("fencelock", "secret"))) {
        server.cli(&["FLUSHALL"]);
        assert!(acquire(&store, "k", token()).await.is_err(), "the server is quarantined");
        assert_eq!(
            initialise(&store, IfUsed::Refuse).await,
            Initialised::Written { max_ttl: MAX_TTL }
        );
        let holder = token();
        let _ = take(&store, "k", holder).await;
        assert_eq!(release(&store, "k", holder).await.expect("a reply"), Released::Held);
    }
}

#[tokio::test]
async fn failed_info_is_retried() {
    let server = RedisServer::builder().config("lua-time-limit", "1").start();
    let _ = initialise(&guarded(&server.url()), IfUsed::Refuse).await;
    let mut busy = server.connect();
    let endless = std::thread::spawn(move || {
        let endless = redis::cmd("EVAL").arg("while true do end").arg(0).exec(&mut busy);
        assert!(endless.is_err(), "the script was killed");
    });
    eventually(Duration::from_secs(10), "the server is busy", || {
        server.try_cli(&["GET", "x"]).is_err_and(|error| error.code() == Some("BUSY"))
    });
    let stores = [guarded(&server.url()), strict(&server.url())];
    for store in &stores {
        let error = acquire(store, "k", token()).await.expect_err("the server is running a script");
        assert_eq!(error.kind(), StoreErrorKind::Unavailable, "{error}");
        assert_eq!(error.outcome(), Outcome::NotDone, "{error}");
    }
    server.cli(&["SCRIPT", "KILL"]);
    endless.join().expect("no panic");
    for (store, at) in stores.iter().zip(["k", "l"]) {
        let _ = take(store, at, token()).await;
    }
}

/// The guard's refusal of a resent request does not show whether the first copy was executed.
#[tokio::test(flavor = "multi_thread")]
async fn refused_retry_has_an_unknown_outcome() {
    for form in [guarded, strict] {
        let server = RedisServer::start();
        let proxy = Proxy::start(&server);
        let store = form(&proxy.url());
        let _ = initialise(&store, IfUsed::Refuse).await;
        let _ = take(&store, "warm", token()).await;
        proxy.hold_replies();
        let pending = tokio::spawn(async move { acquire(&store, "k", token()).await });
        proxy.wait_for_held_replies(1);
        server.cli(&["DEL", "fencelock:!boot"]);
        proxy.cut();
        proxy.heal();
        let error = pending.await.expect("no panic").expect_err("the copy is refused");
        assert_eq!(error.outcome(), Outcome::Unknown, "{error}");
        assert!(error.to_string().contains("restarted"), "{error}");
        let there = inspect(&store_at(&server.url(), Dialect::Native), "k").await;
        assert!(matches!(there, Inspection::Held(_)), "the first copy was executed: {there:?}");
    }
}

#[tokio::test]
async fn unanswered_info_fails_at_the_deadline() {
    let server = RedisServer::start();
    let _ = initialise(&guarded(&server.url()), IfUsed::Refuse).await;
    let proxy = Proxy::start(&server);
    let store = guarded(&proxy.url());
    proxy.drop_replies();
    for _ in 0..3 {
        let attempt = AcquireRequest::new(name("k"), token(), ttl(30_000));
        let error = store.acquire(&attempt, within(&store, 300)).await.expect_err("silence");
        assert_eq!(error.outcome(), Outcome::NotDone, "{error}");
    }
    proxy.heal();
    let start = std::time::Instant::now();
    while acquire(&store, "k", token()).await.is_err() {
        assert!(start.elapsed() < Duration::from_secs(20), "the client did not recover");
    }
}

#[tokio::test]
async fn subscribing_is_refused_during_quarantine() {
    let server = RedisServer::start();
    let store = guarded(&server.url());
    let sink = std::sync::Arc::new(crate::support::Subscriber::default());
    let error = store.listen(sink.clone(), soon(&store)).await.expect_err("quarantined");
    assert_quarantined(&error, &server.addr());
    let _ = initialise(&store, IfUsed::Refuse).await;
    let _ = store.listen(sink, soon(&store)).await.expect("the server is initialised");
}

#[tokio::test]
async fn strict_guard_quarantines_after_a_restart_flush_or_replacement() {
    let server = RedisServer::builder().clock().start();
    let mut store = strict(&server.url());
    let quarantine = Duration::from_secs(1) + MAX_TTL;
    for loss in ["first start", "flush", "restart"] {
        match loss {
            "flush" => drop(server.cli(&["FLUSHALL"])),
            "restart" => {
                server.restart();
                store = strict(&server.url());
            }
            _ => {}
        }
        assert_quarantined(&acquire(&store, "k", token()).await.expect_err(loss), &server.addr());
        server.clock().advance(quarantine - Duration::from_secs(2));
        let error = acquire(&store, "k", token()).await.expect_err(loss);
        assert!(error.to_string().contains("can grant locks in "), "{error}");
        server.clock().advance(Duration::from_secs(2));
        let _ = take(&store, "k", token()).await;
    }
    // A server has another server's marker if it loaded a dump, or if its address was repointed.
    server.cli(&["SET", "fencelock:!boot", "other|0000000000000001|00060000|i"]);
    assert_quarantined(&acquire(&store, "l", token()).await.expect_err("other"), &server.addr());
    // The server was in use before, so initialising it needs confirmation.
    assert!(matches!(initialise(&store, IfUsed::Refuse).await, Initialised::Restarted { .. }));
}

#[tokio::test]
async fn strict_guard_makes_no_hand_off_during_quarantine() {
    let server = RedisServer::builder().clock().start();
    let (open, store) = (store_at(&server.url(), Dialect::Native), strict(&server.url()));
    let (holder, waiter) = (token(), queued_request("k", None));
    for forced in [false, true] {
        server.cli(&["FLUSHALL"]);
        let _ = take(&open, "k", holder).await;
        let queued = open.acquire(&waiter, soon(&open)).await.expect("a reply").answer;
        assert!(matches!(queued, Acquired::Queued(_)), "{queued:?}");
        if forced {
            let force = ForceReleaseRequest::new(name("k"));
            let forced = store.force_release(&force, soon(&store)).await.expect("a reply");
            assert!(matches!(forced.answer, Forced::Removed(_)), "{forced:?}");
        } else {
            let released = release(&store, "k", holder).await;
            assert_eq!(released.expect("a reply"), Released::Held);
        }
        assert!(!matches!(inspect(&open, "k").await, Inspection::Held(_)), "forced: {forced}");
        assert!(store.acquire(&waiter, soon(&store)).await.is_err(), "the server is quarantined");
        // The waiter keeps its position, and is served first after the quarantine.
        let _ = initialise(&store, IfUsed::Accept).await;
        let busy = acquire(&store, "k", token()).await.expect("a reply").answer;
        assert!(matches!(busy, Acquired::Busy(_)), "the lock was handed to the waiter: {busy:?}");
        let _ = granted(store.acquire(&waiter, soon(&store)).await);
        assert_eq!(release(&store, "k", waiter.token).await.expect("a reply"), Released::Held);
    }
}

#[tokio::test]
async fn strict_guard_rejects_a_ttl_above_the_markers_maximum() {
    let server = RedisServer::start();
    let short = Ttl::from_millis(20_000).expect("a TTL");
    let store = strict(&server.url());
    let reply = store.initialise(short, IfUsed::Refuse, soon(&store)).await.expect("a reply");
    assert_eq!(reply.answer, Initialised::Written { max_ttl: short.as_duration() });
    let error = acquire(&store, "k", token()).await.expect_err("30 s");
    assert_eq!((error.kind(), error.outcome()), (StoreErrorKind::Unsupported, Outcome::NotDone));
    assert!(error.to_string().contains("the 20s that"), "{error}");
    assert_eq!(initialise(&store, IfUsed::Refuse).await, Initialised::Written { max_ttl: MAX_TTL });
    let _ = take(&store, "k", token()).await;
    // The maximum never shrinks, because longer leases may still be valid.
    let reply = store.initialise(short, IfUsed::Refuse, soon(&store)).await.expect("a reply");
    assert_eq!(reply.answer, Initialised::Already { max_ttl: MAX_TTL });
}

#[tokio::test]
async fn marker_is_not_listed_and_needs_the_native_dialect() {
    let server = RedisServer::start();
    let store = guarded(&server.url());
    let _ = initialise(&store, IfUsed::Refuse).await;
    let page = store.list(&fencelock_core::ListRequest::new(""), soon(&store)).await;
    assert!(page.expect("a reply").answer.locks.is_empty());
    let plain = builder(&server.url()).dialect(Dialect::Plain);
    let error = plain.clone().restart_guard(max_ttl()).build().expect_err("no marker");
    assert_eq!(error.kind(), StoreErrorKind::Config);
    let plain = plain.build().expect("valid");
    let error =
        plain.initialise(max_ttl(), IfUsed::Refuse, soon(&plain)).await.expect_err("no marker");
    assert_eq!(error.kind(), StoreErrorKind::Unsupported);
}

/// The marker covers leases of ten seconds, but the server may have lost leases of a minute.
#[tokio::test]
async fn marker_for_shorter_leases_is_ignored() {
    let server = RedisServer::start();
    let store = guarded(&server.url());
    let _ = store.initialise(ttl(10_000), IfUsed::Refuse, soon(&store)).await.expect("written");
    let error = acquire(&store, "k", token()).await.expect_err("quarantined");
    assert_eq!((error.kind(), error.outcome()), (StoreErrorKind::Unavailable, Outcome::NotDone));
    let _ = initialise(&store, IfUsed::Refuse).await;
    let _ = take(&store, "k", token()).await;
}

#[tokio::test]
async fn guard_adds_no_commands_after_admission() {
    let server = RedisServer::start();
    let stores = [store_at(&server.url(), Dialect::Native), guarded(&server.url())];
    let _ = initialise(&stores[1], IfUsed::Refuse).await;
    let mut seen = Vec::new();
    for store in stores {
        let holder = token();
        let _ = take(&store, "k", holder).await;
        let _ = release(&store, "k", holder).await;
        let monitor = server.monitor();
        let holder = token();
        let _ = take(&store, "k", holder).await;
        let _ = release(&store, "k", holder).await;
        let commands = monitor.take();
        seen.push(commands.iter().map(fencelock_testkit::Seen::name).collect::<Vec<_>>());
    }
    assert_eq!(seen[0], seen[1]);
}

/// A failover loses unreplicated leases, but the promoted replica has a long uptime. Only the
/// marker reveals the change, because it names another incarnation.
#[test]
fn uptime_guard_is_rejected_with_sentinel() {
    let sentinels = || builder("redis+sentinel://127.0.0.1:1/main");
    let error = sentinels()
        .restart_guard(max_ttl())
        .build()
        .expect_err("the uptime cannot reveal a failover");
    assert_eq!(error.kind(), StoreErrorKind::Config);
    assert!(error.to_string().contains("strict"), "{error}");
    let strict = sentinels().strict_restart_guard(max_ttl()).build();
    assert!(strict.is_ok(), "{strict:?}");
}
