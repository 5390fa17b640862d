//! Tests valid URLs, invalid URLs and password redaction.

use super::*;
use crate::config::tls::Identity;

fn read(text: &str) -> RedisUrl {
    text.parse().unwrap_or_else(|error| panic!("{text}: {error}"))
}

fn refused(text: &str) -> StoreError {
    match text.parse::<RedisUrl>() {
        Ok(url) => panic!("{text} was read as {url}"),
        Err(error) => error,
    }
}

#[test]
fn every_form_is_read() {
    let table = [
        ("redis://localhost", "localhost", 6379, 0, None, None),
        ("redis://localhost/", "localhost", 6379, 0, None, None),
        ("redis://10.0.0.1:7000/3", "10.0.0.1", 7000, 3, None, None),
        ("redis://h?db=4", "h", 6379, 4, None, None),
        ("redis://h/4?db=4", "h", 6379, 4, None, None),
        ("redis://[::1]:7000/0", "::1", 7000, 0, None, None),
        ("redis://:secret@h", "h", 6379, 0, None, Some("secret")),
        ("redis://app@h", "h", 6379, 0, Some("app"), None),
        ("redis://app:@h", "h", 6379, 0, Some("app"), Some("")),
        ("redis://app:p%40%2F%3A%25+@h/1", "h", 6379, 1, Some("app"), Some("p@/:%+")),
    ];
    for (text, host, port, database, user, password) in table {
        let url = read(text);
        assert_eq!(url.endpoint, Endpoint::Tcp(host.to_owned(), port), "{text}");
        assert_eq!(url.database, database, "{text}");
        assert_eq!(url.user.as_deref(), user, "{text}");
        let secret = url.password.as_ref().map(Password::reveal);
        assert_eq!(secret.filter(|_| password != Some("")), password.filter(|p| !p.is_empty()));
    }
    for text in [
        "unix:///run/a%20b.sock?db=2&user=app&pass=x%26+y",
        "redis+unix:///run/a%20b.sock?user=app&pass=x%26+y&db=2",
    ] {
        let url = read(text);
        assert_eq!(url.endpoint, Endpoint::Unix(PathBuf::from("/run/a b.sock")));
        assert_eq!((url.database, url.user.as_deref()), (2, Some("app")));
        assert_eq!(url.password.as_ref().map(Password::reveal), Some("x&+y"));
    }
}

#[test]
fn tls_and_its_files_are_read_from_the_url() {
    let url = read("rediss://app:x@h:7000/2?ca=/a%20b.pem&cert=/c&key=/k");
    assert_eq!((&url.endpoint, url.database), (&Endpoint::Tcp("h".to_owned(), 7000), 2));
    let identity = Identity { certificate: "/c".into(), key: "/k".into() };
    let tls = Tls { ca: Some("/a b.pem".into()), identity: Some(identity), ..Tls::default() };
    assert_eq!(url.tls, Some(tls));
    assert_eq!(url.to_string(), "rediss://app@h:7000/2");
    assert_eq!(read("rediss://h").tls, Some(Tls::default()));
    let any = read("rediss://h?danger_accept_invalid_certificates=true").tls;
    assert!(any.is_some_and(|tls| tls.accepts_any));
    assert_eq!(read("redis://h").tls, None);
}

#[test]
fn only_loopback_and_unix_sockets_are_local() {
    for local in [
        "redis://localhost",
        "redis://127.8.0.1",
        "redis://[::1]",
        "redis://[::ffff:127.0.0.1]",
        "redis://0.0.0.0",
        "unix:///s",
    ] {
        assert!(read(local).endpoint.is_local(), "{local}");
    }
    for remote in [
        "redis://10.0.0.1",
        "redis://[::ffff:10.0.0.1]",
        "redis://redis",
        "redis://localhost.example.com",
    ] {
        assert!(!read(remote).endpoint.is_local(), "{remote}");
    }
}

#[test]
fn error_names_the_problem() {
    let table = [
        ("redis", "invalid Redis URL"),
        ("http://h", "unsupported URL scheme"),
        ("redis://", "has no host"),
        ("redis:///0", "has no host"),
        ("redis://h/x", "not a number"),
        ("redis://h/-1", "not a number"),
        ("redis://h/99999999999", "not a number"),
        ("redis://h/1?db=2", "two different databases"),
        ("redis://h?db=1&db=2", "twice"),
        ("redis://h?dv=1", "'dv'; the nearest valid one is 'db'"),
        ("unix:///s?passs=1", "nearest valid one is 'pass'"),
        ("unix://host/s", "absolute path"),
        ("redis+unix://", "absolute path"),
        ("redis://h#1", "must not contain #"),
        ("redis://h?ca=/a", "ca requires TLS"),
        ("unix:///s?cert=/a", "cert requires TLS"),
        ("rediss://h?ca=a", "ca in the Redis URL must be an absolute path"),
        ("rediss://h?cert=/a", "both cert and key"),
        ("rediss://h?key=/a", "both cert and key"),
        ("rediss://h?caa=/a", "nearest valid one is 'ca'"),
        ("rediss://h?danger_accept_invalid_certificates=1", "must be true or omitted"),
    ];
    for (text, part) in table {
        let error = refused(text);
        assert!(error.to_string().contains(part), "{text}: {error}");
        assert_eq!(error.kind(), StoreErrorKind::Config, "{text}");
        assert_eq!(error.outcome(), Outcome::NotDone, "{text}");
    }
}

#[test]
fn password_is_never_displayed() {
    let secret = "hunter2";
    let url = read("redis://app:hunter2@h/1");
    let unix = read("unix:///s?pass=hunter2");
    assert!(!format!("{url}{url:?}{unix}{unix:?}{:?}", url.password).contains(secret));
    assert_eq!(url.to_string(), "redis://app@h:6379/1");
    // Each URL has a different mistake in or around the password.
    for text in [
        "redis://app:hunter2/x@h/1",
        "redis://app:1/hunter2@h",
        "redis://app:?hunter2@h",
        "redis://app:#hunter2@h",
        "redis://app:hunter2@",
        "redis://app:hunter2@h:port",
        "redis://app:hunter2%FF@h",
    ] {
        let error = refused(text);
        assert!(!format!("{error}{error:?}").contains(secret), "{text}: {error:?}");
    }
}

#[test]
fn display_round_trips_without_the_password() {
    for text in [
        "redis://app:x@h/1",
        "rediss://h:7/0",
        "redis://[::1]:7000/0",
        "unix:///s?db=3&user=a%26b&pass=x",
    ] {
        let url = read(text);
        let again = read(&url.to_string());
        assert_eq!(RedisUrl { password: None, ..url }, again, "{text}");
    }
}
