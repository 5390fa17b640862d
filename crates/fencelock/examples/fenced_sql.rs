//! SQLite rejects writes from a holder that was paused past its lease, using both a token column
//! and a token table. For PostgreSQL, see `fenced_postgres`.
//!
//! Run `cargo run --example fenced_sql`. Locks use `REDIS_URL` if set, or a local file.

use fencelock::{
    FencingToken,
    fenced::sql::{self, number},
};
use rusqlite::{Connection, TransactionBehavior::Immediate};

mod paused;

#[tokio::main]
async fn main() -> paused::Outcome {
    example(&paused::store()).await
}

/// Runs with the locks in `store` and the protected rows in memory.
pub(crate) async fn example(store: &str) -> paused::Outcome {
    let locks = fencelock::connect(store).await?;

    let mut database = Connection::open_in_memory()?;
    database.execute_batch(
        "CREATE TABLE invoices (
             id TEXT PRIMARY KEY, state TEXT NOT NULL, fence BIGINT NOT NULL DEFAULT 0);
         CREATE TABLE postings (amount INTEGER NOT NULL);
         INSERT INTO invoices (id, state) VALUES ('42', 'new');",
    )?;
    database.execute(sql::CREATE, [])?;

    let first = paused::about_to_be_paused(&locks).await?;
    let old = first.fencing_token().ok_or("a native lock has fencing tokens")?;
    assert_eq!(raise_and_read(&database, old)?.as_deref(), Some("new"));
    assert!(set_state(&database, old, "drafted")?);
    assert!(post(&mut database, sql::RAISE_ONCE, old, 1)?);
    println!("holder {old} writes, checks its guard and is paused");

    let second = paused::next_holder(&locks).await?;
    let new = second.fencing_token().ok_or("a native lock has fencing tokens")?;
    // The row and the ledger each store a token, so each needs a first operation.
    assert!(!set_state(&database, new, "too early")?);
    assert!(!post(&mut database, sql::CHECK_EQUAL, new, 10)?);
    assert_eq!(raise_and_read(&database, new)?.as_deref(), Some("drafted"));
    assert!(post(&mut database, sql::RAISE_ONCE, new, 10)?);
    println!("holder {new} acquires the lock, reads and posts an amount");

    assert!(!set_state(&database, old, "paid")?);
    assert!(!post(&mut database, sql::CHECK_EQUAL, old, 100)?);
    println!("the first holder resumes, and both of its writes are rejected");

    assert_eq!(raise_and_read(&database, new)?, None);
    assert!(!post(&mut database, sql::RAISE_ONCE, new, 1_000)?);
    println!("a third holder that a failover gave the same token is rejected too");

    assert!(set_state(&database, new, "sent")?);
    assert!(post(&mut database, sql::CHECK_EQUAL, new, 20)?);
    let posted: i64 =
        database.query_row("SELECT sum(amount) FROM postings", [], |row| row.get(0))?;
    assert_eq!(posted, 31);
    println!("the second holder's write is accepted");

    second.release().await;
    drop(first);
    locks.close().await;
    Ok(())
}

/// Updates the row, as a holder's later operation. Returns `false` if the token is stale.
fn set_state(database: &Connection, token: FencingToken, state: &str) -> rusqlite::Result<bool> {
    let update = "UPDATE invoices SET state = $1 WHERE id = $2 AND fence = $3";
    let changed_rows = database.execute(update, (state, "42", number(token)))?;
    Ok(changed_rows == 1)
}

/// Reads the row, as a holder's first operation. Returns `None` if the token is stale.
fn raise_and_read(database: &Connection, token: FencingToken) -> rusqlite::Result<Option<String>> {
    let raise = "UPDATE invoices SET fence = $1 WHERE id = $2 AND fence < $1 RETURNING state";
    let mut statement = database.prepare(raise)?;
    let mut rows = statement.query((number(token), "42"))?;
    let state = rows.next()?.map(|row| row.get(0)).transpose();

    // Read all rows, because SQLite commits the change on the last step.
    assert!(rows.next()?.is_none(), "one row has this id");
    state
}

/// Runs a transaction that is fenced by its first statement. Returns `true` if it committed.
///
/// `raise` is `RAISE_ONCE` in a holder's first transaction, and `CHECK_EQUAL` in its later ones.
fn post(
    database: &mut Connection,
    raise: &str,
    token: FencingToken,
    amount: i64,
) -> rusqlite::Result<bool> {
    let transaction = database.transaction_with_behavior(Immediate)?;
    let changed_rows = transaction.execute(raise, ("ledger", number(token)))?;
    if changed_rows == 0 {
        return Ok(false);
    }

    transaction.execute("INSERT INTO postings VALUES ($1)", [amount])?;
    transaction.commit()?;
    Ok(true)
}
