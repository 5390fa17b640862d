//! Tests redislock's format with a fence key.
//!
//! Raw commands stand in for the library. They follow its source after 0.10.0, because no available
//! release has this feature.

use crate::support::{acquire, granted, inspect, name, query, release, soon, take, token, ttl};
use fencelock_core::{
    AcquireRequest, Acquired, ExchangeRequest, Exchanged, Fence, Grant, Inspection, ListRequest,
    Novelty, Released, Token,
};
use fencelock_redis::{Dialect, RedisStore};
use fencelock_store::{Store as _, StoreErrorKind};
use fencelock_testkit::{RedisCluster, RedisServer};

fn store_of(url: &str) -> RedisStore {
    let builder = RedisStore::builder(url.parse().expect("a URL"));
    builder.dialect(Dialect::RedislockFenced).build().expect("it is valid")
}

/// Applies the effects of redislock's `Obtain` with a fence key.
fn peer_obtain(server: &RedisServer, value: &str) -> u64 {
    assert_eq!(query::<i64>(server, &["MSETNX", "n", value]), 1);
    server.cli(&["PEXPIRE", "n", "30000"]);
    query(server, &["INCR", "n:fence"])
}

fn fencing_token_of(grant: &Grant) -> u64 {
    match grant.fence {
        Fence::Token(token) => token.as_u64(),
        _ => panic!("{grant:?}"),
    }
}

#[tokio::test]
async fn both_sides_share_one_counter() {
    let server = RedisServer::start();
    let store = store_of(&server.url());
    let first = token();
    assert_eq!(fencing_token_of(&take(&store, "n", first).await), 1);
    assert_eq!(query::<String>(&server, &["GET", "n"]), first.reveal_base64url());
    assert_eq!(query::<i64>(&server, &["PTTL", "n:fence"]), -1);
    // Repeating the acquire returns the same fencing token.
    let again = granted(acquire(&store, "n", first).await);
    assert_eq!((again.novelty, fencing_token_of(&again)), (Novelty::Repeated, 1));
    assert_eq!(query::<String>(&server, &["GET", "n:fence"]), "1");
    assert_eq!(release(&store, "n", first).await.expect("a reply"), Released::Held);

    let theirs = "theirs-is-of-22-letters";
    assert_eq!(peer_obtain(&server, theirs), 2);
    let Acquired::Busy(busy) = acquire(&store, "n", token()).await.expect("a reply").answer else {
        panic!("not busy")
    };
    assert_eq!(busy.holder.fencing_token.map(|token| token.as_u64()), Some(2));
    let Inspection::Held(holder) = inspect(&store, "n").await else { panic!("not held") };
    assert_eq!(holder.fencing_token.map(|token| token.as_u64()), Some(2));
    server.cli(&["DEL", "n"]);
    let Inspection::Free { fencing_token } = inspect(&store, "n").await else { panic!("free") };
    assert_eq!(fencing_token.map(|token| token.as_u64()), Some(2));
    assert_eq!(fencing_token_of(&take(&store, "n", token()).await), 3);
    server.cli(&["DEL", "n"]);
    assert_eq!(peer_obtain(&server, theirs), 4);
}

#[tokio::test]
async fn exchange_issues_the_next_fencing_token() {
    let server = RedisServer::start();
    let store = store_of(&server.url());
    let (from, to) = (Token::from_base64url("AAAAAAAAAAAAAAAAAAAAAA").expect("a token"), token());
    assert_eq!(peer_obtain(&server, &format!("{}host=a", from.reveal_base64url())), 1);
    let request = ExchangeRequest::new(name("n"), from, to, ttl(30_000));
    for novelty in [Novelty::Fresh, Novelty::Repeated] {
        let answer = store.exchange_token(&request, soon(&store)).await.expect("a reply").answer;
        let Exchanged::Granted(grant) = answer else { panic!("{answer:?}") };
        assert_eq!((grant.novelty, fencing_token_of(&grant)), (novelty, 2));
    }
}

#[tokio::test]
async fn counters_are_not_listed() {
    let server = RedisServer::start();
    let store = store_of(&server.url());
    for lock in ["a", "b"] {
        let _ = take(&store, lock, token()).await;
    }
    server.cli(&["SET", "gone:fence", "7"]);
    let page = store.list(&ListRequest::new(""), soon(&store)).await.expect("a reply").answer;
    let mut names: Vec<_> = page.locks.iter().map(|(name, _)| name.to_string()).collect();
    names.sort();
    assert_eq!(names, ["a", "b"]);
}

#[tokio::test]
async fn invalid_counter_prevents_a_grant() {
    let server = RedisServer::start();
    let store = store_of(&server.url());
    server.cli(&["SET", "n:fence", "many"]);
    let error = acquire(&store, "n", token()).await.expect_err("the counter is not a number");
    assert_eq!(error.kind(), StoreErrorKind::Protocol, "{error}");
    server.cli(&["DEL", "n:fence"]);
    server.cli(&["RPUSH", "n:fence", "1"]);
    let error = acquire(&store, "n", token()).await.expect_err("the counter is a list");
    assert_eq!(error.kind(), StoreErrorKind::Protocol, "{error}");
    assert_eq!(query::<i64>(&server, &["EXISTS", "n"]), 0);
}

#[tokio::test]
async fn url_selects_the_counter_key() {
    let server = RedisServer::start();
    let store = store_of(&format!("{}?fence_key={{*}}:number", server.url()));
    let _ = take(&store, "n", token()).await;
    assert_eq!(query::<String>(&server, &["GET", "{n}:number"]), "1");
    for (url, dialect, expected) in [
        ("redis://h?fence_key=number", Dialect::RedislockFenced, "one *"),
        ("redis://h?fence_key=*:fence", Dialect::Redislock, "redislock-fenced"),
        ("redis://h?fence_key=*:fence", Dialect::Native, "redislock-fenced"),
    ] {
        let builder = RedisStore::builder(url.parse().expect("a URL"));
        let error = builder.dialect(dialect).build().expect_err(url);
        assert!(
            error.kind() == StoreErrorKind::Config && error.to_string().contains(expected),
            "{error}"
        );
    }
}

#[tokio::test]
async fn sets_of_names_are_refused() {
    let server = RedisServer::start();
    let store = store_of(&server.url());
    let names = crate::support::names(&["a", "b"]);
    let request = AcquireRequest::new(names, token(), ttl(30_000));
    let error =
        store.acquire(&request, soon(&store)).await.expect_err("a set has no single counter");
    assert_eq!(error.kind(), StoreErrorKind::Unsupported, "{error}");
}

#[tokio::test]
async fn cluster_needs_the_counter_in_the_locks_slot() {
    let cluster = RedisCluster::start();
    let store = store_of(&cluster.url());
    assert_eq!(fencing_token_of(&take(&store, "{n}", token()).await), 1);
    let error = acquire(&store, "n", token()).await.expect_err("two slots");
    assert_eq!(error.kind(), StoreErrorKind::Unsupported, "{error}");
    let tagged = store_of(&format!("{}?fence_key={{*}}:fence", cluster.url()));
    for lock in ["a", "b", "c", "d"] {
        assert_eq!(fencing_token_of(&take(&tagged, lock, token()).await), 1);
    }
}
