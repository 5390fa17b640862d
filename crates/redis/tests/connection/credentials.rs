//! Tests rotating credentials, and pinned and in-memory certificates.

use std::{fs, sync::{Arc, Mutex}, time::Duration};

use fencelock_redis::{Credentials, CredentialsProvider, RedisStore};
use fencelock_store::{Outcome, Store, StoreErrorKind};
use fencelock_testkit::{Authority, Certificate, Proxy, RedisCluster, RedisServer, Replicated, eventually};
use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair, date_time_ymd};

use crate::support::{acquire, builder, error_chain, renew, soon, take, token, within};

/// Returns a store and a function that sets its user, whose password is the same word. The
/// provider fails while the user is empty.
fn rotating(url: &str, lifetime: Option<Duration>) -> (RedisStore, impl Fn(&str) + use<>) {
    let user = Arc::new(Mutex::new(String::new()));
    let current = Arc::clone(&user);
    let provider = CredentialsProvider::new(move || {
        let user = current.lock().expect("no panic").clone();
        let credentials = Credentials::new(&user).user(&user);
        let credentials = lifetime.into_iter().fold(credentials, Credentials::expires_in);
        async move { if user.is_empty() { Err("the vault is sealed") } else { Ok(credentials) } }
    });
    let store = builder(url).credentials(provider).build().expect("valid settings");
    (store, move |next: &str| *user.lock().expect("no panic") = next.to_owned())
}

fn add_user(server: &RedisServer, user: &str) {
    server.cli(&["ACL", "SETUSER", user, "on", &format!(">{user}"), "~*", "&*", "+@all"]);
}

#[tokio::test]
async fn lease_survives_ten_rotations_and_a_failing_provider() {
    for lifetime in [None, Some(Duration::from_secs(3_600))] {
        let (server, holder) = (RedisServer::builder().password("admin").start(), token());
        let (store, rotate) = rotating(&format!("redis://{}", server.addr()), lifetime);
        let error = renew(&store, "k", holder).await.expect_err("no credentials");
        assert!(error_chain(&error).contains("the vault is sealed"), "{error:?}");
        add_user(&server, "0");
        rotate("0");
        let _ = take(&store, "k", holder).await;
        for round in 1..=10 {
            add_user(&server, &round.to_string());
            rotate(&round.to_string());
            // This also closes the user's connections.
            server.cli(&["ACL", "DELUSER", &(round - 1).to_string()]);
            assert!(renew(&store, "k", holder).await.expect("a reply").remaining().is_some());
        }
        rotate("");
        server.cli(&["CLIENT", "KILL", "USER", "10"]);
        assert!(renew(&store, "k", holder).await.expect("a reply").remaining().is_some());
    }
}

#[tokio::test]
async fn lagging_provider_is_transient_in_every_topology() {
    let service = Replicated::start_with(0, 1, true, |server| server);
    let cluster = RedisCluster::start();
    for (url, servers) in [
        (service.primary().url(), service.servers()),
        (service.url(), service.servers()),
        (cluster.url(), cluster.servers()),
    ] {
        let (store, rotate) = rotating(&url, None);
        servers.iter().for_each(|server| add_user(server, "old"));
        rotate("old");
        store.connect(soon(&store)).await.map(drop).expect("the password is right");
        for server in servers {
            add_user(server, "new");
            server.cli(&["ACL", "DELUSER", "old"]);
        }
        // Sentinel and Cluster retry until the deadline. The first call may use a closed connection.
        let _ = store.connect(within(&store, 100)).await.expect_err("the password is outdated");
        let error =
            store.connect(within(&store, 2_000)).await.expect_err("the password is still outdated");
        assert!(error.is_passing() && error.is_login_rejected(), "{url}: {error}");
        assert_eq!(error.outcome(), Outcome::NotDone, "{url}: {error}");
        assert!(error.to_string().contains("the current password"), "{url}: {error}");
        rotate("new");
        let _ = take(&store, &url, token()).await;
    }
}

#[tokio::test]
async fn provider_that_only_worked_elsewhere_is_denied() {
    let [right, wrong] = ["a", "b"].map(|word| RedisServer::builder().password(word).start());
    let provider = CredentialsProvider::new(|| async { Ok::<_, String>(Credentials::new("a")) });
    let store = |server: &RedisServer| {
        let store = builder(&format!("redis://{}", server.addr())).credentials(provider.clone());
        store.build().expect("valid settings")
    };
    let _ = take(&store(&right), "k", token()).await;
    let error = acquire(&store(&wrong), "k", token()).await.expect_err("another password");
    assert_eq!(error.kind(), StoreErrorKind::Denied, "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn open_connection_is_reauthenticated() {
    let server = RedisServer::start();
    let proxy = Proxy::before(&server);
    let (store, rotate) = rotating(&proxy.url(), Some(Duration::from_millis(400)));
    add_user(&server, "first");
    rotate("first");
    let _ = take(&store, "k", token()).await;
    for user in ["second", "third"] {
        add_user(&server, user);
        rotate(user);
        eventually(Duration::from_secs(30), "the connection changes its user", || {
            format!("{:?}", server.cli(&["CLIENT", "LIST"])).contains(&format!("user={user}"))
        });
    }
    assert_eq!(proxy.connections(), 1);
}

#[tokio::test]
async fn pinned_certificate_must_match_and_be_valid() {
    let self_signed = |host: &str, year| {
        let mut params = CertificateParams::new([host.to_owned()]).expect("a host name");
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.not_after = date_time_ymd(year, 1, 1);
        let key = KeyPair::generate().expect("a key");
        (params.self_signed(&key).expect("a certificate").pem(), key.serialize_pem())
    };
    let other = self_signed("localhost", 3000).0;
    for (host, year, pin, expected) in [
        ("localhost", 3000, None, "connected"),
        ("localhost", 3000, Some(other), "not in the CA file"),
        ("localhost", 2020, None, "has expired"),
        ("elsewhere", 3000, None, "not valid for localhost"),
    ] {
        let (pem, key) = self_signed(host, year);
        let folder = tempfile::tempdir().expect("a folder");
        let files =
            Certificate { certificate: folder.path().join("c"), key: folder.path().join("k") };
        fs::write(&files.certificate, &pem).and(fs::write(&files.key, key)).expect("two files");
        let server = RedisServer::builder().tls(&files, None).start();
        let store = builder(&server.tls_url()).certificate_authority_pem(pin.unwrap_or(pem));
        let store = store.build().expect("valid settings");
        let result = store.connect(soon(&store)).await;
        let result = result.map_or_else(|error| error.to_string(), |_| "connected".to_owned());
        assert!(result.contains(expected), "{result}");
    }
}

#[tokio::test]
async fn client_certificate_is_read_from_memory() {
    let authority = Authority::new();
    let files = authority.issue();
    let server = RedisServer::builder().tls(&files, Some(&authority)).start();
    let read = |path| fs::read(path).expect("a file");
    let store = builder(&server.tls_url())
        .certificate_authority_pem(read(authority.file()))
        .client_certificate_pem(read(files.certificate), read(files.key));
    let _ = take(&store.build().expect("valid settings"), "k", token()).await;
}
