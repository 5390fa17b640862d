//! Tests what the store grants after the release of an unacknowledged grant got no reply.
//!
//! The servers have no replica, so every grant is withdrawn.

use std::{sync::Arc, time::Duration};

use fencelock_core::{AcquireRequest, Acquired, Inspection, Refusal, RenewRequest, Renewed};
use fencelock_redis::{Dialect, RedisStore};
use fencelock_store::{Outcome, Store, StoreError, StoreErrorKind, rt};
use fencelock_testkit::{Proxy, RedisServer};

use super::assert_rolled_back;
use crate::support::{every_mode, inspect, names, send_acquire, soon, store_at, token, ttl};

/// How a withdrawal ends after its first copy got stuck.
#[derive(Clone, Copy, Debug)]
enum Ending {
    Cancelled,
    Failed,
    /// The connection breaks, and a second copy is answered.
    Resent,
}

const ENDINGS: [Ending; 3] = [Ending::Cancelled, Ending::Failed, Ending::Resent];

fn url(proxy: &Proxy) -> String {
    format!("{}?replicas=1&acknowledge_within=10ms", proxy.url())
}

fn request(at: &[&str]) -> AcquireRequest {
    AcquireRequest::new(names(at), token(), ttl(60_000))
}

fn request_with_value(at: &[&str], value: &str) -> AcquireRequest {
    let mut request = request(at);
    request.chosen_token = Some(value.parse().expect("a token"));
    request
}

async fn until(condition: impl Fn() -> bool) {
    while !condition() {
        rt::sleep(Duration::from_millis(1)).await;
    }
}

/// Sends `request`, and keeps the first copy of its withdrawal from the server.
async fn lose_withdrawal(
    proxy: &Proxy,
    store: &RedisStore,
    request: &AcquireRequest,
    ending: Ending,
) {
    // After two grants the connection for `WAIT` is open, so its handshake is not counted below.
    for _ in 0..2 {
        let mut earlier = self::request(&["earlier"]);
        earlier.mode = request.mode.clone();
        failure(store, &earlier).await;
    }

    proxy.target_commands(&["WAIT"]);
    proxy.hold_requests();

    let fault = async {
        until(|| proxy.held_requests() > 0).await;
        // The withdrawal is the request after `WAIT`.
        proxy.silence_at_request(2);
        proxy.release_requests();
        until(|| proxy.has_silenced()).await;

        match ending {
            Ending::Cancelled => return,
            Ending::Failed => proxy.refuse(),
            Ending::Resent => {}
        }
        proxy.cut();
        std::future::pending::<()>().await;
    };
    let result = rt::first(store.acquire(request, soon(store)), fault).await;

    assert!(proxy.has_silenced(), "{result:?}");
    proxy.heal();
}

async fn failure(store: &RedisStore, request: &AcquireRequest) -> StoreError {
    store.acquire(request, soon(store)).await.expect_err("there is no replica")
}

#[tokio::test]
async fn withdrawn_token_is_refused_and_its_grant_is_released() {
    let server = RedisServer::start();
    for ending in ENDINGS {
        let count = every_mode(&server.url()).len();
        for index in 0..count {
            let proxy = Proxy::start(&server);
            let (store, mode) = every_mode(&url(&proxy)).swap_remove(index);
            let mut request = request(&["k"]);
            request.mode = mode;
            lose_withdrawal(&proxy, &store, &request, ending).await;

            let answer = send_acquire(&store, &request).await;

            assert_eq!(answer, Acquired::Refused(Refusal::TokenRetired), "{store}, {ending:?}");
            let state = inspect(&store, "k").await;
            assert!(matches!(state, Inspection::Free { .. }), "{store}, {ending:?}: {state:?}");
        }
    }
}

#[tokio::test]
async fn withdrawn_token_or_value_is_not_renewed() {
    let server = RedisServer::start();
    let cases = [(Dialect::Native, true), (Dialect::Redislock, false)];
    for (dialect, is_same_token) in cases {
        let proxy = Proxy::start(&server);
        let store = store_at(&url(&proxy), dialect);
        let request = request_with_value(&["k"], "worker");
        lose_withdrawal(&proxy, &store, &request, Ending::Failed).await;

        let token = if is_same_token { request.token } else { token() };
        let mut renewal = RenewRequest::new(request.names.clone(), token, request.ttl);
        renewal.value = Some(Arc::new(request.value()));
        let reply = store.renew(&[renewal], soon(&store)).await.expect("a reply");

        assert_eq!(reply.answer, [Renewed::Unknown], "{dialect}");
    }
}

#[tokio::test]
async fn withdrawn_value_is_not_written_again_to_any_of_its_names() {
    for ending in ENDINGS {
        let server = RedisServer::start();
        let proxy = Proxy::start(&server);
        let store = store_at(&url(&proxy), Dialect::Redislock);
        lose_withdrawal(&proxy, &store, &request_with_value(&["a", "b"], "worker"), ending).await;
        server.cli(&["FLUSHALL"]);

        for at in [&["a", "b"][..], &["b"], &["b", "c"]] {
            let error = failure(&store, &request_with_value(at, "worker")).await;

            assert_eq!(error.kind(), StoreErrorKind::NotAcknowledged);
            assert_eq!(error.outcome(), Outcome::NotDone);
            assert!(error.to_string().contains("may still arrive"), "{ending:?}, {at:?}: {error}");
        }
    }
}

#[tokio::test]
async fn requests_that_a_withdrawal_cannot_free_are_still_sent() {
    let server = RedisServer::start();
    let cases = [
        (Dialect::Redislock, request_with_value(&["k"], "other")),
        (Dialect::Redislock, request_with_value(&["other"], "worker")),
        (Dialect::Redislock, request(&["k"])),
        (Dialect::Native, request_with_value(&["k"], "worker")),
    ];
    for (dialect, request) in cases {
        let proxy = Proxy::start(&server);
        let store = store_at(&url(&proxy), dialect);
        let withdrawn = request_with_value(&["k"], "worker");
        lose_withdrawal(&proxy, &store, &withdrawn, Ending::Resent).await;

        let error = failure(&store, &request).await;

        assert!(error.to_string().ends_with("the lock was released"), "{request:?}: {error}");
    }
}

#[tokio::test]
async fn answered_withdrawal_is_forgotten() {
    let server = RedisServer::start();
    let proxy = Proxy::start(&server);
    let store = store_at(&url(&proxy), Dialect::Redislock);
    let request = request_with_value(&["k"], "worker");
    assert_rolled_back(&failure(&store, &request).await);

    let error = failure(&store, &request).await;

    assert!(error.to_string().ends_with("the lock was released"), "{error}");
}
