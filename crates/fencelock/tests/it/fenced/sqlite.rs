//! Tests the PostgreSQL fencing statements unchanged on SQLite, including concurrent writers.

use fencelock::fenced::sql::{self, from_number, number};
use rusqlite::{Connection, TransactionBehavior::Immediate};

use crate::fenced::token;

fn database() -> Connection {
    let database = Connection::open_in_memory().unwrap();
    database.execute(sql::CREATE, []).unwrap();
    database
}

fn highest(database: &Connection, name: &str) -> i64 {
    database.query_row(sql::HIGHEST, [name], |row| row.get(0)).unwrap()
}

#[test]
fn statements_reject_stale_tokens() {
    let database = database();
    let raise =
        |name: &str, number: i64| database.execute(sql::RAISE_ONCE, (name, number)).unwrap();

    assert_eq!([34, 34, 35, 33].map(|number| raise("x", number)), [1, 0, 1, 0]);
    assert_eq!(highest(&database, "x"), 35);

    assert_eq!(raise("y", 1), 1);
    assert_eq!(raise("y", number(fencelock::FencingToken::MAX)), 1);
    assert_eq!(highest(&database, "y"), 9_007_199_254_740_991);
}

#[test]
fn later_operation_needs_a_committed_first_one() {
    let database = database();
    let run = |statement: &str, number: i64| database.execute(statement, ("x", number)).unwrap();
    assert_eq!(run(sql::CHECK_EQUAL, 34), 0);
    assert_eq!(run(sql::RAISE_ONCE, 34), 1);

    let transaction = database.unchecked_transaction().unwrap();
    assert_eq!(run(sql::RAISE_ONCE, 35), 1);
    transaction.rollback().unwrap();

    assert_eq!([33, 34, 35].map(|number| run(sql::CHECK_EQUAL, number)), [0, 1, 0]);
}

#[test]
fn withdrawal_of_the_manual_needs_its_first_operation_and_can_be_reset() {
    let page = include_str!("../../../../../docs/fencing.md");
    let runbook = include_str!("../../../../../docs/runbook.md");
    let mut statements = page.split('`').filter(|text| text.starts_with("UPDATE accounts"));
    let (first, later) = (statements.next().unwrap(), statements.next().unwrap());
    let reset = runbook.split('`').find(|text| text.starts_with("UPDATE accounts")).unwrap();

    let database = database();
    let create = "CREATE TABLE accounts AS SELECT 42 AS id, 100 AS balance, 0 AS fence";
    database.execute_batch(create).unwrap();
    let begins = |token: i64| database.query_one(first, (token, 42), |_| Ok(())).is_ok();
    let writes = |token: i64| database.execute(later, (70, 42, token)).unwrap() == 1;

    assert!(!writes(999));
    assert!(begins(999) && writes(999));

    assert!(!begins(34));
    database.execute_batch(reset).unwrap();
    assert!(begins(34) && writes(34) && !writes(999));
}

#[test]
fn out_of_range_tokens_are_rejected() {
    let database = database();
    for number in [0, -1, 9_007_199_254_740_992] {
        assert!(database.execute(sql::RAISE_ONCE, ("x", number)).is_err(), "{number}");
        assert!(from_number(number).is_err(), "{number}");
    }
    assert_eq!(from_number(34), Ok(token(34)));
}

/// Four threads with their own connections use interleaved tokens. Each accepted transaction
/// appends its token to a journal.
#[test]
fn concurrent_transactions_commit_in_token_order() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("guarded.db");
    let open = || {
        let database = Connection::open(&path).unwrap();
        database.busy_timeout(std::time::Duration::from_secs(60)).unwrap();
        database
    };
    open().execute_batch(sql::CREATE).unwrap();
    open().execute_batch("CREATE TABLE journal (token BIGINT)").unwrap();
    std::thread::scope(|threads| {
        for thread in 0..4 {
            let mut database = open();
            threads.spawn(move || {
                for round in 0..25 {
                    let token = number(token(1 + thread + 4 * round));
                    let transaction = database.transaction_with_behavior(Immediate).unwrap();
                    if transaction.execute(sql::RAISE_ONCE, ("x", token)).unwrap() == 1 {
                        transaction.execute("INSERT INTO journal VALUES ($1)", [token]).unwrap();
                        transaction.commit().unwrap();
                    }
                }
            });
        }
    });
    let database = open();
    let mut statement = database.prepare("SELECT token FROM journal ORDER BY rowid").unwrap();
    let journal: Vec<i64> = statement.query_map([], |row| row.get(0)).unwrap().flatten().collect();
    assert!(journal.is_sorted(), "{journal:?}");
    // The largest token is never rejected.
    assert_eq!(journal.last(), Some(&100));
}
