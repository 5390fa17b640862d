//! Tests Symfony Lock's sorted set format. Raw commands stand in for the PHP client.

use std::time::Duration;

use fencelock_core::{
    Acquired, DowngradeRequest, Downgraded, Inspection, Novelty, Released, RenewRequest, Renewed,
};
use fencelock_redis::{Dialect, RedisStore};
use fencelock_store::Store as _;
use fencelock_testkit::RedisServer;

use crate::support::{
    acquire, acquire_shared, granted, inspect, name, query, release, soon, store_at, take, token,
    ttl,
};

const OTHER: &str = "Y2FuJ3QgYmUgb3VycywgaXQgaGFzIG1vcmUgYnl0ZXM=";

fn store(server: &RedisServer) -> RedisStore {
    store_at(&server.url(), Dialect::Symfony)
}

#[tokio::test]
async fn writer_is_two_members_that_expire_with_the_key() {
    let server = RedisServer::start();
    let store = store(&server);
    let holder = token();
    let _ = take(&store, "n", holder).await;
    let members: Vec<(String, f64)> = query(&server, &["ZRANGE", "n", "0", "-1", "WITHSCORES"]);
    let scores: Vec<f64> = members.iter().map(|(_, score)| *score).collect();
    assert!(members.iter().any(|(member, _)| member == "__write__"));
    assert_eq!((members.len(), scores[0]), (2, scores[1]));
    let ends: i64 = query(&server, &["PEXPIRETIME", "n"]);
    assert_eq!(ends as f64, scores[0]);
    assert_eq!(release(&store, "n", holder).await.expect("a reply"), Released::Held);
    assert_eq!(query::<i64>(&server, &["EXISTS", "n"]), 0);
}

#[tokio::test]
async fn peer_writer_excludes_us_and_is_left_unchanged() {
    let server = RedisServer::builder().clock().start();
    let store = store(&server);
    let (seconds, micros): (i64, i64) = query(&server, &["TIME"]);
    let ends = (seconds * 1_000 + micros / 1_000 + 20_000).to_string();
    for member in [OTHER, "__write__"] {
        server.cli(&["ZADD", "n", &ends, member]);
    }
    server.cli(&["PEXPIREAT", "n", &ends]);
    for answer in [
        acquire(&store, "n", token()).await.expect("a reply").answer,
        acquire_shared(&store, "n", token()).await,
    ] {
        let Acquired::Busy(busy) = answer else { panic!("{answer:?}") };
        assert!(busy.holder.remaining.is_some_and(|left| left <= Duration::from_secs(20)));
    }
    assert_eq!(release(&store, "n", token()).await.expect("a reply"), Released::Taken);
    assert_eq!(query::<i64>(&server, &["ZCARD", "n"]), 2);
    server.cli(&["ZREM", "n", "__write__"]);
    assert!(
        matches!(acquire_shared(&store, "n", token()).await, Acquired::Granted(_)),
        "the peer is now a reader"
    );
    server.clock().advance(Duration::from_secs(21));
    // The peer's lease has expired, and ours has not.
    let Inspection::Held(holder) = inspect(&store, "n").await else { panic!("not held") };
    assert_eq!(holder.sharing.map(|sharing| sharing.holders), Some(1));
}

#[tokio::test]
async fn downgraded_writer_expires_independently_of_other_readers() {
    let server = RedisServer::builder().clock().start();
    let store = store(&server);
    let (holder, other) = (token(), token());
    let _ = take(&store, "n", holder).await;
    let down = DowngradeRequest::new(name("n"), holder);
    for _ in 0..2 {
        let answer = store.downgrade(&down, soon(&store)).await.expect("a reply").answer;
        assert!(matches!(answer, Downgraded::Shared { .. }), "{answer:?}");
    }
    for novelty in [Novelty::Fresh, Novelty::Repeated] {
        let answer = acquire_shared(&store, "n", other).await;
        assert!(
            matches!(&answer, Acquired::Granted(grant) if grant.novelty == novelty),
            "{answer:?}"
        );
    }
    server.clock().advance(Duration::from_secs(10));
    let batch = [RenewRequest::new(name("n"), other, ttl(60_000))];
    let renewed = store.renew(&batch, soon(&store)).await.expect("a reply").answer;
    assert!(matches!(renewed[..], [Renewed::Extended { .. }]), "{renewed:?}");
    server.clock().advance(Duration::from_secs(25));
    assert_eq!(release(&store, "n", holder).await.expect("a reply"), Released::Expired);
    let busy = acquire(&store, "n", token()).await.expect("a reply").answer;
    assert!(matches!(busy, Acquired::Busy(_)), "{busy:?}");
    assert_eq!(release(&store, "n", other).await.expect("a reply"), Released::Held);
    let _ = granted(acquire(&store, "n", token()).await);
}
