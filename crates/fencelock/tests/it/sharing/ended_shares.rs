//! Tests the reason given for a share that has ended, in dialects that forget their tokens. Only a
//! holder that excludes the share has taken the lock.

use std::time::Duration;

use fencelock::{
    Client, Error, LossReason, Released,
    config::{QuorumBuilder, Renew},
};
use fencelock_testkit::{Proxy, RedisServer};

use crate::support::{name, quorum_builder, quorum_servers, secs, until};

const SHORT: Duration = secs(25);
const LONG: Duration = QuorumBuilder::MAX_TTL;

/// Returns a client of one server and a client of a quorum. Each needs its own lock name.
fn clients(servers: &[RedisServer], dialect: &str) -> [(Client, String); 2] {
    let single = Client::builder(servers[0].url()).request_timeout(secs(20)).dialect(dialect);
    [
        (single.build().unwrap(), format!("{dialect}-single")),
        (quorum_builder(servers).dialect(dialect).build().unwrap(), format!("{dialect}-quorum")),
    ]
}

fn expire_short_leases(servers: &[RedisServer]) {
    servers.iter().for_each(|server| server.clock().advance(SHORT + secs(1)));
}

fn reason<T: std::fmt::Debug>(renewal: Result<T, Error>) -> Option<LossReason> {
    renewal.unwrap_err().loss_reason()
}

#[tokio::test]
async fn inner_hold_is_taken_only_by_another_owner() {
    let servers = quorum_servers(LONG).await;
    for dialect in ["redisson", "redisson-spin", "redisson-fenced"] {
        // A quorum cannot use Redisson's fencing tokens.
        let count = if dialect == "redisson-fenced" { 1 } else { 2 };
        for (locks, key) in clients(&servers, dialect).into_iter().take(count) {
            let lock = |owner| locks.reentrant(key.clone(), owner).renewal(Renew::Manual);
            let inner = async || lock("a").ttl(SHORT).lock().await.unwrap();
            let outer = lock("a").ttl(LONG).lock().await.unwrap();
            let (renewed, released) = (inner().await, inner().await);
            let (by_token, cleaned, displaced) = (inner().await, inner().await, inner().await);
            // The keeper does this once a guard's deadline has passed.
            for hold in [&cleaned, &displaced] {
                let lease = locks.lease(name(&key).into(), hold.token());
                assert_eq!(lease.release().await.unwrap(), Released::Held, "{key}");
            }
            assert_eq!(cleaned.release().await, Released::Expired, "{key}");

            expire_short_leases(&servers);
            let gone = Some(LossReason::Disappeared);
            assert_eq!(reason(renewed.renew(SHORT).await), gone, "{key}");
            let lease = locks.lease(name(&key).into(), by_token.token());
            assert_eq!(reason(lease.renew(SHORT).await), gone, "{key}");
            for hold in [renewed, released, by_token] {
                assert_eq!(hold.release().await, Released::Expired, "{key}");
            }
            assert_eq!(outer.release().await, Released::Held, "{key}");

            let rival = lock("b").ttl(LONG).lock().await.unwrap();
            assert_eq!(displaced.release().await, Released::Taken, "{key}");
            assert_eq!(rival.release().await, Released::Held, "{key}");
        }
    }
}

#[tokio::test]
async fn reader_is_taken_only_by_a_writer() {
    let server = [RedisServer::builder().clock().start()];
    for dialect in ["redisson-rw", "symfony"] {
        let builder = Client::builder(server[0].url()).request_timeout(secs(20));
        let locks = builder.dialect(dialect).build().unwrap();
        let short = locks.rwlock(dialect).ttl(SHORT).renewal(Renew::Manual);
        let long = short.clone().ttl(LONG);
        let writer = short.write().await.unwrap();
        expire_short_leases(&server);
        let downgraded = short.write().await.unwrap().downgrade().await.unwrap();
        let read = async || short.read().await.unwrap();
        let (renewed, released, displaced) = (read().await, read().await, read().await);
        let last = long.read().await.unwrap();
        expire_short_leases(&server);
        // A release removes the traces of expired readers in some dialects.
        assert_eq!(read().await.release().await, Released::Held, "{dialect}");
        let lease = locks.lease(name(dialect).into(), released.token());
        for _ in 0..2 {
            assert_eq!(lease.release().await.unwrap(), Released::Expired, "{dialect}");
        }
        let _ = locks.lease(name(dialect).into(), renewed.token()).release().await.unwrap();

        assert_eq!(reason(renewed.renew(SHORT).await), Some(LossReason::Disappeared), "{dialect}");
        for reader in [renewed, released, downgraded] {
            assert_eq!(reader.release().await, Released::Expired, "{dialect}");
        }
        assert_eq!(writer.release().await, Released::Taken, "{dialect}");
        assert_eq!(last.release().await, Released::Held, "{dialect}");

        let rival = long.write().await.unwrap();
        assert_eq!(displaced.release().await, Released::Taken, "{dialect}");
        assert_eq!(rival.release().await, Released::Held, "{dialect}");
    }
}

#[tokio::test]
async fn renewal_of_a_writer_reports_that_a_reader_took_the_lock() {
    let server = [RedisServer::builder().clock().start()];
    for dialect in ["redisson-rw", "symfony"] {
        let builder = Client::builder(server[0].url()).request_timeout(secs(20));
        let locks = builder.dialect(dialect).build().unwrap();
        let lock = locks.rwlock(dialect).ttl(SHORT).renewal(Renew::Manual);
        let renewed = lock.write().await.unwrap();
        expire_short_leases(&server);
        // A release during the minimum hold is a renewal too.
        let kept = lock.clone().min_hold(SHORT).write().await.unwrap();
        expire_short_leases(&server);
        let _reader = lock.read().await.unwrap();
        assert_eq!(reason(renewed.renew(SHORT).await), Some(LossReason::Taken), "{dialect}");
        assert_eq!(kept.release().await, Released::Taken, "{dialect}");
    }
}

/// Runs `call`, which renews a lease and then shortens it. Between those requests, the lease expires
/// and another reader acquires the name `n`.
async fn lose_before_shortening<T>(
    server: &RedisServer,
    proxy: &Proxy,
    dialect: &str,
    call: impl Future<Output = T>,
) -> T {
    let rival = Client::builder(server.url()).request_timeout(secs(20)).dialect(dialect);
    let rival = rival.build().unwrap().rwlock("n");
    let displace = async {
        until("the lease is renewed", || proxy.held_replies() > 0).await;
        server.clock().advance(LONG + secs(1));
        let reader = rival.read().await.unwrap();
        proxy.release_replies();
        reader
    };

    proxy.hold_replies();
    let (result, _reader) = tokio::join!(call, displace);
    result
}

/// Returns a client behind the proxy, once its scripts are in the server's cache.
async fn client_behind(proxy: &Proxy, dialect: &str) -> Client {
    let builder = Client::builder(proxy.url()).request_timeout(secs(20)).dialect(dialect);
    let client = builder.build().unwrap();

    let guard = client.mutex("n").lock().await.unwrap();
    guard.refresh(SHORT).await.unwrap();
    assert_eq!(guard.release().await, Released::Held);
    client
}

#[tokio::test]
async fn refresh_reports_that_a_reader_took_the_lock_of_a_writer() {
    for dialect in ["redisson-rw", "symfony"] {
        let server = RedisServer::builder().clock().start();
        let proxy = Proxy::start(&server);
        let client = client_behind(&proxy, dialect).await;
        let writer = client.mutex("n").ttl(LONG).lock().await.unwrap();

        let result = lose_before_shortening(&server, &proxy, dialect, writer.refresh(SHORT)).await;

        assert_eq!(reason(result), Some(LossReason::Taken), "{dialect}");
    }
}

#[tokio::test]
async fn release_during_min_hold_reports_that_a_reader_took_the_lock_of_a_writer() {
    for dialect in ["redisson-rw", "symfony"] {
        let server = RedisServer::builder().clock().start();
        let proxy = Proxy::start(&server);
        let client = client_behind(&proxy, dialect).await;
        let lock = client.rwlock("n").ttl(LONG).min_hold(SHORT);
        let writer = lock.write().await.unwrap();

        let released = lose_before_shortening(&server, &proxy, dialect, writer.release()).await;

        assert_eq!(released, Released::Taken, "{dialect}");
    }
}

#[tokio::test]
async fn release_during_min_hold_reports_that_a_reader_expired_beside_another() {
    for dialect in ["redisson-rw", "symfony"] {
        let server = RedisServer::builder().clock().start();
        let proxy = Proxy::start(&server);
        let client = client_behind(&proxy, dialect).await;
        let lock = client.rwlock("n").ttl(LONG).min_hold(SHORT);
        let reader = lock.read().await.unwrap();

        let released = lose_before_shortening(&server, &proxy, dialect, reader.release()).await;

        assert_eq!(released, Released::Expired, "{dialect}");
    }
}
