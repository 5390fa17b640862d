//! Tests a `set_limit` that needs an acknowledgement, as the first call of its client.

use fencelock::{Client, ErrorKind, Semaphore};
use fencelock_testkit::{Proxy, RedisServer, Replicated};

use crate::support::{millis, secs};

/// Returns a semaphore whose client has sent nothing yet.
fn semaphore(url: &str) -> Semaphore {
    let url = format!("{url}?replicas=1&acknowledge_within=1500ms");
    let client = Client::builder(url).request_timeout(secs(4)).build().unwrap();
    client.semaphore("pool", 1)
}

/// The change fits in one request timeout, but its acknowledgement needs another connection.
#[tokio::test]
#[ignore = "slow"]
async fn distant_store_acknowledges_it_needs_extended() {
    let servers = Replicated::without_sentinels(1);
    let proxy = Proxy::start(servers.primary());
    proxy.delay_replies(millis(800));
    let monitor = servers.primary().monitor();

    let change = semaphore(&proxy.url()).set_limit(2).await.unwrap();

    assert_eq!(change.before, None);
    assert!(monitor.take().iter().any(|seen| seen.name() == "WAIT"));
}

#[tokio::test]
#[ignore = "slow"]
async fn silent_store_fails_it_after_one_request_needs_extended() {
    let server = RedisServer::start();
    let proxy = Proxy::start(&server);
    proxy.target_commands(&["EVAL", "EVALSHA"]);
    proxy.hold_requests();

    let pool = semaphore(&proxy.url());
    let result = tokio::time::timeout(secs(7), pool.set_limit(2)).await;

    let error = result.expect("the call ends before a second timeout").unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unknown, "{error}");
    assert!(error.to_string().ends_with("it is safe to retry"), "{error}");
}

#[tokio::test]
async fn wrong_password_is_tried_once() {
    let server = RedisServer::builder().password("right").start();
    let proxy = Proxy::start(&server);
    let pool = semaphore(&format!("redis://:wrong@{}", proxy.addr()));

    let error = pool.set_limit(2).await.unwrap_err();

    assert_eq!(error.kind(), ErrorKind::Denied, "{error}");
    assert_eq!(proxy.connections(), 1);
}
