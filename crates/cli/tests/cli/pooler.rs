//! `run` with `prepared_statements=true`, whose renewals are prepared behind a pooler.

use fencelock_testkit::{PgBouncer, Postgres, eventually};

use crate::support::{Finished, Fixture, LIMIT, PATIENT, finish};

/// Holds a lock until a prepared renewal has met a new backend, and a later one has succeeded.
fn hold_across_backends(start_pooler: fn(&Postgres, &[&str]) -> PgBouncer) -> Finished {
    let server = Postgres::start();
    let pooler = start_pooler(&server, &["default_pool_size = 1"]);
    let fixture = Fixture::at(&format!("{}?prepared_statements=true&{PATIENT}", pooler.url()));
    assert_eq!(fixture.run(["init"]).code, 0);

    let mut holder = fixture.hold(&["job", "--ttl", "6s"]);
    eventually(LIMIT, "a renewal is prepared", || {
        pooler.sql("SELECT count(*) FROM pg_prepared_statements") != "0"
    });

    pooler.replace_backend(&server);
    let expiry = || server.sql("SELECT expires_at FROM fencelock_locks");
    let before = expiry();
    eventually(LIMIT, "the lock is renewed", || expiry() != before);

    fixture.release_holders();
    finish(&mut holder)
}

#[test]
#[ignore = "needs PgBouncer"]
fn holder_warns_once_if_its_statements_are_lost_needs_extended_needs_pgbouncer() {
    let holder = hold_across_backends(PgBouncer::start_losing_statements);

    assert_eq!(holder.code, 0, "{holder:?}");
    holder.assert_one_line(&["remove prepared_statements from the URL"]);
}

#[test]
#[ignore = "needs PgBouncer 1.21"]
fn holder_is_silent_if_its_statements_are_kept_needs_extended_needs_pgbouncer121() {
    let holder = hold_across_backends(PgBouncer::start_keeping_statements);

    assert_eq!(holder.code, 0, "{holder:?}");
    assert_eq!(holder.stderr, "");
}
