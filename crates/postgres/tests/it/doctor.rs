//! Tests the diagnosis of each unsafe or slow set-up.

use fencelock_store::{
    Store,
    doctor::{Check, DiagnoseRequest, Status},
};
use fencelock_testkit::{PgBouncer, Postgres};

use crate::support::{name, soon, store, take, wait_for};

async fn checks(url: &str) -> Vec<Check> {
    let store = store(url);
    store.diagnose(&DiagnoseRequest::new(name("scratch")), soon(&store)).await.checks
}

async fn problems(url: &str) -> Vec<(&'static str, Status)> {
    let problems = checks(url).await.into_iter().filter(|check| check.status != Status::Ok);
    problems.map(|check| (check.name, check.status)).collect()
}

async fn sound_server() -> Postgres {
    let server =
        Postgres::builder().setting("fsync", "on").setting("full_page_writes", "on").start();
    assert_eq!(problems(&server.url()).await, [("connection", Status::Unknown)]);
    let _ = take(&store(&server.url()), "job").await;
    assert_eq!(problems(&server.url()).await, []);
    server
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn the_fixes_for_the_table_work_needs_postgres() {
    let server = sound_server().await;
    let url = format!("{}?user=app", server.url());
    server.sql("CREATE ROLE app LOGIN; ALTER TABLE fencelock_locks SET UNLOGGED");
    for problem in ["unlogged", "privilege"] {
        let check = checks(&url).await.into_iter().find(|it| it.status == Status::Fail).unwrap();
        assert!(check.detail.contains(problem), "{check:?}");
        server.sql(&check.fix.unwrap());
    }
    assert_eq!(problems(&url).await, []);
    let missing = problems(&format!("{url}&schema=other")).await;
    assert_eq!(missing, [("connection", Status::Unknown), ("table", Status::Fail)]);
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn fsync_and_replication_are_reported_needs_postgres() {
    let server = Postgres::start();
    let _ = take(&store(&server.url()), "job").await;
    let unflushed = ("durability", Status::Warn);
    assert_eq!(problems(&server.url()).await, [unflushed]);

    let replica = server.standby("replica");
    wait_for(&server, "SELECT sync_state FROM pg_stat_replication", "async");
    assert_eq!(problems(&server.url()).await, [unflushed, ("replication", Status::Warn)]);
    assert_eq!(problems(&replica.url()).await, [("connection", Status::Fail)]);

    server.sql("ALTER SYSTEM SET synchronous_standby_names = 'replica'");
    server.restart();
    wait_for(&server, "SELECT sync_state FROM pg_stat_replication", "sync");
    assert_eq!(problems(&server.url()).await, [unflushed]);

    replica.stop();
    wait_for(&server, "SELECT count(*) FROM pg_stat_replication", "0");
    assert_eq!(problems(&server.url()).await, [unflushed, ("replication", Status::Fail)]);
}

#[tokio::test]
#[ignore = "needs PgBouncer"]
async fn a_pooler_is_reported_needs_pgbouncer() {
    let server = sound_server().await;
    assert_eq!(problems(&PgBouncer::start(&server).url()).await, [("notifications", Status::Warn)]);
}
