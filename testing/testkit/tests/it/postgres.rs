//! The PostgreSQL server and pooler.

use std::{process::Command, time::Duration};

use fencelock_testkit::{PgBouncer, Postgres, Process, eventually, process_exists};

const LIMIT: Duration = Duration::from_secs(60);

#[test]
#[ignore = "needs PostgreSQL"]
fn kill_ends_every_process_and_restart_recovers_needs_postgres() {
    let server = Postgres::builder().setting("work_mem", "5MB").start();
    server.sql("CREATE TABLE t AS SELECT 7 AS n");
    let pids = server.sql("SELECT pid FROM pg_stat_activity");
    server.freeze();
    server.kill();
    assert!(pids.lines().all(|pid| !process_exists(pid.parse().expect("a PID"))), "{pids}");
    server.restart();
    assert_eq!(server.sql("SELECT n, current_setting('work_mem') FROM t"), "7|5MB");
    assert!(server.log().contains("automatic recovery"), "{}", server.log());
}

#[test]
#[ignore = "needs PostgreSQL"]
fn standby_replicates_and_can_be_promoted_needs_postgres() {
    let primary = Postgres::builder().setting("synchronous_standby_names", "second").start();
    let standby = primary.standby("second");
    primary.sql("CREATE TABLE t AS SELECT 7 AS n");
    assert_eq!(standby.sql("SELECT pg_is_in_recovery()"), "t");
    primary.kill();
    standby.promote();
    assert_eq!(standby.sql("UPDATE t SET n = n + 1 RETURNING n"), "8");
}

#[test]
#[ignore = "needs PgBouncer"]
fn pooler_forwards_queries_needs_pgbouncer() {
    let server = Postgres::start();
    let pooler = PgBouncer::start(&server);
    let mut psql = Command::new(server.psql().get_program());
    psql.args(["-XAt", "-d", &pooler.url(), "-c", "SHOW port"]);
    let finished = Process::spawn(psql).wait_within(LIMIT);
    assert_eq!(finished.stdout.trim(), server.port().to_string(), "{}", finished.stderr);
    eventually(LIMIT, "the pooler logs the login", || pooler.log().contains("login attempt"));
}
