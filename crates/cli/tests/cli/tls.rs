//! Tests TLS connections configured by the URL alone.

use fencelock_testkit::{Authority, RedisServer};

use crate::support::Fixture;

#[test]
fn commands_work_with_mutual_tls() {
    let authority = Authority::new();
    let server = RedisServer::builder().tls(&authority.issue(), Some(&authority)).start();
    let ours = authority.issue();
    let files = format!(
        "?ca={}&cert={}&key={}",
        authority.file().display(),
        ours.certificate.display(),
        ours.key.display()
    );
    let url = format!("{}{files}", server.tls_url());
    let fixture = Fixture::new();
    // A nested call inherits the certificate paths, which are not secret.
    let shows = "echo $FENCELOCK_STORE; exec fencelock show job";
    let words = ["run", "job", "--store", &url, "--", "sh", "-c", shows];
    let ended = fixture.run(words);
    assert_eq!(ended.code, 0, "{ended:?}");
    assert_eq!(ended.stdout.lines().next(), Some(&url[..]), "{ended:?}");
    let fixture = fixture.set("FENCELOCK_STORE", &url);
    let token = fixture.acquire(&["job", "--ttl", "60s"]);
    assert_eq!(fixture.run(["run", "job", "-n", "--", "true"]).code, 75);
    assert_eq!(fixture.run(["show", "job"]).code, 0);
    assert!(fixture.run(["ls"]).stdout.contains("job"));
    assert_eq!(fixture.run(["renew", "job", "--token", &token]).code, 0);
    assert_eq!(fixture.run(["release", "job", "--token", &token]).code, 0);
    // Without a client certificate, the error names the missing settings.
    let url = format!("{}?ca={}", server.tls_url(), authority.file().display());
    let ended = fixture.run(["run", "job", "-n", "--store", &url, "--", "true"]);
    ended.assert_refused(77, &["?cert=/path&key=/path"]);
}

#[test]
fn untrusted_certificate_is_a_configuration_error() {
    let authority = Authority::new();
    let server = RedisServer::builder().tls(&authority.issue(), None).start();
    let fixture = Fixture::new();
    let words = ["run", "job", "-n", "--store", &server.tls_url(), "--", "true"];
    fixture.run(words).assert_refused(64, &["does not trust", "?ca=/path"]);
    let url = format!("{}?danger_accept_invalid_certificates=true", server.tls_url());
    assert_eq!(fixture.run(["run", "job", "-n", "--store", &url, "--", "true"]).code, 0);
    // A URL from the environment exits with 78 instead of 64.
    let fixture = fixture.set("FENCELOCK_STORE", &server.tls_url());
    let ended = fixture.run(["run", "job", "-n", "--", "true"]);
    ended.assert_refused(78, &["does not trust"]);
}

#[test]
fn store_notices_appear_only_with_verbose() {
    let server = RedisServer::builder().acl_user("app", "on >p resetchannels ~* +@all").start();
    let fixture = Fixture::new().set("FENCELOCK_STORE", &server.url_as("app", "p"));
    let _held = fixture.acquire(&["job", "--ttl", "60s"]);
    for (verbose, lines) in [("-q", 0), ("-v", 1)] {
        let ended = fixture.run(["run", "job", verbose, "--wait", "1s", "--", "true"]);
        assert_eq!(ended.code, 75, "{ended:?}");
        let said = ended.stderr.lines().filter(|line| line.contains("+publish +subscribe"));
        assert_eq!(said.count(), lines, "{ended:?}");
    }
}
