//! Only a full pool keeps a client without a wait limit waiting for a pooler.

use std::{
    io::{self, Read, Write},
    net::{Shutdown, TcpListener, TcpStream},
    thread,
    time::Duration,
};

use fencelock_store::{
    Store, StoreError,
    StoreErrorKind::{Config, Unavailable},
};
use fencelock_testkit::{Authority, PgBouncer, Postgres};

use crate::connecting::{assert_fails, builder, connect, session};

const EVERY_DATABASE: &str = "[databases]\n* = host=127.0.0.1 port=";

/// What a stand-in refuses.
#[derive(Clone, Copy, PartialEq)]
enum Step {
    FirstMessage,
    Statement,
}

fn send(stream: &mut TcpStream, tag: u8, body: &[u8]) {
    let length = u32::try_from(body.len() + 4).unwrap().to_be_bytes();
    stream.write_all(&[&[tag][..], &length, body].concat()).unwrap();
}

/// Starts a stand-in for the poolers that the testkit cannot install, and returns its URL.
fn refusing(step: Step, code: &str, words: &str) -> String {
    refusing_once(step, code, words, drop)
}

/// Works like [`refusing`], and passes the listener to `afterwards`.
fn refusing_once(
    step: Step,
    code: &str,
    words: &str,
    afterwards: impl FnOnce(TcpListener) + Send + 'static,
) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("postgres://app@{}/shop", listener.local_addr().unwrap());
    let refusal = format!("SFATAL\0VFATAL\0C{code}\0M{words}\0\0");

    thread::spawn(move || {
        let (mut stream, _) = listener.accept().unwrap();
        let mut request = [0; 8192];
        assert!(stream.read(&mut request).unwrap() > 0);

        if step == Step::Statement {
            send(&mut stream, b'R', &[0; 4]);
            send(&mut stream, b'Z', b"I");
            assert!(stream.read(&mut request).unwrap() > 0);
        }

        send(&mut stream, b'E', refusal.as_bytes());
        let _ = stream.read_to_end(&mut Vec::new());
        afterwards(listener);
    });
    url
}

/// Starts a stand-in that refuses the first login, and relays the second to `server`.
fn refusing_before(server: &Postgres, code: &str, words: &str) -> String {
    let port = server.port();
    refusing_once(Step::FirstMessage, code, words, move |listener| {
        let (client, _) = listener.accept().unwrap();
        let server = TcpStream::connect(("127.0.0.1", port)).unwrap();
        thread::scope(|scope| {
            for (mut from, mut to) in [(&client, &server), (&server, &client)] {
                scope.spawn(move || {
                    let _ = io::copy(&mut from, &mut to);
                    let _ = to.shutdown(Shutdown::Write);
                });
            }
        });
    })
}

async fn refusal(step: Step, code: &str, words: &str) -> StoreError {
    let url = format!("{}?sslmode=disable", refusing(step, code, words));
    assert_fails(builder(&url), Unavailable, words).await
}

#[track_caller]
fn assert_needs_explicit_wait(error: &StoreError) {
    assert!(error.is_transient() && error.is_reachable() && !error.is_partial(), "{error:?}");
}

#[tokio::test]
async fn unknown_refusal_needs_an_explicit_wait() {
    for step in [Step::FirstMessage, Step::Statement] {
        for (code, words) in [
            ("08P01", "server login has been failing, try again later (server_login_retry)"),
            ("XX000", "too many authentication failures, new connections are temporarily blocked"),
            ("58000", "Pool down for database: \"shop\", user: \"app\""),
            ("55000", "database \"shop\" is not currently accepting connections"),
            ("08006", "something new"),
        ] {
            let error = refusal(step, code, words).await;
            assert_needs_explicit_wait(&error);
            assert!(error.is_refusal(), "{words}");
        }
    }
}

#[tokio::test]
async fn refusal_before_tls_needs_an_explicit_wait() {
    let url = refusing(Step::FirstMessage, "53300", "Sorry, too many clients already");
    let error = assert_fails(builder(&url), Unavailable, "cannot start a session").await;
    assert_needs_explicit_wait(&error);
}

#[tokio::test]
async fn connection_limit_keeps_every_waiter_waiting() {
    for (code, words) in [
        ("08P01", "no more connections allowed (max_client_conn)"),
        ("08P01", "client connections exceeded (max_db_client_connections)"),
        ("08P01", "sorry, too many clients already"),
        ("08P01", "remaining connection slots are reserved"),
        ("XX000", "Max client connections reached"),
        ("XX000", "(EMAXCONNSESSION) max clients reached in session mode"),
        ("53300", "too many active clients for user"),
    ] {
        let error = refusal(Step::FirstMessage, code, words).await;
        assert!(error.is_partial() && !error.is_refusal(), "{words}");
    }
}

#[tokio::test]
async fn statement_that_waited_too_long_keeps_every_waiter_waiting() {
    for (code, words) in [
        ("XX000", "Unable to check out process from the pool due to timeout"),
        ("58000", "could not get connection from the pool - AllServersDown"),
        ("58000", "checkout timeout"),
        // RDS Proxy documents its message but not its code.
        ("08000", "Timed-out waiting to acquire database connection."),
        ("P0001", "Timed-out waiting to acquire database connection."),
        ("40P01", "deadlock detected"),
    ] {
        let error = refusal(Step::Statement, code, words).await;
        assert!(error.is_partial() && !error.is_refusal(), "{words}");
    }
}

#[tokio::test]
async fn login_that_waited_too_long_is_neither_a_full_pool_nor_a_refusal() {
    let error = refusal(Step::FirstMessage, "08P01", "query_wait_timeout").await;
    assert_needs_explicit_wait(&error);
    assert!(!error.is_refusal());
}

#[tokio::test]
async fn only_a_poolers_syntax_error_blames_the_pooler() {
    for (words, advice) in [
        ("multi-statement queries cannot mix SET with other commands", "session mode"),
        ("syntax error at or near \"SET\"", "rejected a setting"),
    ] {
        let url = format!("{}?sslmode=disable", refusing(Step::Statement, "42601", words));
        assert_fails(builder(&url), Config, advice).await;
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn allow_tries_tls_after_any_refusal_needs_extended_needs_postgres() {
    let server = Postgres::builder().tls(&Authority::new().issue()).start();
    for (code, words) in [
        ("08P01", "SSL is required"),
        ("08004", "only TLS connections are allowed"),
        ("XX000", "(ESSLREQUIRED) SSL connection is required for user: app"),
        ("28P01", "password authentication failed"),
    ] {
        let url = refusing_before(&server, code, words);
        let url = format!("{url}?sslmode=allow&user=postgres&dbname=postgres");
        assert_eq!(session(&server, builder(&url), "ssl").await, "t", "{words}");
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn allow_reports_the_refusal_that_is_not_about_tls_needs_postgres() {
    let (authority, stranger) = (Authority::new(), Authority::new());
    let server = Postgres::builder().tls(&authority.issue()).start();
    let allow = |code: &str, words: &str, query: &str| {
        let url = refusing_before(&server, code, words);
        builder(&format!("{url}?sslmode=allow&user=postgres&{query}"))
    };
    let untrusted = format!("sslrootcert={}", stranger.file().display());

    assert_fails(allow("08P01", "SSL is required", "dbname=typo"), Config, "no such database")
        .await;

    // A failed handshake must not end a wait that the first refusal allows.
    let unknown = allow("08006", "something new", &untrusted);
    assert_fails(unknown, Unavailable, "something new (SQLSTATE 08006); with TLS: invalid").await;
    let full = allow("53300", "too many clients already", &untrusted);
    assert!(assert_fails(full, Unavailable, "too many connections").await.is_partial());
}

/// A full Pgpool-II also answers the request for TLS with its error.
#[tokio::test]
async fn allow_keeps_waiting_if_a_full_pooler_cannot_start_tls() {
    let url = refusing_once(Step::FirstMessage, "53300", "too many clients", |listener| {
        let (mut stream, _) = listener.accept().unwrap();
        stream.read_exact(&mut [0; 8]).unwrap();
        stream.write_all(b"E").unwrap();
    });

    let builder = builder(&format!("{url}?sslmode=allow"));
    assert!(assert_fails(builder, Unavailable, "too many connections").await.is_partial());
}

#[tokio::test]
#[ignore = "needs PgBouncer"]
async fn misspelt_database_is_not_a_full_pool_needs_pgbouncer() {
    let server = Postgres::start();
    let databases = format!("{EVERY_DATABASE}{}", server.port());
    let settings = ["server_login_retry = 600", "query_wait_timeout = 1", &databases];
    let pooler = PgBouncer::start_with(&server, &settings);
    let store = builder(&format!("{}?dbname=misspelt", pooler.url())).build().unwrap();

    let refused = connect(&store).await.unwrap_err();
    assert!(!refused.is_partial(), "{refused:?}");

    // PgBouncer now queues logins in silence, until its own timeout.
    let soon = store.clock().now().saturating_add(Duration::from_millis(200));
    let cut_off = store.connect(soon).await.unwrap_err();
    assert!(format!("{cut_off:?}").contains("does not exist"), "{cut_off:?}");

    assert_needs_explicit_wait(&connect(&store).await.unwrap_err());
}

#[tokio::test]
#[ignore = "needs PgBouncer"]
async fn full_server_behind_a_pooler_keeps_every_waiter_waiting_needs_pgbouncer() {
    let server = Postgres::start();
    server.sql("CREATE ROLE crowded LOGIN CONNECTION LIMIT 0");
    let databases = format!("{EVERY_DATABASE}{} user=crowded", server.port());
    let pooler = PgBouncer::start_with(&server, &[&databases]);

    let url = format!("{}?dbname=template1", pooler.url());
    assert!(assert_fails(builder(&url), Unavailable, "too many connections").await.is_partial());
}
