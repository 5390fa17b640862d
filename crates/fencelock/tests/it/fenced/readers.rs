//! Tests that fenced reads reject tokens below the last writer's and never raise the stored token.

use fencelock::{
    FencingToken,
    fenced::{
        Checked,
        redis::{self as scripts, Keep},
        sql,
    },
    token::SharedToken,
};
use fencelock_testkit::{Postgres, RedisServer};
use redis::Script;

use crate::fenced::psql;

/// Returns the tokens of a reader, a writer, that writer after a downgrade, and the next writer.
async fn grants() -> (SharedToken, FencingToken, SharedToken, FencingToken) {
    let locks = fencelock::connect("memory:").await.unwrap();
    let lock = locks.rwlock("guarded");
    let reader = lock.read().await.unwrap();
    let early = reader.shared_token().unwrap();
    drop(reader);
    let writer = lock.write().await.unwrap();
    let written = writer.fencing_token().unwrap();
    let reader = writer.downgrade().await.unwrap();
    let late = reader.shared_token().unwrap();
    drop(reader);
    (early, written, late, lock.write().await.unwrap().fencing_token().unwrap())
}

#[tokio::test]
async fn redis_rejects_readers_older_than_the_last_writer() {
    let (early, first, late, second) = grants().await;
    let server = RedisServer::start();
    let mut connection = server.connect();
    let mut call = |script: &str, argv: Vec<Vec<u8>>| -> Vec<Vec<u8>> {
        Script::new(script).key("guarded").arg(argv).invoke(&mut connection).unwrap()
    };
    // No reader is stale before the first write.
    let keep = Keep::Forever;
    let reply = call(scripts::READ_SHARED, scripts::shared_arguments(early, keep));
    assert_eq!(scripts::shared_fields(early, &reply), Ok(Checked::Accepted(Vec::new())));
    let argv = scripts::arguments(first, keep, ["state", "paid"]);
    let reply = call(scripts::WRITE, argv);
    assert_eq!(scripts::checked(first, &reply), Ok(Checked::Accepted(())));

    let reply = call(scripts::READ_SHARED, scripts::shared_arguments(early, keep));
    assert_eq!(scripts::shared_fields(early, &reply), Ok(Checked::Stale { highest: first }));
    let reply = call(scripts::READ_SHARED, scripts::shared_arguments(late, keep));
    let found =
        scripts::shared_fields(late, &reply).unwrap().accepted().expect("the read is accepted");
    assert_eq!(
        (&found[0].name[..], &found[0].value[..], found.len()),
        (&b"state"[..], &b"paid"[..], 1)
    );

    let reply = call(scripts::READ, scripts::arguments(second, keep, scripts::NOTHING));
    assert!(scripts::fields(second, &reply).unwrap().accepted().is_some());
    let reply = call(scripts::READ_SHARED, scripts::shared_arguments(late, keep));
    assert!(
        scripts::shared_fields(late, &reply).unwrap().is_stale(),
        "a later writer has raised the token"
    );
}

/// A read only compares its token, so a writer with a smaller token can keep writing.
#[tokio::test]
async fn reader_does_not_raise_the_stored_token() {
    let (_, first, late, _) = grants().await;
    let server = RedisServer::start();
    let mut connection = server.connect();
    let mut call = |script: &str, argv: Vec<Vec<u8>>| -> Vec<Vec<u8>> {
        Script::new(script).key("guarded").arg(argv).invoke(&mut connection).unwrap()
    };
    let before = FencingToken::new(first.as_u64() - 1).unwrap();
    for _ in 0..2 {
        let reply = call(scripts::WRITE, scripts::arguments(before, Keep::Forever, ["a", "b"]));
        assert_eq!(scripts::checked(before, &reply), Ok(Checked::Accepted(())));
        let reply = call(scripts::READ_SHARED, scripts::shared_arguments(late, Keep::Forever));
        assert!(scripts::shared_fields(late, &reply).unwrap().accepted().is_some());
    }
}

#[tokio::test]
async fn sqlite_table_rejects_stale_readers() {
    let (early, first, late, _) = grants().await;
    let database = rusqlite::Connection::open_in_memory().unwrap();
    database.execute(sql::CREATE, []).unwrap();
    let may_read = |reader: SharedToken| -> bool {
        let number = sql::shared_number(reader);
        database.query_row(sql::MAY_READ, ("x", number), |row| row.get(0)).unwrap()
    };
    assert!(may_read(early), "nothing has been written yet");
    assert_eq!(database.execute(sql::RAISE_ONCE, ("x", sql::number(first))).unwrap(), 1);
    assert!(!may_read(early) && may_read(late));
    let highest: i64 = database.query_row(sql::HIGHEST, ["x"], |row| row.get(0)).unwrap();
    assert_eq!(highest, sql::number(first));
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn table_rejects_stale_readers_needs_postgres() {
    let (early, first, late, _) = grants().await;
    let database = Postgres::start();
    let script = format!(
        "{};PREPARE raise AS {}; PREPARE may_read AS {};
         EXECUTE raise('x', {first}); EXECUTE may_read('x', {early}); EXECUTE may_read('x', {late});",
        sql::CREATE,
        sql::RAISE_ONCE,
        sql::MAY_READ
    );
    let printed = psql::run(&database, &script);
    assert!(printed.ends_with("f\nt\n"), "{printed}");
}

/// A writer moves 50 between a reader's two reads. The reader must be refused or see the true total.
#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn reader_is_refused_or_reads_one_snapshot_needs_postgres() {
    let (reader, writer, _, _) = grants().await;
    let database = Postgres::start();
    let check = format!("EXECUTE may_read('bank', {reader});");
    let read_during_transfer = |isolation: &str, before: &str, after: &str| {
        let tables = "DROP TABLE IF EXISTS fences, accounts;
            CREATE TABLE accounts (id, balance) AS VALUES (1, 100), (2, 0);";
        psql::run(&database, &format!("{tables} {};", sql::CREATE));

        let mut session = psql::Session::open(&database);
        session.send(&format!(
            "\\set QUIET on
             PREPARE may_read AS {}; BEGIN ISOLATION LEVEL {isolation}; {before}
             SELECT balance FROM accounts WHERE id = 1;",
            sql::MAY_READ
        ));
        session.wait_for_line("100");

        let transfer = format!(
            "PREPARE raise AS {}; BEGIN; EXECUTE raise('bank', {writer});
             UPDATE accounts SET balance = 50; COMMIT;",
            sql::RAISE_ONCE
        );
        psql::run(&database, &transfer);

        session.send(&format!("SELECT balance FROM accounts WHERE id = 2; {after} COMMIT;"));
        session.end()
    };

    assert_eq!(read_during_transfer("READ COMMITTED", "", &check), "100\n50\nf\n");
    assert_eq!(read_during_transfer("REPEATABLE READ", "", &check), "100\n0\nt\n");
    assert_eq!(read_during_transfer("REPEATABLE READ", &check, ""), "t\n100\n0\n");
    // This is the order that the documentation of `MAY_READ` rules out.
    assert_eq!(read_during_transfer("READ COMMITTED", &check, ""), "t\n100\n50\n");
}
