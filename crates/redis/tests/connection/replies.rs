//! Tests server errors, and replies that do not match their request.
//!
//! A stand-in plays the faulty proxy or server.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use fencelock_core::{AcquireRequest, Released};
use fencelock_redis::Dialect;
use fencelock_store::{Outcome, Store, StoreErrorKind};
use fencelock_testkit::{FakeServer, Reply};
use futures_util::future::join;

use crate::support::{
    DIALECTS, Subscriber, acquire, names, release, renew, soon, store_at, token, ttl,
};

const GRANT: &str = "1700000000000000g11700000000000000";

fn handshakes(server: &FakeServer) -> usize {
    server.take_requests().iter().filter(|args| args[0] == b"HELLO").count()
}

#[tokio::test]
async fn duplicated_grant_does_not_reach_the_next_request() {
    let is_first = AtomicBool::new(true);
    let server = FakeServer::start(move |args| match &args[0][..] {
        b"INFO" => Reply::Default,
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
    let server = FakeServer::start_with_scripted_handshake(|args| match &args[0][..] {
        b"HELLO" if args.len() == 1 => Reply::error("ERR wrong number of arguments"),
        b"PUBLISH" => Reply::Int(0),
        name @ (b"SUBSCRIBE" | b"UNSUBSCRIBE") => Reply::Push(vec![
            Reply::bulk(name.to_ascii_lowercase()),
            Reply::bulk(&args[1]),
            Reply::Int(0),
        ]),
        b"EVAL" => Reply::bulk("1700000000000000h"),
        _ => Reply::Default,
    });
    let store = store_at(&server.url(), Dialect::Native);
    drop(
        store.listen(Arc::new(Subscriber::default()), soon(&store)).await.expect("a subscription"),
    );
    assert_eq!(release(&store, "k", token()).await.expect("its own reply"), Released::Held);
    assert_eq!(handshakes(&server), 1);
}

#[tokio::test]
async fn unexpected_replies_are_protocol_errors() {
    let odd = [
        Reply::Int(1),
        Reply::Int(0),
        Reply::bulk("1"),
        Reply::bulk(""),
        Reply::Null,
        Reply::Bool(true),
        Reply::Bool(false),
        Reply::Double(1.0),
        Reply::ok(),
        Reply::Array(vec![]),
        Reply::Array(vec![Reply::Null]),
        Reply::Map(vec![(Reply::bulk("h"), Reply::Int(1))]),
        Reply::bulk("1700000000000000"),
        Reply::bulk("1700000000000000?"),
        Reply::bulk("1700000000000000g1999999999999999x"),
        Reply::bulk("1700000000000000g19999999999999999"),
        Reply::bulk("1700000000000000b9999"),
    ];
    for reply in odd {
        let shown = format!("{reply:?}");
        let given = reply.clone();
        let server = FakeServer::start(move |_| given.clone());
        let store = store_at(&server.url(), Dialect::Native);
        let results = [
            acquire(&store, "k", token()).await.map(|r| format!("{r:?}")),
            release(&store, "k", token()).await.map(|r| format!("{r:?}")),
            renew(&store, "k", token()).await.map(|r| format!("{r:?}")),
        ];
        for result in results {
            let error = result.expect_err(&shown);
            assert_eq!(error.kind(), StoreErrorKind::Protocol, "{shown}: {error:?}");
            assert_eq!(error.outcome(), Outcome::Unknown, "{shown}");
        }
        let plain = store_at(&server.url(), Dialect::Plain);
        let error = release(&plain, "k", token()).await.expect_err(&shown);
        assert_eq!(error.kind(), StoreErrorKind::Protocol, "{shown}: {error:?}");
    }
}

#[tokio::test]
async fn server_errors_map_to_their_kinds() {
    let table = [
        ("LOADING Redis is loading the dataset in memory", StoreErrorKind::Unavailable),
        ("MASTERDOWN Link with MASTER is down", StoreErrorKind::Unavailable),
        ("BUSY Redis is busy running a script", StoreErrorKind::Unavailable),
        ("READONLY You can't write against a read only replica.", StoreErrorKind::Unavailable),
        ("NOREPLICAS Not enough good replicas to write.", StoreErrorKind::Unavailable),
        ("MISCONF Redis is configured to save RDB snapshots", StoreErrorKind::Unavailable),
        ("CLUSTERDOWN The cluster is down", StoreErrorKind::Unavailable),
        ("TRYAGAIN Multiple keys request during rehashing of slot", StoreErrorKind::Unavailable),
        ("OOM command not allowed when used memory > 'maxmemory'.", StoreErrorKind::Full),
        ("NOAUTH Authentication required.", StoreErrorKind::Denied),
    ];
    for (text, kind) in table {
        for dialect in DIALECTS {
            let server = FakeServer::start(move |_| Reply::error(text));
            let store = store_at(&server.url(), dialect);
            let results = [
                acquire(&store, "k", token()).await.map(|_| ()),
                release(&store, "k", token()).await.map(|_| ()),
                renew(&store, "k", token()).await.map(|_| ()),
            ];
            for result in results {
                let error = result.expect_err(text);
                assert_eq!((error.kind(), error.outcome()), (kind, Outcome::NotDone), "{text}");
                assert!(error.to_string().contains(&server.addr()), "{error}");
            }
        }
    }
}

#[tokio::test]
async fn unsupported_version_is_rejected_by_name() {
    let server = FakeServer::start(|args| match args[0].as_slice() {
        b"INFO" => Reply::bulk("# Server\r\nredis_version:6.2.14\r\nrun_id:abc\r\n"),
        _ => Reply::error("ERR syntax error"),
    });
    let store = store_at(&server.url(), Dialect::Plain);
    for _ in 0..2 {
        let error = acquire(&store, "k", token()).await.expect_err("the server is too old");
        assert_eq!((error.kind(), error.outcome()), (StoreErrorKind::Config, Outcome::NotDone));
        assert!(error.to_string().contains("redis 6.2.14"), "{error}");
    }
}

#[tokio::test]
async fn script_sent_to_an_unsupported_version_has_an_unknown_outcome() {
    // This old server can run the script for several names.
    let server = FakeServer::start(|args| match args[0].as_slice() {
        b"INFO" => Reply::bulk("# Server\r\nredis_version:6.2.14\r\nrun_id:abc\r\n"),
        b"EVAL" => Reply::Array(vec![Reply::bulk("g")]),
        _ => Reply::simple("OK"),
    });
    let store = store_at(&server.url(), Dialect::Plain);
    let attempted = AcquireRequest::new(names(&["a", "b"]), token(), ttl(30_000));
    let error = store.acquire(&attempted, soon(&store)).await.expect_err("the server is too old");
    // The first request is sent before the server reports its version.
    let was_sent = server.take_requests().iter().any(|args| args[0] == b"EVAL");
    let outcome = if was_sent { Outcome::Unknown } else { Outcome::NotDone };
    assert_eq!((error.kind(), error.outcome()), (StoreErrorKind::Config, outcome));
    assert!(was_sent, "the script was not sent");
}
