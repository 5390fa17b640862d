//! Tests mutual TLS with Sentinel and Cluster. Every connection must use the URL's certificate
//! authorities and client certificate.

use std::time::Duration;

use crate::support::{PATIENT, error_chain, release, renew, soon, store_at, take, token};
use fencelock_core::Released;
use fencelock_redis::Dialect;
use fencelock_store::{Store, StoreErrorKind};
use fencelock_testkit::{Authority, Certificate, RedisServer, eventually};

/// Generous, because an overloaded machine needs seconds.
const AGREED_WITHIN: Duration = Duration::from_secs(60);

/// Returns the URL query that names the certificate files.
fn tls_query(authority: &Authority, certificate: &Certificate) -> String {
    let (ca, cert, key) = (authority.file(), &certificate.certificate, &certificate.key);
    format!("ca={}&cert={}&key={}", ca.display(), cert.display(), key.display())
}

/// Runs a lock's lifecycle over TLS, and checks that another authority's certificate is rejected.
///
/// The URL `at` must have a query, which allows for a slow handshake.
async fn assert_mutual_tls(at: &str, authority: &Authority, server: &RedisServer) {
    let (ours, other) = (authority.issue(), Authority::new());
    for dialect in [Dialect::Native, Dialect::Plain] {
        let store = store_at(&format!("{at}&{}", tls_query(authority, &ours)), dialect);
        let holder = token();
        let _ = take(&store, "k", holder).await;
        assert!(renew(&store, "k", holder).await.expect("a reply").remaining().is_some());
        assert_eq!(release(&store, "k", holder).await.expect("a reply"), Released::Held);
        assert!(store.to_string().starts_with("rediss+"), "{store}");
        let clients = String::from_utf8_lossy(&client_list(server)).into_owned();
        let ours: Vec<_> = clients.lines().filter(|line| line.contains("user=app")).collect();
        let port = format!("laddr=127.0.0.1:{} ", server.tls_port());
        assert!(!ours.is_empty() && ours.iter().all(|line| line.contains(&port)), "{ours:?}");
    }
    let untrusted =
        store_at(&format!("{at}&{}", tls_query(authority, &other.issue())), Dialect::Native);
    let error = untrusted
        .connect(soon(&untrusted))
        .await
        .map(|_| ())
        .expect_err("an untrusted certificate");
    let kinds = [StoreErrorKind::Denied, StoreErrorKind::Unavailable];
    assert!(kinds.contains(&error.kind()), "{}", error_chain(&error));
}

#[tokio::test]
async fn sentinel_and_primary_use_mutual_tls() {
    let authority = Authority::new();
    let certificate = authority.issue();
    let tls = || {
        RedisServer::builder()
            .tls(&certificate, Some(&authority))
            .acl_user("app", "on >secret ~* &* +@all")
            .config("tls-replication", "yes")
    };
    let primary = tls().start();
    let watch = format!("monitor mymaster 127.0.0.1 {} 1", primary.tls_port());
    let sentinel = tls().sentinel().config("sentinel", &watch).start();
    eventually(AGREED_WITHIN, "the sentinel knows the primary", || {
        let message = format!("{:?}", sentinel.cli(&["SENTINEL", "MASTER", "mymaster"]));
        message.contains("run") && message.contains("role-reported") && !message.contains("s_down")
    });
    let port = sentinel.tls_port();
    let at = format!("rediss+sentinel://app:secret@localhost:{port}/mymaster?sentinel_timeout=20s");
    assert_mutual_tls(&at, &authority, &primary).await;
}

#[tokio::test]
async fn cluster_uses_mutual_tls() {
    let authority = Authority::new();
    let certificate = authority.issue();
    let server = RedisServer::builder()
        .tls(&certificate, Some(&authority))
        .acl_user("app", "on >secret ~* &* +@all")
        .config("cluster-enabled", "yes")
        .config("tls-cluster", "yes")
        .start();
    let _ = server.cli(&["CLUSTER", "ADDSLOTSRANGE", "0", "16383"]);
    eventually(AGREED_WITHIN, "all slots are served", || {
        format!("{:?}", server.cli(&["CLUSTER", "INFO"])).contains("cluster_state:ok")
    });
    let at = format!("rediss+cluster://app:secret@localhost:{}/?{PATIENT}", server.tls_port());
    assert_mutual_tls(&at, &authority, &server).await;
}

fn client_list(server: &RedisServer) -> Vec<u8> {
    match server.cli(&["CLIENT", "LIST", "TYPE", "normal"]) {
        redis::Value::BulkString(bytes) => bytes,
        redis::Value::VerbatimString { text, .. } => text.into_bytes(),
        other => panic!("not a client list: {other:?}"),
    }
}
