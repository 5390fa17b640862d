//! The client's settings on a PostgreSQL store.

use std::{fs, sync::Arc, time::Duration};

use fencelock::{
    Client, ErrorKind,
    config::{ClientBuilder, Credentials, CredentialsProvider, Renew, RestartGuard},
    error::RetryAdvice,
    store::Clock,
    testing::ManualClock,
};
use fencelock_postgres::PostgresStore;
use fencelock_testkit::{Authority, Postgres, Process, eventually};

use crate::support::{LONG_TIMEOUT, millis, until, until_connected, within};

fn builder(url: &str) -> ClientBuilder {
    Client::builder(url).request_timeout(LONG_TIMEOUT).connect_timeout(LONG_TIMEOUT)
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn credentials_and_certificates_apply_needs_postgres() {
    let authority = Authority::new();
    let server = (Postgres::builder().tls(&authority.issue()))
        .client_authority(&authority.file())
        .hba("hostssl all postgres samehost scram-sha-256 clientcert=verify-ca")
        .start();
    server.sql("ALTER ROLE postgres PASSWORD 'pw'");
    let (own, read) = (authority.issue_for("app"), |path| fs::read(path).unwrap());
    let trusting = |authority: &Authority| {
        builder(&format!("{}?connect_timeout=60", server.url()))
            .certificate_authority_pem(fs::read(authority.file()).unwrap())
            .client_certificate_pem(read(&own.certificate), read(&own.key))
    };
    let provider = CredentialsProvider::new(|| async { Ok::<_, String>(Credentials::new("pw")) });

    assert!(trusting(&authority).password("pw").create_table().await.unwrap());
    let client = trusting(&authority).credentials(provider).build().unwrap();
    assert_eq!(client.mutex("job").run(|_| async { 7 }).await.unwrap(), 7);
    for (builder, kind) in [
        (trusting(&authority).password("wrong"), ErrorKind::Denied),
        (trusting(&Authority::new()).password("pw"), ErrorKind::Config),
    ] {
        assert_eq!(builder.build().unwrap().connect_now().await.unwrap_err().kind(), kind);
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn first_lock_outlasts_a_frozen_host_needs_postgres() {
    let (frozen, primary) = (Postgres::start(), Postgres::start());
    frozen.freeze();
    let hosts = format!("127.0.0.1:{},127.0.0.1:{}", frozen.port(), primary.port());
    let url = format!("postgres://postgres@{hosts}/postgres");
    let client = Client::builder(url).build().unwrap();
    assert_eq!(client.mutex("job").run(|_| async { 7 }).await.unwrap(), 7);
    assert_eq!(primary.sql("SELECT to_regclass('fencelock_locks') IS NOT NULL"), "t");
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn ownership_is_not_confirmed_without_the_replica_needs_postgres() {
    let server = Postgres::start();
    let holder = builder(&server.url()).build().unwrap();
    let guard = holder.mutex("job").ttl(Duration::from_secs(600)).lock().await.unwrap();
    let client = builder(&server.url()).request_timeout(Duration::from_secs(2)).build().unwrap();
    let lease = client.lease(guard.names().clone(), guard.token());
    assert!(guard.is_owned().await.unwrap());
    let checked = holder.lease(guard.names().clone(), guard.token());
    let (before, after) = (checked.ttl().await.unwrap(), checked.ttl().await.unwrap());
    assert!(after < before && after.is_some(), "asking does not renew the lease");

    server.sql("ALTER SYSTEM SET synchronous_standby_names = 'absent'");
    server.restart();
    until_connected(&client).await;
    let error = lease.is_owned().await.unwrap_err();
    assert_eq!(error.retry(), RetryAdvice::Later, "{error}");
    assert!(client.is_locked("job").await.unwrap(), "the row is visible");
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn first_wait_outlasts_a_locked_row_needs_postgres() {
    let server = Postgres::start();
    let first = builder(&server.url()).build().unwrap();
    first.mutex("job").run(|_| async {}).await.unwrap();
    let mut psql = server.psql();
    psql.args(["-c", "SELECT FROM fencelock_locks FOR UPDATE; SELECT pg_sleep(600)"]);
    let _blocker = Process::spawn(psql);
    let sleepers = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'";
    eventually(LONG_TIMEOUT, "the row is locked", || server.sql(sleepers) == "1");

    let client = Client::builder(server.url()).build().unwrap();
    let job = client.mutex("job");
    let mut run = Box::pin(job.run(|_| async { 7 }));
    // The default connect timeout is 2 s.
    let early = tokio::time::timeout(Duration::from_secs(4), &mut run).await;
    assert!(early.is_err(), "the row is still locked: {early:?}");
    server
        .sql("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE wait_event = 'PgSleep'");
    assert_eq!(run.await.unwrap(), 7);
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn first_wait_reports_a_missing_replica_needs_postgres() {
    let server = Postgres::start();
    assert!(builder(&server.url()).create_table().await.unwrap());
    server.sql("ALTER SYSTEM SET synchronous_standby_names = 'absent'");
    server.restart();
    let client = Client::builder(server.url()).request_timeout(Duration::from_secs(3));
    let mutex = client.connect_timeout(Duration::from_secs(5)).build().unwrap().mutex("job");
    let error = tokio::time::timeout(LONG_TIMEOUT, mutex.lock()).await.unwrap().unwrap_err();
    assert!(error.to_string().contains("synchronous replicas"), "{error}");
}

#[tokio::test]
async fn redis_settings_are_refused() {
    let url = "postgres://app@127.0.0.1:1/db";
    for (builder, expected) in [
        (builder(url).dialect("plain"), "no dialect"),
        (builder(url).key_prefix("app:"), "?schema=NAME in the URL, the same for every client"),
        (builder(url).restart_guard(RestartGuard::Uptime(Duration::from_secs(1))), "restart guard"),
    ] {
        let error = builder.build().unwrap_err();
        assert!(error.is_config() && error.to_string().contains(expected), "{error}");
    }
    let error = builder("memory:").create_table().await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unsupported);
}

/// Makes the next `count` commits that change a lock take `seconds` each.
fn delay_commits(server: &Postgres, count: u32, seconds: u32) {
    server.sql(&format!(
        "CREATE SEQUENCE commits;
         CREATE FUNCTION slow() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN
             IF nextval('commits') <= {count} THEN PERFORM pg_sleep({seconds}); END IF;
             RETURN NULL; END$$;
         CREATE CONSTRAINT TRIGGER slow AFTER UPDATE ON fencelock_locks
             INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION slow()"
    ));
}

/// Checks that a lease of `ttl` seconds outlives its first term despite [`delay_commits`].
async fn lease_survives(ttl: u64, count: u32, seconds: u32) {
    let (server, ttl) = (Postgres::start(), Duration::from_secs(ttl));
    let client = Client::builder(server.url()).build().unwrap();
    let guard = client.mutex("job").ttl(ttl).wait(LONG_TIMEOUT).lock().await.unwrap();
    delay_commits(&server, count, seconds);
    tokio::time::sleep(ttl).await;
    assert!(guard.is_valid(), "{guard:?}");
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn lease_survives_a_commit_that_hangs_needs_extended_needs_postgres() {
    lease_survives(12, 1, 600).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn lease_survives_slow_commits_needs_extended_needs_postgres() {
    lease_survives(21, 100, 3).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn lease_survives_a_slower_route_on_its_connection_needs_extended_needs_postgres() {
    let (server, ttl) = (Postgres::start(), Duration::from_secs(20));
    let proxy = fencelock_testkit::Proxy::before_stream(server.port());
    let url = format!("postgres://postgres@{}/postgres", proxy.addr());
    let client = Client::builder(url).build().unwrap();
    let guard = client.mutex("job").ttl(ttl).wait(LONG_TIMEOUT).lock().await.unwrap();
    let connections = proxy.connections();
    proxy.delay_replies(millis(1_200));
    tokio::time::sleep(ttl * 3 / 2).await;
    assert!(guard.is_valid(), "{guard:?}");
    assert_eq!(proxy.connections(), connections);
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn explicit_renewal_outlasts_its_first_slow_commit_needs_postgres() {
    let (server, secs) = (Postgres::start(), Duration::from_secs);
    let client = builder(&server.url()).request_timeout(secs(2)).build().unwrap();
    let guard = client.mutex("job").ttl(secs(120)).wait(LONG_TIMEOUT).lock().await.unwrap();
    delay_commits(&server, 1, 3);
    guard.renew(secs(600)).await.unwrap();
    assert!(guard.validity_left() > secs(120), "{guard:?}");
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn short_lease_survives_the_hanging_renewal_of_a_long_one_needs_extended_needs_postgres() {
    let (server, ttl) = (Postgres::start(), Duration::from_secs(12));
    let client = builder(&server.url()).build().unwrap();
    let long = client.mutex("long").ttl(ttl * 300).lock().await.unwrap();
    let short = client.mutex("short").ttl(ttl).lock().await.unwrap();
    delay_commits(&server, 1, 600);
    let (renewed, ()) = tokio::join!(long.renew(ttl * 300), tokio::time::sleep(ttl));
    assert!(short.is_valid(), "{short:?}");
    renewed.unwrap();
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn wait_on_a_crowded_server_ends_as_on_any_other_needs_postgres() {
    let server = Postgres::builder().setting("log_connections", "on").start();
    server.sql("CREATE ROLE app LOGIN CONNECTION LIMIT 2");
    server.sql("CREATE DATABASE shop OWNER app");
    let url = format!("{}?user=app&dbname=shop", server.url());
    // The waits run on a manual clock, so that they outlast any delay in connecting.
    let clock = ManualClock::new();
    let [holder, first, second] = [(); 3].map(|()| {
        let store = PostgresStore::builder(&url).unwrap().clock(Clock::Manual(clock.clone()));
        Client::with_store(Arc::new(store.build().unwrap()))
    });
    let guard = holder.mutex("job").lock().await.unwrap();

    // A waiter leaves the server after its first reply, for at least a second of real time. Its
    // last check is due 250 ms before the end of its wait.
    let (wait, last_check) = (millis(990), millis(740));
    let connections = "SELECT count(*) FROM pg_stat_activity WHERE usename = 'app'";
    let has_left = || server.sql(connections) == "1";
    #[allow(clippy::async_yields_async)] // The caller awaits the task after it has moved the clock.
    let start = async |client: Client| {
        let (refused, mut is_refused) = tokio::sync::mpsc::unbounded_channel();
        let mutex = client.mutex("job").wait(wait).on_busy(move |_| _ = refused.send(()));
        let waiter = tokio::spawn(async move { mutex.lock().await });
        within(is_refused.recv()).await.unwrap();
        until("the waiter has left", has_left).await;
        waiter
    };
    let logins = || server.log().matches("connection authorized: user=app").count();

    let waiter = start(first).await;
    let before = logins();
    clock.advance(last_check);
    until("the waiter has checked again and left", || logins() > before && has_left()).await;
    clock.advance(wait - last_check);
    let error = within(waiter).await.unwrap().unwrap_err();
    assert_eq!(error.kind(), ErrorKind::WaitExpired, "{error}");

    let waiter = start(second).await;
    guard.release().await;
    clock.advance(last_check);
    assert!(within(waiter).await.unwrap().unwrap().is_valid());
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn manual_lease_is_granted_in_one_commit_needs_postgres() {
    let server = Postgres::start();
    let client = builder(&server.url()).build().unwrap();
    let mutex = client.mutex("job").ttl(Duration::from_secs(600)).renewal(Renew::Manual);
    mutex.lock().await.unwrap().release().await;
    delay_commits(&server, 0, 0);
    for _ in 0..5 {
        mutex.lock().await.unwrap().release().await;
    }
    assert_eq!(server.sql("SELECT last_value FROM commits"), "10");
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn request_timeout_of_the_url_applies_needs_postgres() {
    let server = Postgres::start();
    let client = Client::builder(format!("{}?request_timeout=60s", server.url())).build().unwrap();
    client.mutex("job").wait(LONG_TIMEOUT).run(|_| async {}).await.unwrap();
    delay_commits(&server, 1, 2);
    drop(client.mutex("job").try_lock().await.expect("the lock is free"));
}
