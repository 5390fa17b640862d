//! Tests the fencing statements on PostgreSQL, including concurrent transactions.

use std::time::Duration;

use fencelock::fenced::sql;
use fencelock_testkit::{Postgres, eventually};

use crate::fenced::psql::{self, Session};

const ROW: &str = "
CREATE TABLE invoices (id TEXT PRIMARY KEY, state TEXT NOT NULL, fence BIGINT NOT NULL DEFAULT 0);
INSERT INTO invoices (id, state) VALUES ('42', 'new');
PREPARE first AS
    UPDATE invoices SET fence = $1 WHERE id = $2 AND fence < $1 RETURNING state;
PREPARE pay AS UPDATE invoices SET state = $1 WHERE id = $3 AND fence = $2;
";

fn prepared() -> String {
    format!("PREPARE once AS {}; PREPARE highest AS {};", sql::RAISE_ONCE, sql::HIGHEST)
}

/// Returns the row counts that the commands printed.
fn counts(printed: &str) -> Vec<&str> {
    printed
        .lines()
        .filter(|line| line.starts_with("INSERT") || line.starts_with("UPDATE"))
        .collect()
}

#[test]
#[ignore = "needs PostgreSQL"]
fn statements_reject_stale_tokens_needs_postgres() {
    let database = Postgres::start();
    let script = format!(
        "{};{}
         EXECUTE once('x', 9007199254740991); EXECUTE once('y', 1);
         EXECUTE once('z', 34); EXECUTE once('z', 34); EXECUTE once('z', 35); EXECUTE once('z', 33);
         EXECUTE highest('x'); EXECUTE highest('z');",
        sql::CREATE,
        prepared()
    );
    let printed = psql::run(&database, &script);
    let expected = [1, 1, 1, 0, 1, 0].map(|rows| format!("INSERT 0 {rows}"));
    assert_eq!(counts(&printed), expected);
    assert!(printed.ends_with("9007199254740991\n35\n"), "{printed}");

    let script = format!(
        "{ROW}
         EXECUTE pay('early', 33, '42'); EXECUTE first(33, '42');
         EXECUTE pay('drafted', 33, '42'); EXECUTE first(34, '42'); EXECUTE first(34, '42');
         EXECUTE pay('late', 33, '42'); EXECUTE pay('sent', 34, '42'); EXECUTE pay('done', 34, '42');
         SELECT state FROM invoices;"
    );
    let printed = psql::run(&database, &script);
    // The rows of RETURNING come before the count; a refused first operation returns none.
    assert!(printed.contains("UPDATE 0\nnew\n"), "{printed}");
    assert!(printed.contains("UPDATE 1\ndrafted\nUPDATE 1\nUPDATE 0\nUPDATE 0\n"), "{printed}");
    assert!(printed.ends_with("UPDATE 0\nUPDATE 1\nUPDATE 1\ndone\n"), "{printed}");
}

/// One transaction stays open after its first statement while the other starts, in both orders. An
/// earlier holder's transaction must never commit after a later holder's.
#[test]
#[ignore = "needs PostgreSQL"]
fn concurrent_writer_waits_and_sees_the_committed_token_needs_postgres() {
    let database = Postgres::start();
    psql::run(&database, &format!("{};CREATE TABLE postings (who TEXT);", sql::CREATE));
    let post = |who: &str, token: u64| {
        format!(
            "{} BEGIN; EXECUTE once('x', {token}); SELECT :ROW_COUNT = 1 AS accepted \\gset
             \\if :accepted
             INSERT INTO postings VALUES ('{who}');
             \\endif
             \\echo inside",
            prepared()
        )
    };

    let mut next = Session::open(&database);
    next.send(&post("next", 34));
    next.wait_for_line("inside");
    let mut before = Session::open(&database);
    before.send(&post("before", 33));
    until_blocked(&database);
    next.send("COMMIT;");
    next.end();
    before.wait_for_line("inside");
    before.send("COMMIT;");
    assert_eq!(counts(&before.end()), ["INSERT 0 0"]);
    assert_eq!(psql::run(&database, "SELECT who FROM postings;"), "next\n");

    // If the earlier holder starts first, the later one waits for its commit.
    let mut earlier = Session::open(&database);
    earlier.send(&post("earlier", 40));
    earlier.wait_for_line("inside");
    let mut later = Session::open(&database);
    later.send(&post("later", 41));
    until_blocked(&database);
    earlier.send("COMMIT;");
    earlier.end();
    later.send("SELECT 'saw ' || count(*) FROM postings WHERE who = 'earlier'; COMMIT;");
    let printed = later.end();
    assert!(
        printed.contains("saw 1"),
        "the later transaction read before the earlier one committed: {printed}"
    );
    assert_eq!(psql::run(&database, "SELECT token FROM fences;"), "41\n");
}

/// The second holder waits for the first one's transaction, and is admitted only if that rolls back.
#[test]
#[ignore = "needs PostgreSQL"]
fn concurrent_first_operations_admit_one_holder_needs_postgres() {
    let database = Postgres::start();
    psql::run(&database, &format!("{};", sql::CREATE));

    // The first round of each name inserts the token's row, and the second updates it.
    for (ending, second_changes) in [("COMMIT", "INSERT 0 0"), ("ROLLBACK", "INSERT 0 1")] {
        for token in [34, 35] {
            let begin = format!("{} BEGIN; EXECUTE once('{ending}', {token});", prepared());
            let mut first = Session::open(&database);
            first.send(&begin);
            first.wait_for_line("INSERT 0 1");

            let mut second = Session::open(&database);
            second.send(&format!("{begin} COMMIT;"));
            until_blocked(&database);

            first.send(&format!("{ending};"));
            first.end();
            assert_eq!(counts(&second.end()), [second_changes], "{ending} of {token}");
        }
    }
}

#[test]
#[ignore = "needs PostgreSQL"]
fn stale_serializable_transaction_fails_needs_postgres() {
    let database = Postgres::start();
    psql::run(&database, &format!("{}; INSERT INTO fences VALUES ('x', 30);", sql::CREATE));
    let begin = "BEGIN ISOLATION LEVEL SERIALIZABLE; SELECT 1;";
    let mut before = Session::open(&database);
    before.send(&format!("\\set ON_ERROR_STOP 0\n{} {begin} \\echo begun", prepared()));
    before.wait_for_line("begun");
    psql::run(&database, &format!("{} EXECUTE once('x', 34);", prepared()));
    before.send("EXECUTE once('x', 33);\n\\echo state :SQLSTATE\nROLLBACK;");
    assert!(before.end().contains("state 40001"));
    assert_eq!(psql::run(&database, "SELECT token FROM fences;"), "34\n");
}

#[test]
#[ignore = "needs PostgreSQL"]
fn later_operation_and_a_new_holder_wait_for_each_other_needs_postgres() {
    let database = Postgres::start();
    psql::run(&database, &format!("{}; INSERT INTO fences VALUES ('x', 34);", sql::CREATE));
    let begin = format!("{} PREPARE later AS {}; BEGIN;", prepared(), sql::CHECK_EQUAL);

    for (ahead, accepted, behind, result) in [
        ("later('x', 34)", "UPDATE 1", "once('x', 35)", "INSERT 0 1"),
        ("once('x', 36)", "INSERT 0 1", "later('x', 35)", "UPDATE 0"),
    ] {
        let mut first = Session::open(&database);
        first.send(&format!("{begin} EXECUTE {ahead};"));
        first.wait_for_line(accepted);

        let mut second = Session::open(&database);
        second.send(&format!("{begin} EXECUTE {behind}; COMMIT;"));
        until_blocked(&database);

        first.send("COMMIT;");
        first.end();
        assert_eq!(counts(&second.end()), [result]);
    }
}

/// Waits until a session is blocked by another transaction's lock.
fn until_blocked(database: &Postgres) {
    let query = "SELECT count(*) FROM pg_stat_activity WHERE wait_event_type = 'Lock';";
    eventually(Duration::from_secs(60), "the other transaction waits", || {
        psql::run(database, query) == "1\n"
    });
}
