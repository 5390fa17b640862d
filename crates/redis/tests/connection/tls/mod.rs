//! Tests which TLS certificates are accepted, and that each rejection names its cause and remedy.

mod topologies;

use std::{fs, path::Path};

use fencelock_core::Released;
use fencelock_redis::{Dialect, RedisStore, RedisStoreBuilder};
use fencelock_store::{Outcome, Store, StoreError, StoreErrorKind};
use fencelock_testkit::{Authority, Certificate, RedisServer};
use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair, date_time_ymd};

use crate::support::{
    DIALECTS, Subscriber, builder, error_chain, queued_request, release, renew, soon, store_at,
    take, token, within,
};

/// A password that must not appear in any error.
const SECRET: &str = "hunter2";

/// Returns a builder that uses TLS, trusts `authority` and logs in with a password.
fn trusting(server: &RedisServer, authority: &Authority) -> RedisStoreBuilder {
    let url = server.tls_url().replace("rediss://", &format!("rediss://app:{SECRET}@"));
    let url = url.parse().unwrap_or_else(|error| panic!("{url}: {error}"));
    RedisStore::builder(url).certificate_authority(authority.file())
}

fn server_with(certificate: &Certificate, clients_of: Option<&Authority>) -> RedisServer {
    let user = format!("on >{SECRET} ~* &* +@all");
    RedisServer::builder().acl_user("app", &user).tls(certificate, clients_of).start()
}

/// Returns the connection error, after checking its outcome and that it omits the password.
async fn refusal(store: RedisStoreBuilder) -> (StoreErrorKind, String) {
    let store = store.build().expect("the settings are valid");
    let error = store.connect(soon(&store)).await.map(|_| ()).expect_err("connecting must fail");
    assert_eq!(error.outcome(), Outcome::NotDone, "{error}");
    assert!(!error_chain(&error).contains(SECRET), "{error:?}");
    (error.kind(), error_chain(&error))
}

fn build_error(store: RedisStoreBuilder) -> StoreError {
    let error = store.build().map(|store| store.to_string()).expect_err("building must fail");
    assert_eq!(error.kind(), StoreErrorKind::Config, "{error}");
    error
}

#[tokio::test]
async fn acquire_renew_and_release_work() {
    let authority = Authority::new();
    let server = server_with(&authority.issue(), None);
    for dialect in DIALECTS {
        let store = trusting(&server, &authority).dialect(dialect).build().expect("valid");
        let holder = token();
        let _ = take(&store, "k", holder).await;
        assert!(renew(&store, "k", holder).await.expect("a reply").remaining().is_some());
        assert_eq!(release(&store, "k", holder).await.expect("a reply"), Released::Held);
        assert!(store.to_string().starts_with("rediss://app@localhost:"), "{store}");
        // The client is connected to the TLS port.
        let clients = server.cli(&["CLIENT", "LIST", "TYPE", "normal"]);
        let clients = format!("{clients:?}");
        let port = server.tls_url();
        let port = port.trim_start_matches("rediss://localhost:").trim_end_matches("/0");
        assert!(clients.contains(&format!("laddr=127.0.0.1:{port}")), "{clients}");
    }
}

#[tokio::test]
async fn notifications_are_delivered() {
    let authority = Authority::new();
    let server = server_with(&authority.issue(), None);
    let store = trusting(&server, &authority).build().expect("valid");
    let (subscriber, subscription) = Subscriber::listen(&store).await;
    let holder = token();
    let _ = take(&store, "k", holder).await;
    let waiter = queued_request("k", Some(subscription.listener));
    let _ = store.acquire(&waiter, soon(&store)).await.expect("a reply");
    assert_eq!(release(&store, "k", holder).await.expect("a reply"), Released::Held);
    assert!(
        subscriber.received().iter().any(|wakeup| wakeup.token() == waiter.token),
        "{:?}",
        subscriber.received()
    );
}

#[tokio::test]
async fn mutual_tls_needs_a_trusted_client_certificate() {
    let (authority, other) = (Authority::new(), Authority::new());
    let server = server_with(&authority.issue(), Some(&authority));
    let (ours, theirs) = (authority.issue(), other.issue());
    let with_certificate = |certificate: &Certificate| {
        trusting(&server, &authority).client_certificate(&certificate.certificate, &certificate.key)
    };
    let store = with_certificate(&ours).build().expect("valid");
    let _ = take(&store, "k", token()).await;
    // The URL can give the same settings.
    let url = format!(
        "{}?ca={}&cert={}&key={}",
        server.tls_url(),
        authority.file().display(),
        ours.certificate.display(),
        ours.key.display()
    );
    let store = store_at(&url, Dialect::Native);
    let _ = take(&store, "l", token()).await;

    let (kind, message) = refusal(trusting(&server, &authority)).await;
    assert_eq!(kind, StoreErrorKind::Denied, "{message}");
    assert!(message.contains("set with ?cert=/path&key=/path"), "{message}");
    let (kind, message) = refusal(with_certificate(&theirs)).await;
    assert_eq!(kind, StoreErrorKind::Denied, "{message}");
    assert!(message.contains("rejected the client certificate given in ?cert=/path"), "{message}");
}

#[tokio::test]
async fn pem_files_may_start_with_a_byte_order_mark() {
    let authority = Authority::new();
    let server = server_with(&authority.issue(), Some(&authority));
    let client = authority.issue();
    for file in [&*authority.file(), &client.certificate, &client.key] {
        let pem = fs::read_to_string(file).expect("the file exists");
        fs::write(file, format!("\u{feff}{pem}")).expect("the file is writable");
    }

    let store = trusting(&server, &authority).client_certificate(&client.certificate, &client.key);
    let store = store.build().expect("the files are valid");

    let _ = take(&store, "k", token()).await;
}

#[test]
fn byte_order_mark_alone_is_no_certificate() {
    let file = tempfile::NamedTempFile::new().expect("a file");
    fs::write(&file, "\u{feff}").expect("the file is writable");
    let url = "rediss://localhost".parse().expect("a URL");

    let error = build_error(RedisStore::builder(url).certificate_authority(file.path()));

    assert!(error.to_string().contains("found no certificate"), "{error}");
}

#[tokio::test]
async fn invalid_certificate_is_rejected_with_its_cause() {
    let (authority, other) = (Authority::new(), Authority::new());
    let good = server_with(&authority.issue(), None);
    let expired = server_with(&authority.issue_expired(), None);
    let elsewhere = server_with(&authority.issue_for_another_host(), None);
    let url = good.tls_url().parse().expect("a URL");
    let table = [
        (trusting(&good, &other), "not in the CA file; set ?ca=/path"),
        (RedisStore::builder(url), "this system does not trust; set ?ca=/path"),
        (trusting(&expired, &authority), "has expired; renew it"),
        (trusting(&elsewhere, &authority), "not valid for localhost"),
    ];
    for (store, part) in table {
        let (kind, message) = refusal(store).await;
        assert_eq!(kind, StoreErrorKind::Config, "{message}");
        assert!(message.contains(part), "{message}");
    }
    // Disabling verification accepts all of them.
    for server in [good, expired, elsewhere] {
        let store = trusting(&server, &other).danger_accept_invalid_certificates();
        let store = store.build().expect("valid");
        let _ = take(&store, "k", token()).await;
        let url = format!("{}?danger_accept_invalid_certificates=true", server.tls_url());
        let _ = take(&store_at(&url, Dialect::Native), "l", token()).await;
    }
}

#[tokio::test]
async fn tls_on_one_side_only_is_explained() {
    let authority = Authority::new();
    let server = server_with(&authority.issue(), None);
    let in_the_clear = server.tls_url().replace("rediss:", "redis:");
    let (kind, message) = refusal(RedisStore::builder(in_the_clear.parse().expect("a URL"))).await;
    assert_eq!(kind, StoreErrorKind::Unavailable, "{message}");
    assert!(message.contains("use rediss://"), "{message}");
    // The server reads the TLS handshake as the start of a command, and waits for the rest.
    let over_tls = server.url().replace("redis:", "rediss:");
    let store = store_at(&over_tls, Dialect::Native);
    let error =
        store.connect(within(&store, 500)).await.map(|_| ()).expect_err("the handshake times out");
    assert_eq!(error.kind(), StoreErrorKind::Unavailable, "{error}");
    assert_eq!(error.outcome(), Outcome::NotDone, "{error}");
    assert!(error.to_string().contains("check that this port uses TLS"), "{error}");
    let (kind, message) = refusal(RedisStore::builder(over_tls.parse().expect("a URL"))).await;
    assert_eq!(kind, StoreErrorKind::Unavailable, "{message}");
    assert!(message.contains("check that this port uses TLS"), "{message}");
    // A server that is down is reported as unreachable, without advice about TLS.
    let url = server.tls_url();
    server.kill();
    let (_, message) = refusal(RedisStore::builder(url.parse().expect("a URL"))).await;
    assert!(message.contains("can't be reached"), "{message}");
}

#[tokio::test]
async fn changed_ca_file_is_reloaded_for_the_next_connection() {
    let (authority, other) = (Authority::new(), Authority::new());
    let server = server_with(&authority.issue(), None);
    let folder = tempfile::tempdir().expect("a folder");
    let file = folder.path().join("ca.pem");
    fs::copy(other.file(), &file).expect("a copy");
    let store = trusting(&server, &authority).certificate_authority(&file).build().expect("valid");
    let error =
        store.connect(soon(&store)).await.map(|_| ()).expect_err("the certificate is not trusted");
    assert_eq!(error.kind(), StoreErrorKind::Config, "{error}");
    fs::copy(authority.file(), &file).expect("a copy");
    let _ = take(&store, "k", token()).await;
    // Removing the file does not affect the open connection, but the next one reports it.
    fs::remove_file(&file).expect("the file exists");
    let _ = take(&store, "l", token()).await;
    server.cli(&["CLIENT", "KILL", "TYPE", "normal"]);
    let error = store.connect(soon(&store)).await.map(|_| ()).expect_err("the CA file is missing");
    assert!(error.to_string().contains(&format!("cannot read {}", file.display())), "{error}");
}

#[test]
fn unusable_file_is_rejected_when_building() {
    let authority = Authority::new();
    let server = server_with(&authority.issue(), None);
    let (ours, expired) = (authority.issue(), authority.issue_expired());
    let nothing = Path::new("/nowhere/at-all.pem");
    let with_certificate = |certificate: &Path, key: &Path| {
        trusting(&server, &authority).client_certificate(certificate, key)
    };
    let table = [
        (trusting(&server, &authority).certificate_authority(nothing), "cannot read"),
        (trusting(&server, &authority).certificate_authority(&ours.key), "no certificate"),
        (with_certificate(nothing, &ours.key), "cannot read"),
        (with_certificate(&ours.certificate, &ours.certificate), "no private key"),
        (with_certificate(&ours.certificate, &expired.key), "does not match"),
    ];
    for (store, part) in table {
        let error = build_error(store);
        assert!(error.to_string().contains(part), "{error}");
        assert!(!error_chain(&error).contains(SECRET), "{error:?}");
    }
    let plain = RedisStore::builder(server.url().parse().expect("a URL"));
    let error = build_error(plain.certificate_authority(authority.file()));
    assert!(error.to_string().contains("rediss://"), "{error}");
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
