//! Restarted servers, the maximum ttl, and clocks that disagree.

use std::time::Duration;

use fencelock::{
    Client, ErrorKind, Released,
    config::{QuorumBuilder, RestartGuard},
};
use fencelock_testkit::{Proxy, RedisServer};
use tokio::time::sleep;

use crate::support::{
    quorum_builder, quorum_builder_at, quorum_servers, tolerant_builder, unless_busy,
};

const HOUR: Duration = Duration::from_secs(3_600);

async fn is_granted(client: &Client) -> bool {
    unless_busy(client.mutex("n").try_lock().await).is_some()
}

#[tokio::test]
async fn client_whose_clock_is_ahead_can_lock() {
    let servers = [(); 3].map(|()| RedisServer::builder().clock().start());
    servers.iter().for_each(|server| server.clock().step_back(HOUR));
    let mut last = None;
    for _ in 0..2 {
        let client = quorum_builder(&servers).restart_guard(RestartGuard::Off).build().unwrap();
        let guard = client.mutex("n").lock().await.unwrap();
        assert!(guard.fencing_token() > last, "the token follows the servers' clocks");
        last = guard.fencing_token();
        assert_eq!(guard.release().await, Released::Held);
        servers.iter().for_each(|server| drop(server.cli(&["FLUSHALL"])));
    }
}

#[tokio::test]
async fn slow_first_request_does_not_put_the_token_ahead_of_the_servers() {
    let servers = [(); 3].map(|()| RedisServer::start());
    let proxies = servers.each_ref().map(Proxy::start);
    proxies.iter().for_each(Proxy::hold_requests);
    let builder = quorum_builder_at(proxies.iter().map(Proxy::url));
    let mutex = builder.restart_guard(RestartGuard::Off).build().unwrap().mutex("n");
    let (guard, ()) = tokio::join!(mutex.lock(), async {
        sleep(Duration::from_millis(500)).await;
        proxies.iter().for_each(Proxy::release_requests);
    });
    let token = guard.unwrap().fencing_token().unwrap().as_u64();
    let now = fencelock::store::rt::wall_now().as_micros();
    assert!(token <= now, "the token is {} us ahead", token - now);
}

#[tokio::test]
async fn one_server_whose_clock_is_ahead_is_outvoted() {
    let servers = quorum_servers(QuorumBuilder::MAX_TTL).await;
    servers[0].clock().advance(HOUR);
    let client = quorum_builder(&servers).build().unwrap();
    let mutex = client.mutex("m").lock().await.unwrap();
    let lock = client.reentrant("n", "a");
    let (outer, inner) = (lock.lock().await.unwrap(), lock.lock().await.unwrap());
    assert_eq!(outer.fencing_token(), inner.fencing_token());
    assert!(mutex.is_valid());
}

#[tokio::test]
async fn server_that_is_still_connecting_can_complete_the_majority_for_a_fencing_token() {
    let servers = quorum_servers(QuorumBuilder::MAX_TTL).await;
    // The first two servers grant the lock, but cannot agree on a token without the third.
    servers[0].clock().advance(HOUR);
    let slow = Proxy::start(&servers[2]);
    slow.delay_replies(Duration::from_millis(300));
    let client =
        quorum_builder_at([servers[0].url(), servers[1].url(), slow.url()]).build().unwrap();
    assert!(is_granted(&client).await);
}

#[tokio::test]
#[ignore = "slow"]
async fn uptime_is_credited_only_to_a_server_that_started_after_its_predecessors_last_reply_needs_extended()
 {
    const TTL: Duration = Duration::from_secs(2);
    let case = async |dialect: &str, is_older: bool| {
        let servers = quorum_servers(TTL).await;
        let client =
            quorum_builder(&servers).dialect(dialect).max_ttl(TTL).quorum(3).build().unwrap();
        client.inspect("n").await.unwrap();
        // Start times are known to a second.
        sleep(Duration::from_millis(1_100)).await;
        servers[0].restart();
        if is_older {
            servers[0].clock().advance(HOUR);
        }
        sleep(TTL + Duration::from_millis(2_100)).await;
        client.inspect("n").await.unwrap();
        let error = client.mutex("n").ttl(TTL).try_lock().await.err();
        let is_kept_out =
            error.as_ref().is_some_and(|error| error.to_string().contains("restarted"));
        assert_eq!(is_kept_out, is_older, "{dialect}: {error:?}");
    };
    tokio::join!(case("native", false), case("redisson", false), case("native", true));
}

#[tokio::test]
async fn client_with_a_smaller_maximum_keeps_a_restarted_server_out_for_the_recorded_one() {
    let servers = quorum_servers(HOUR).await;
    let long = quorum_builder(&servers).max_ttl(HOUR).quorum(3).build().unwrap();
    let _guard = long.mutex("n").ttl(HOUR).lock().await.unwrap();
    // The lease now rests on servers 0 and 1, and server 1 loses it.
    let third = tolerant_builder(servers[2].url()).build().unwrap();
    let _ = third.danger().force_release("n").await.unwrap();
    servers[1].restart();
    servers[1].clock().advance(HOUR / 2);
    let default = quorum_builder(&servers).build().unwrap();
    assert!(!is_granted(&default).await);
    drop(default.mutex("other").try_lock().await.expect("the lock is free"));

    servers[0].kill();
    servers[1].clock().advance(HOUR);
    servers[2].clock().advance(HOUR + HOUR / 2);
    let later = quorum_builder(&servers).build().unwrap();
    drop(later.mutex("new").try_lock().await.expect("the lock is free"));
}

#[test]
fn nodes_behind_sentinel_get_a_usable_guard_with_and_without_tls() {
    let urls = ["redis+sentinel://a.example/main", "rediss+sentinel://b.example/main"];
    assert!(Client::quorum_builder(urls).quorum(2).build().is_ok());
}

#[tokio::test]
async fn verified_maximum_must_match_the_recorded_one() {
    let servers = quorum_servers(HOUR).await;
    servers[0].restart();
    let client =
        |max_ttl| quorum_builder(&servers).max_ttl(max_ttl).verify_max_ttl().build().unwrap();
    for wrong in [HOUR / 2, HOUR * 2] {
        let error = client(wrong).mutex("n").lock().await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Config, "{error}");
        assert!(error.to_string().contains("3600s recorded"), "{error}");
    }
    assert!(is_granted(&client(HOUR)).await);
}
