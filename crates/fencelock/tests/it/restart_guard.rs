//! Tests the restart guard through the client, on one Redis server and on a quorum.

use std::time::{Duration, Instant};

use fencelock::{
    Client, Error, ErrorKind, Released,
    admin::{IfUsed, Initialised, Inspection},
    config::{ClientBuilder, RestartGuard},
};
use fencelock_testkit::RedisServer;

use crate::support::{TIMEOUT, quorum_builder, secs, within};

const MINUTE: Duration = Duration::from_secs(60);

/// Prepares a client whose first connection does not time out on a loaded machine.
fn builder(server: &RedisServer) -> ClientBuilder {
    Client::builder(server.url()).request_timeout(TIMEOUT).connect_timeout(TIMEOUT)
}

async fn initialise(server: &RedisServer) -> Initialised {
    builder(server).initialise(MINUTE, IfUsed::Refuse).await.expect("the server replies")
}

fn assert_names_init(error: &Error, kind: ErrorKind) {
    assert_eq!(error.kind(), kind, "{error}");
    let text = error.to_string();
    // A quorum's servers must be initialised together, because only the others know what one has
    // lost.
    let advice = match kind {
        ErrorKind::NoQuorum => "`fencelock init` with all of them",
        _ => "`fencelock init --store ",
    };
    assert!(text.contains("restarted") && text.contains(advice), "{text}");
    assert_eq!(text.contains("--store"), kind != ErrorKind::NoQuorum, "{text}");
}

#[tokio::test]
async fn single_server_is_guarded_only_on_request() {
    let server = RedisServer::start();
    let open = builder(&server).build().unwrap();
    let guard =
        within(open.mutex("open").lock()).await.expect("an unguarded client is not refused");
    for guard in [RestartGuard::Uptime(MINUTE), RestartGuard::Strict(MINUTE)] {
        let locks = builder(&server).restart_guard(guard).connect_timeout(secs(2)).build().unwrap();
        assert_names_init(&locks.mutex("k").try_lock().await.unwrap_err(), ErrorKind::Unavailable);
        // The server is reachable, so its refusal does not end the wait early.
        let (start, wait) = (Instant::now(), Duration::from_secs(3));
        let error = within(locks.mutex("k").wait(wait).lock()).await.unwrap_err();
        assert_names_init(&error, ErrorKind::Unavailable);
        assert!(start.elapsed() >= wait, "{:?}", start.elapsed());
    }
    assert_eq!(within(guard.release()).await, Released::Held);
    assert_eq!(initialise(&server).await, Initialised::Written { max_ttl: MINUTE });
    for guard in [RestartGuard::Uptime(MINUTE), RestartGuard::Strict(MINUTE)] {
        let locks = builder(&server).restart_guard(guard).build().unwrap();
        let guard =
            within(locks.mutex("k").lock()).await.expect("the initialised server grants the lock");
        assert_eq!(within(guard.release()).await, Released::Held);
    }
}

#[tokio::test]
async fn initialised_server_hands_off_as_usual() {
    let server = RedisServer::start();
    let _ = initialise(&server).await;
    for guard in [RestartGuard::Uptime(MINUTE), RestartGuard::Strict(MINUTE)] {
        let client = || builder(&server).restart_guard(guard).build().unwrap();
        let (first, second) = (client(), client());
        let held = within(first.mutex("k").lock()).await.expect("the lock is free");
        let waiting = tokio::spawn(async move {
            let guard = within(second.mutex("k").lock()).await.expect("the lock is handed off");
            (guard.fencing_token(), within(guard.release()).await)
        });
        let waits = |seen: &Inspection| matches!(seen, Inspection::Held(held) if held.waiting > 0);
        while !waits(&first.inspect("k").await.unwrap()) {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
        let before = held.fencing_token();
        assert_eq!(within(held.release()).await, Released::Held);
        let (after, released) = waiting.await.expect("the task does not panic");
        assert!(after > before, "{before:?} {after:?}");
        assert_eq!(released, Released::Held);
    }
}

#[tokio::test]
async fn renewal_above_the_guards_limit_fails_and_keeps_the_lease() {
    let server = RedisServer::start();
    let _ = initialise(&server).await;
    let guarded = RestartGuard::Uptime(Duration::from_secs(10));
    let locks = builder(&server).restart_guard(guarded).build().unwrap();
    let error = locks.mutex("k").ttl(Duration::from_secs(11)).try_lock().await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unsupported, "{error}");
    let short = locks.mutex("k").ttl(Duration::from_secs(10));
    let guard = short.try_lock().await.expect("the lock is free");
    assert!(within(guard.renew(Duration::from_secs(11))).await.is_err());
    assert!(guard.is_valid());
    within(guard.renew(Duration::from_secs(10)))
        .await
        .expect("a renewal within the limit succeeds");
    assert_eq!(within(guard.release()).await, Released::Held);
}

#[tokio::test]
async fn quorum_is_guarded_by_default() {
    let servers: Vec<RedisServer> = (0..3).map(|_| RedisServer::start()).collect();
    let locks = quorum_builder(&servers).build().unwrap();
    let error = locks.mutex("k").try_lock().await.unwrap_err();
    assert_names_init(&error, ErrorKind::NoQuorum);

    // A wait outlasts the connect timeout, even on a client's first request.
    let connect = || quorum_builder(&servers).connect_timeout(secs(6)).build().unwrap();
    let (fresh, bounded) = (connect(), connect());
    let waiting = tokio::spawn(async move { fresh.mutex("waits").lock().await });
    let (start, wait) = (Instant::now(), secs(7));
    let error = within(bounded.mutex("k").wait(wait).lock()).await.unwrap_err();
    assert_names_init(&error, ErrorKind::NoQuorum);
    assert!(error.to_string().contains("can grant locks in "), "{error}");
    assert!(start.elapsed() >= wait, "{:?}", start.elapsed());
    assert!(!waiting.is_finished(), "an unlimited wait continues");

    let durable = quorum_builder(&servers).quarantine(Duration::ZERO).build().unwrap();
    let guard = within(durable.mutex("k").lock()).await.expect("there is no quarantine");
    assert_eq!(within(guard.release()).await, Released::Held);
    let plain = quorum_builder(&servers).dialect("plain").build().unwrap();
    let guard = within(plain.mutex("k").lock()).await.expect("the plain dialect has no guard");
    assert_eq!(within(guard.release()).await, Released::Held);

    for server in &servers[..2] {
        let _ = initialise(server).await;
    }
    let guard = within(locks.mutex("k").lock()).await.expect("a majority is initialised");
    assert_eq!(within(guard.release()).await, Released::Held);
    let guard = within(waiting).await.unwrap().expect("a majority is initialised");
    assert_eq!(within(guard.release()).await, Released::Held);
}

/// Of three nodes, one is new and never had the lock, and one loses it in a restart. Together they
/// must not grant it to a second client.
#[tokio::test]
async fn restarted_node_cannot_grant_a_held_lock_again() {
    let servers: Vec<RedisServer> = (0..3).map(|_| RedisServer::start()).collect();
    for server in &servers {
        let _ = initialise(server).await;
    }
    servers[2].kill();
    let first = quorum_builder(&servers).build().unwrap();
    let held = within(first.mutex("k").ttl(MINUTE).lock())
        .await
        .expect("two of three nodes grant the lock");
    servers[2].restart();
    let _ = initialise(&servers[2]).await;
    servers[1].kill();
    servers[1].restart();
    for guard in [RestartGuard::Uptime(MINUTE), RestartGuard::Strict(MINUTE)] {
        let second = quorum_builder(&servers).restart_guard(guard).build().unwrap();
        let error = second.mutex("k").try_lock().await.unwrap_err();
        let is_refused = error.is_busy() || error.to_string().contains("restart");
        assert!(is_refused, "{guard:?}: {error:?}");
    }
    assert!(held.is_valid());
    // Without the guard there are two holders, which shows that the guard refused above.
    let open = quorum_builder(&servers).restart_guard(RestartGuard::Off).build().unwrap();
    let attempt = open.mutex("k").try_lock().await;
    assert!(attempt.is_ok(), "{attempt:?}");
    assert!(held.is_valid());
}

#[tokio::test]
async fn unsupported_stores_and_invalid_limits_are_rejected() {
    for url in ["memory:", "sqlite:/tmp/x.db"] {
        let error = Client::builder(url).initialise(MINUTE, IfUsed::Refuse).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Unsupported, "{error}");
        let guarded = Client::builder(url).restart_guard(RestartGuard::Strict(MINUTE)).build();
        assert_eq!(guarded.unwrap_err().kind(), ErrorKind::Config);
    }
    let url = "redis://127.0.0.1:1";
    let guard = RestartGuard::Uptime(MINUTE);
    let plain = Client::builder(url).dialect("plain").restart_guard(guard).build();
    assert_eq!(plain.unwrap_err().kind(), ErrorKind::Config);
    let endless = Client::builder(url).restart_guard(RestartGuard::Uptime(Duration::MAX)).build();
    assert_eq!(endless.unwrap_err().kind(), ErrorKind::Config);
    let short = Client::builder(url).initialise(Duration::ZERO, IfUsed::Refuse).await;
    assert_eq!(short.unwrap_err().kind(), ErrorKind::Config);
}
