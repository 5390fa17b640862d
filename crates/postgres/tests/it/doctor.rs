//! Tests the diagnosis of each unsafe or slow set-up.

mod access;

use fencelock_store::{
    Store,
    doctor::{Check, DiagnoseRequest, Status},
};
use fencelock_testkit::{PgBouncer, Postgres};

use crate::support::{OpenTransaction, name, soon, store, take, wait_for};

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
    assert_eq!(
        missing,
        [("connection", Status::Unknown), ("table", Status::Fail), ("schemas", Status::Warn)]
    );
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn fsync_and_replication_are_reported_needs_extended_needs_postgres() {
    let server = Postgres::start();
    let _ = take(&store(&server.url()), "job").await;
    let unflushed = ("durability", Status::Warn);
    assert_eq!(problems(&server.url()).await, [unflushed]);

    let replica = server.standby("replica");
    wait_for(&server, "SELECT sync_state FROM pg_stat_replication", "async");
    assert_eq!(problems(&server.url()).await, [unflushed, ("replication", Status::Warn)]);
    assert!(check(&server.url(), "replication").await.fix.unwrap().contains("then hangs"));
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

async fn check(url: &str, name: &str) -> Check {
    checks(url).await.into_iter().find(|check| check.name == name).unwrap()
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn publications_are_reported_before_and_after_the_table_exists_needs_postgres() {
    let server = Postgres::start();
    assert_eq!(check(&server.url(), "publications").await.status, Status::Ok);
    server.sql("CREATE PUBLICATION everything FOR ALL TABLES");
    assert!(check(&server.url(), "publications").await.detail.contains("everything will include"));
    let _ = take(&store(&server.url()), "job").await;

    let publications = check(&server.url(), "publications").await;
    assert!(publications.detail.contains("everything includes"));
    assert!(publications.fix.unwrap().contains("as its database's owner"));
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn the_fixes_for_durability_name_their_cost_and_work_needs_postgres() {
    let server =
        Postgres::builder().setting("fsync", "off").setting("full_page_writes", "off").start();

    for setting in ["fsync", "full_page_writes"] {
        let durability = check(&server.url(), "durability").await;
        assert!(durability.detail.starts_with(setting), "{durability:?}");
        assert!(durability.detail.contains("slows every writer"), "{durability:?}");

        // `ALTER SYSTEM` cannot share a request with another statement.
        for statement in durability.fix.unwrap().split(';') {
            server.sql(statement);
        }
        wait_for(&server, &format!("SHOW {setting}"), "on");
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn the_owner_of_the_database_is_to_create_the_table_needs_postgres() {
    let server = Postgres::start();
    server.sql("CREATE ROLE shop LOGIN; CREATE ROLE app LOGIN");
    server.sql("ALTER DATABASE postgres OWNER TO shop; CREATE SCHEMA fencelock");
    let url_of = |user: &str| format!("{}?user={user}&schema=fencelock", server.url());

    let connection = check(&url_of("app"), "connection").await;
    assert!(connection.fix.unwrap().contains("as the database's owner"));
    let table = check(&url_of("app"), "table").await;
    let fix = table.fix.unwrap();
    assert!(fix.contains("as the database's owner"), "{fix}");
    assert!(fix.contains("grant the owner CREATE"), "{fix}");

    server.sql("GRANT USAGE, CREATE ON SCHEMA fencelock TO shop");
    let owner = store(&url_of("shop"));
    assert!(owner.create_table(soon(&owner)).await.unwrap());
    server.sql(&check(&url_of("app"), "table").await.fix.unwrap());

    assert_eq!(check(&url_of("app"), "table").await.status, Status::Ok);
    let may_back_up = "SELECT has_table_privilege('shop', 'fencelock.fencelock_locks', 'SELECT')";
    assert_eq!(server.sql(may_back_up), "t");
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn other_roles_rights_are_reported_but_not_their_transactions_needs_extended_needs_postgres()
{
    let server = sound_server().await;
    server.sql("CREATE ROLE app LOGIN; CREATE ROLE anon; GRANT ALL ON fencelock_locks TO app");
    assert!(check(&server.url(), "access").await.detail.starts_with("app can also"));
    server.sql("GRANT ALL ON fencelock_locks TO anon; GRANT SELECT ON fencelock_locks TO PUBLIC");
    let url = format!("{}?user=app", server.url());
    assert_eq!(problems(&url).await, [("access", Status::Warn)]);
    // A client may inherit its privileges from such a role.
    let fix = check(&url, "access").await.fix.unwrap();
    let (condition, statement) = fix.split_once("run: ").unwrap();
    assert!(condition.starts_with("unless a Fencelock client"), "{fix}");
    assert!(statement.ends_with("FROM anon CASCADE"), "{fix}");
    server.sql(statement);
    assert_eq!(problems(&url).await, []);

    let _transaction = OpenTransaction::after(&server, "SELECT txid_current()");
    server.sql("DO 'BEGIN FOR n IN 1..1000 LOOP PERFORM txid_current(); COMMIT; END LOOP; END'");
    assert_eq!(problems(&url).await, [], "a busy server is no sign of a long transaction");
    assert!(check(&url, "snapshots").await.detail.contains("visible to this role"));
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_long_transaction_is_reported_needs_postgres() {
    let server = Postgres::builder().clock().start();
    let _transaction = OpenTransaction::after(&server, "SELECT txid_current()");
    assert_eq!(check(&server.url(), "snapshots").await.status, Status::Ok);
    server.clock().advance(std::time::Duration::from_secs(100));

    let snapshots = check(&server.url(), "snapshots").await;
    assert_eq!(snapshots.status, Status::Warn);
    assert!(snapshots.fix.unwrap().contains("rolls its work back"));
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn only_standbys_that_confirm_every_commit_count_needs_extended_needs_postgres() {
    let server = Postgres::builder().setting("wal_level", "logical").start();
    let replication = async |names: &str, states: &str| {
        server.sql(&format!("ALTER SYSTEM SET synchronous_standby_names = '{names}'"));
        server.sql("SELECT pg_reload_conf()");
        let query =
            "SELECT string_agg(sync_state, ' ' ORDER BY application_name) FROM pg_stat_replication";
        wait_for(&server, query, states);
        check(&server.url(), "replication").await
    };
    let folder = tempfile::tempdir().unwrap();
    let tool = |name: &str, arguments: &[&str]| {
        let program = std::path::Path::new(server.psql().get_program()).with_file_name(name);
        let mut command = std::process::Command::new(program);
        command.args(["-d", &server.url()]).args(arguments).current_dir(&folder);
        fencelock_testkit::Process::spawn(command)
    };
    server.sql("SELECT pg_create_logical_replication_slot('feed', 'pgoutput')");
    let options = ["-o", "proto_version=1", "-o", "publication_names=none"];
    let _consumer = tool(
        "pg_recvlogical",
        &[&["--start", "-S", "feed", "-f", "changes"], &options[..]].concat(),
    );
    let _archiver = tool("pg_receivewal", &["--synchronous", "-D", "."]);
    assert_eq!(replication("", "async async").await.status, Status::Ok);
    let archived = replication("pg_receivewal", "sync async").await;
    assert!(archived.detail.contains("cannot take over"), "{archived:?}");
    assert!(archived.fix.unwrap().contains("then hangs"));

    let _standbys = [server.standby("a"), server.standby("b")];
    for (names, states, status) in [
        ("ANY 1 (a, b)", "quorum quorum async async", Status::Warn),
        ("FIRST 2 (a, b)", "sync sync async async", Status::Ok),
        ("ANY 2 (a, b)", "quorum quorum async async", Status::Ok),
        ("ANY 2 (a, b, pg_receivewal)", "quorum quorum quorum async", Status::Warn),
        ("ANY 2 (a, b, absent)", "quorum quorum async async", Status::Warn),
        ("ANY 2 (a, absent)", "quorum async async async", Status::Fail),
    ] {
        assert_eq!(replication(names, states).await.status, status, "{names}");
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn the_clock_the_disk_and_the_product_limit_the_verdict_needs_postgres() {
    let server = Postgres::builder().clock().start();
    let store = store(&server.url());
    let diagnosis = store.diagnose(&DiagnoseRequest::new(name("scratch")), soon(&store)).await;
    assert!(diagnosis.condition.contains("power failure"), "{}", diagnosis.condition);
    assert_eq!(check(&server.url(), "clock").await.status, Status::Ok);
    server.clock().step_back(std::time::Duration::from_secs(600));
    let clock = check(&server.url(), "clock").await;
    assert!(clock.status == Status::Warn && clock.detail.contains("behind"), "{clock:?}");

    // A changed function stands in for servers that cannot be installed here.
    for version in ["PostgreSQL 15.12-YB-2025.2.0.0-b0", "CockroachDB CCL v25.1.0"] {
        server.sql(&format!(
            "CREATE OR REPLACE FUNCTION pg_catalog.version() RETURNS text LANGUAGE sql AS $$SELECT '{version}'$$"
        ));
        assert_eq!(check(&server.url(), "version").await.status, Status::Warn);
    }
}
