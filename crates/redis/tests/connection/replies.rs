//! Tests replies that do not match their request. A stand-in plays the faulty proxy.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use fencelock_core::Released;
use fencelock_redis::Dialect;
use fencelock_store::{Outcome, Store, StoreErrorKind};
use fencelock_testkit::{FakeServer, Reply};
use futures_util::future::join;

use crate::support::{Subscriber, acquire, release, soon, store_at, token};

const GRANT: &str = "1700000000000000g11700000000000000";

fn handshakes(server: &FakeServer) -> usize {
    server.take_requests().iter().filter(|args| args[0] == b"HELLO").count()
}

#[tokio::test]
async fn duplicated_grant_does_not_reach_the_next_request() {
    let is_first = AtomicBool::new(true);
    let server = FakeServer::start(move |args| match &args[0][..] {
        b"INFO" => Reply::Usual,
        _ if is_first.swap(false, Ordering::SeqCst) => Reply::Sequence(vec![Reply::bulk(GRANT); 2]),
        _ => Reply::error("OOM no memory"),
    });
    let store = store_at(&server.url(), Dialect::Native);
    let (first, second) = join(acquire(&store, "a", token()), acquire(&store, "b", token())).await;
    let _ = crate::support::granted(first);
    second.expect_err("the server never granted the second lock");
}

#[tokio::test]
async fn reply_with_a_wrong_or_missing_tag_closes_the_connection() {
    for reply in ["*2\r\n$17\r\n!0000000000000000\r\n*1\r\n$1\r\ng\r\n", "*1\r\n$1\r\ng\r\n"] {
        let server = FakeServer::start(move |_| Reply::Raw(reply.into()));
        for dialect in [Dialect::Native, Dialect::Plain, Dialect::Redisson, Dialect::Symfony] {
            let store = store_at(&server.url(), dialect);
            let error = acquire(&store, "k", token()).await.expect_err("a foreign reply");
            assert_eq!(
                (error.kind(), error.outcome()),
                (StoreErrorKind::Protocol, Outcome::Unknown)
            );
            acquire(&store, "k", token()).await.expect_err("a foreign reply");
            assert!(handshakes(&server) > 1, "{dialect}");
        }
    }
}

#[tokio::test]
async fn unsubscribe_works_behind_a_proxy_that_rejects_a_bare_hello() {
    let server = FakeServer::start_unassisted(|args| match &args[0][..] {
        b"HELLO" if args.len() == 1 => Reply::error("ERR wrong number of arguments"),
        b"PUBLISH" => Reply::Int(0),
        name @ (b"SUBSCRIBE" | b"UNSUBSCRIBE") => Reply::Push(vec![
            Reply::bulk(name.to_ascii_lowercase()),
            Reply::bulk(&args[1]),
            Reply::Int(0),
        ]),
        b"EVAL" => Reply::bulk("1700000000000000h"),
        _ => Reply::Usual,
    });
    let store = store_at(&server.url(), Dialect::Native);
    drop(
        store.listen(Arc::new(Subscriber::default()), soon(&store)).await.expect("a subscription"),
    );
    assert_eq!(release(&store, "k", token()).await.expect("its own reply"), Released::Held);
    assert_eq!(handshakes(&server), 1);
}
