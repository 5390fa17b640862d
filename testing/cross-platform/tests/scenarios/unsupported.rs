//! The URLs that Windows lacks fail at `connect`, and the error names what to use instead.

use fencelock_testkit::{Postgres, RedisServer};

use crate::programs::Driver;

#[track_caller]
fn assert_refused(store: &str, alternative: &str) {
    let outcome = Driver::start(store, "try").fact("outcome");

    assert!(outcome.starts_with("connect failed with Config"), "{outcome}");
    assert!(outcome.contains("Windows"), "{outcome}");
    assert!(outcome.contains(alternative), "{outcome}");
}

#[test]
#[ignore = "needs Wine"]
fn sqlite_is_refused() {
    let folder = tempfile::tempdir().unwrap();

    assert_refused(&format!("sqlite:Z:{}/locks.db", folder.path().display()), "memory:");
}

#[test]
#[ignore = "needs Wine"]
fn socket_of_redis_is_refused() {
    let server = RedisServer::start();

    assert_refused(&server.unix_url(), "redis://");
}

#[test]
#[ignore = "needs Wine"]
fn socket_of_postgres_is_refused() {
    let server = Postgres::start();
    let (folder, port) = (server.socket_directory().display(), server.port());

    assert_refused(&format!("postgres:///postgres?host={folder}&port={port}"), "localhost");
}
