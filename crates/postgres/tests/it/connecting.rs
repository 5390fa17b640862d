//! Choosing a host, and the errors of a failed connection.

use std::{error::Error, net::TcpListener, time::Duration};

use fencelock_postgres::{Builder, PostgresStore};
use fencelock_store::{Outcome, Store, StoreError, StoreErrorKind};
use fencelock_testkit::{PgBouncer, Postgres, RedisServer, eventually, port::ReservedPort};

const LIMIT: Duration = Duration::from_secs(60);

/// Returns a builder with a `connect_timeout` that allows for SCRAM in an unoptimised build.
pub(crate) fn builder(url: &str) -> Builder {
    let (base, query) = url.split_once('?').unwrap_or((url, ""));
    PostgresStore::builder(&format!("{base}?connect_timeout=60&{query}")).expect("the URL is valid")
}

pub(crate) async fn connect(store: &PostgresStore) -> Result<(), StoreError> {
    store.connect(store.clock().now().saturating_add(LIMIT)).await.map(drop)
}

/// Connects, and returns `columns` of the session as the server sees it.
pub(crate) async fn session(server: &Postgres, builder: Builder, columns: &str) -> String {
    let sessions = "FROM pg_stat_activity JOIN pg_stat_ssl USING (pid)
                    WHERE backend_type = 'client backend' AND application_name <> 'psql'";
    let store = builder.build().expect("the settings are valid");
    connect(&store).await.expect("the login works");
    let seen =
        server.sql(&format!("SELECT {columns} {sessions} ORDER BY backend_start DESC LIMIT 1"));
    store.close().await;
    eventually(LIMIT, "the session ends", || {
        server.sql(&format!("SELECT 1 {sessions}")).is_empty()
    });
    seen
}

/// Checks the kind of a failed connection, and that its message or cause contains `text`.
pub(crate) async fn assert_fails(builder: Builder, kind: StoreErrorKind, text: &str) -> StoreError {
    let store = builder.build().expect("the settings are valid");
    let error = connect(&store).await.expect_err(text);
    let shown = format!("{error}: {}", error.source().map(ToString::to_string).unwrap_or_default());
    assert_eq!((error.kind(), error.outcome()), (kind, Outcome::NotDone), "{shown}");
    assert!(shown.contains(text), "{shown}");
    error
}

fn on_ports(ports: &[u16]) -> String {
    let hosts: Vec<String> = ports.iter().map(|port| format!("127.0.0.1:{port}")).collect();
    format!("postgres://postgres@{}/postgres", hosts.join(","))
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn every_form_of_host_connects_needs_postgres() {
    let server = Postgres::start();
    let (port, directory) = (server.port(), server.socket_directory().display().to_string());
    for (url, address) in [
        (server.url(), "127.0.0.1"),
        (format!("postgresql://postgres@localhost:{port}"), "127.0.0.1"),
        (format!("postgres://postgres@unused.invalid:{port}?hostaddr=127.0.0.1"), "127.0.0.1"),
        (format!("postgres://postgres@{}:{port}", directory.replace('/', "%2F")), ""),
        (format!("postgres:///?host={directory}&port={port}&user=postgres&sslmode=require"), ""),
    ] {
        let seen = session(&server, builder(&url), "client_addr, application_name").await;
        assert_eq!(seen, format!("{address}|fencelock"), "{url}");
    }
    let log = server.log();
    assert!(!["ERROR", "FATAL", "could not receive"].iter().any(|it| log.contains(it)), "{log}");
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn names_are_percent_decoded_needs_postgres() {
    let server = Postgres::start();
    server.sql(r#"CREATE ROLE "me@é" LOGIN"#);
    server.sql(r#"CREATE DATABASE "a/b c""#);
    let url = format!(
        "postgres://me%40%C3%A9@127.0.0.1:{}/a%2Fb%20c?application_name=x+y&keepalives_idle=7\
         &keepalives_interval=2&keepalives_count=2&tcp_user_timeout=9000",
        server.port()
    );
    let seen = session(&server, builder(&url), "usename, datname, application_name").await;
    assert_eq!(seen, "me@é|a/b c|x+y");
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn closed_silent_and_standby_hosts_are_skipped_needs_extended_needs_postgres() {
    let primary = Postgres::start();
    let (standby, closed) = (primary.standby("second"), ReservedPort::random());
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let ports =
        [closed.port(), silent.local_addr().unwrap().port(), standby.port(), primary.port()];
    let store = builder(&format!("{}?connect_timeout=5", on_ports(&ports))).build().unwrap();
    connect(&store).await.unwrap();

    // The next connection starts with the primary, so the silent host sees only the first one.
    let ours = "FROM pg_stat_activity WHERE application_name = 'fencelock'";
    assert_eq!(primary.sql(&format!("SELECT pg_terminate_backend(pid, 60000) {ours}")), "t");
    // The first request may still be sent on the terminated connection.
    let _ = connect(&store).await;
    connect(&store).await.unwrap();
    silent.set_nonblocking(true).unwrap();
    assert_eq!(silent.incoming().map_while(Result::ok).count(), 1);
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn no_error_of_a_standby_hides_the_primary_needs_postgres() {
    let primary = Postgres::start();
    primary.sql("CREATE ROLE strict LOGIN");
    primary.sql("ALTER ROLE strict SET default_transaction_isolation = serializable");
    let standby = primary.standby("second");
    standby.sql("SELECT pg_wal_replay_pause()");
    crate::support::wait_for(&standby, "SELECT pg_get_wal_replay_pause_state()", "paused");
    primary.sql("CREATE ROLE recent LOGIN");
    primary.sql("CREATE DATABASE recent");
    let both =
        |query: &str| builder(&format!("{}?{query}", on_ports(&[standby.port(), primary.port()])));
    let stores =
        ["user=strict", "user=recent", "dbname=recent"].map(|it| both(it).build().unwrap());
    for store in &stores {
        connect(store).await.unwrap();
    }
    assert_fails(both("user=missing"), StoreErrorKind::Denied, "does not exist").await;

    // Settings that have worked outlast an outage of the primary, but wrong ones still fail at once.
    primary.kill();
    for store in &stores {
        for _ in 0..2 {
            let error = connect(store).await.unwrap_err();
            assert!(error.is_transient(), "{error}");
        }
    }
    assert_fails(both("user=missing"), StoreErrorKind::Denied, "does not exist").await;
    assert_fails(both("user=strict"), StoreErrorKind::Unavailable, "is a standby").await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn host_that_accepts_no_sessions_does_not_hide_a_refusal_needs_postgres() {
    let (primary, stopping) = (Postgres::start(), Postgres::start());
    // A smart shutdown refuses new sessions for as long as this one lasts.
    let session = builder(&stopping.url()).build().unwrap();
    connect(&session).await.unwrap();
    stopping.sql("COPY (SELECT) TO PROGRAM 'cat; kill $(head -n 1 postmaster.pid)'");
    eventually(LIMIT, "the shutdown begins", || stopping.log().contains("smart shutdown"));
    assert_fails(builder(&stopping.url()), StoreErrorKind::Unavailable, "57P03").await;
    let both = format!("{}?user=missing", on_ports(&[stopping.port(), primary.port()]));
    assert_fails(builder(&both), StoreErrorKind::Denied, "does not exist").await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn standby_is_rejected_until_promoted_needs_postgres() {
    let primary = Postgres::start();
    let standby = primary.standby("second");
    primary.kill();
    for url in [standby.url(), on_ports(&[primary.port(), standby.port()])] {
        let error = assert_fails(builder(&url), StoreErrorKind::Unavailable, "is a standby").await;
        assert!(error.is_reachable());
    }
    standby.promote();
    let both = builder(&on_ports(&[primary.port(), standby.port()]));
    assert_eq!(session(&standby, both, "usename").await, "postgres");
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn server_errors_are_classified_needs_postgres() {
    use StoreErrorKind::{Config, Denied, Unavailable};
    let server = Postgres::start();
    server.sql("CREATE ROLE crowded LOGIN CONNECTION LIMIT 0");
    for (query, kind, text) in [
        ("dbname=missing", Config, "no such database"),
        ("user=missing", Denied, "does not exist"),
        ("user=crowded", Unavailable, "too many connections"),
        ("options=-c%20missing%3D1", Config, "PGOPTIONS"),
        ("options=-c%20default_transaction_read_only%3Don", Unavailable, "is read-only"),
    ] {
        let error = assert_fails(builder(&format!("{}?{query}", server.url())), kind, text).await;
        assert!(error.is_reachable(), "{query}");
    }
}

#[tokio::test]
#[ignore = "needs PgBouncer"]
async fn pooler_errors_are_classified_needs_pgbouncer() {
    use StoreErrorKind::{Config, Denied};
    let server = Postgres::start();
    let pooler = PgBouncer::start_with(&server, &["auth_type = scram-sha-256"]);
    let with = |query: &str| builder(&format!("{}?{query}", pooler.url()));
    connect(&with("password=secret").build().unwrap()).await.unwrap();
    assert_fails(with("password=wrong"), Denied, "rejected the login").await;
    assert_fails(with("password=secret&dbname=missing"), Config, "no such database").await;
    assert_fails(with("password=secret&options=-c%20a%3D1"), Config, "PGOPTIONS").await;
}

#[tokio::test]
async fn closed_port_is_unavailable() {
    let closed = ReservedPort::random();
    let builder = builder(&on_ports(&[closed.port()]));
    assert!(!assert_fails(builder, StoreErrorKind::Unavailable, "refused").await.is_reachable());
}

#[tokio::test]
async fn silent_server_times_out() {
    // Redis waits for the end of a line, which PostgreSQL's first message lacks.
    let redis = RedisServer::start();
    let builder = builder(&format!("{}?connect_timeout=1", on_ports(&[redis.port()])));
    assert_fails(builder, StoreErrorKind::Unavailable, "no reply within 1s").await;
}
