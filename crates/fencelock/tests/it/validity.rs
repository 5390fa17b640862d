//! A guard's validity never exceeds what was requested, or what the store can guarantee.

use std::time::Duration;

use fencelock::{Client, ErrorKind, Released, config::Renew};
use fencelock_testkit::RedisServer;

const TTL: Duration = Duration::from_secs(60);
const HOUR: Duration = Duration::from_secs(3_600);

fn client(url: String, dialect: &str) -> Client {
    Client::builder(url).dialect(dialect).build().unwrap()
}

#[tokio::test]
async fn backward_clock_step_does_not_extend_validity() {
    let server = RedisServer::builder().clock().start();
    for dialect in ["native", "plain", "redislock-fenced", "redisson", "redisson-rw", "symfony"] {
        let client = client(server.url(), dialect);
        let guard = client.mutex(dialect).ttl(TTL).lock().await.unwrap();
        server.clock().step_back(HOUR);
        guard.renew(TTL).await.unwrap();
        assert!(guard.is_valid() && guard.validity_left() <= TTL, "{dialect}: {guard:?}");

        let ticket = guard.detach().await.unwrap();
        let guard = client.lease(ticket.names().clone(), ticket.token()).adopt(TTL).await.unwrap();
        assert!(guard.is_valid() && guard.validity_left() <= TTL, "{dialect}: {guard:?}");

        guard.renew(TTL * 10).await.unwrap();
        guard.renew(TTL).await.unwrap();
        assert!((TTL..=TTL * 10).contains(&guard.validity_left()), "{dialect}: {guard:?}");
        assert_eq!(guard.release().await, Released::Held, "{dialect}");
    }
}

#[tokio::test]
async fn forced_release_frees_a_lock_that_a_clock_step_left_stuck() {
    let server = RedisServer::builder().clock().start();
    let client = client(server.url(), "native");
    let mutex = client.mutex("k").ttl(TTL);
    let guard = mutex.lock().await.unwrap();
    let before = guard.fencing_token();
    let _ticket = guard.detach().await.unwrap();
    server.clock().step_back(HOUR);
    server.clock().advance(TTL * 2);
    assert!(mutex.try_lock().await.unwrap_err().is_busy());
    assert!(client.danger().force_release("k").await.unwrap().is_some());
    assert!(mutex.lock().await.unwrap().fencing_token() > before);
}

/// Raw commands stand in for the Java client.
#[tokio::test]
async fn hold_shared_with_java_counts_on_the_ttl_found_on_entry() {
    let server = RedisServer::start();
    server.cli(&["HSET", "k", "job-7", "1"]);
    server.cli(&["EXPIRE", "k", &TTL.as_secs().to_string()]);
    let client = client(server.url(), "redisson");
    for renewal in [Renew::Auto, Renew::Manual] {
        let guard = client.reentrant("k", "job-7").ttl(HOUR).renewal(renewal).lock().await.unwrap();
        guard.renew(HOUR).await.unwrap();
        assert!(guard.is_valid() && guard.validity_left() <= TTL, "{guard:?}");
        assert_eq!(guard.release().await, Released::Held);
    }
}

#[tokio::test]
async fn denied_detach_says_that_the_lock_may_stay_held() {
    let server = RedisServer::builder().acl_user("app", "on >p ~* &* +@all").start();
    let client = client(server.url_as("app", "p"), "plain");
    let guard = client.mutex("k").ttl(HOUR).lock().await.unwrap();
    server.cli(&["ACL", "SETUSER", "app", "-@scripting"]);
    let error = guard.detach().await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Denied);
    assert!(error.to_string().contains("until its TTL expires"), "{error}");
}
