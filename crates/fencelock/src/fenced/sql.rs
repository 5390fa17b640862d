//! SQL statements that make SQLite or PostgreSQL reject stale holders.
//!
//! The same text works on both databases, with parameters `$1`, `$2`, ... numbered in order of
//! first use. Tokens are stored as `BIGINT`; convert them with `i64::from` and
//! [`from_number`].
//!
//! # Protecting one row
//!
//! The simplest approach is to add a token column:
//!
//! ```sql
//! CREATE TABLE invoices (id TEXT PRIMARY KEY, state TEXT NOT NULL, fence BIGINT NOT NULL DEFAULT 0);
//! UPDATE invoices SET fence = $1 WHERE id = $2 AND fence < $1 RETURNING state;  -- first operation
//! UPDATE invoices SET state = $1 WHERE id = $2 AND fence = $3;                  -- later ones
//! ```
//!
//! If the statement changes one row, the token was accepted. If it changes none, the token is stale
//! or the row does not exist. A holder's first statement on *each row* uses `<`, even if it is a
//! write. Mark rows as deleted instead of removing them, which would lose the token.
//!
//! # Protecting a transaction
//!
//! Run [`CREATE`] once. Begin a holder's first transaction with [`RAISE_ONCE`] and each later one
//! with [`CHECK_EQUAL`], and roll back if that statement changes no row. Each locks the token's row
//! until the transaction ends, so a concurrent transaction waits for the commit before its check.
//! This is safe at every isolation level. Above READ COMMITTED, PostgreSQL may report a
//! serialization failure instead; retry the transaction from its first statement.
//!
//! **The first transaction must commit, even if it only reads.** A rollback undoes the raise, and
//! ORMs roll back a session that you close without committing.
//!
//! A reader of a [read-write lock](crate::RwLock) runs [`MAY_READ`] after its last read.
//!
//! In SQLite, start writing transactions with `BEGIN IMMEDIATE`.
//!
//! # Limits
//!
//! - Statements without the check, including manual repairs, are not fenced.
//! - The token is only as durable as the database. With `synchronous_commit = off`, or
//!   `synchronous = NORMAL` in SQLite, a power failure can lose both the token and its write. A
//!   stale holder can then be accepted.
//! - Replicas can lag, so a holder must read from the primary.
//!
//! # Examples
//!
//! A withdrawal from a row that has a token column:
//!
//! ```
//! use rusqlite::{Connection, OptionalExtension};
//!
//! /// Returns `false` if the token was refused or the account does not exist.
//! fn withdraw(database: &Connection, account: i64, token: i64) -> rusqlite::Result<bool> {
//!     let first = "UPDATE accounts SET fence = $1 WHERE id = $2 AND fence < $1 RETURNING balance";
//!     let balance = database.query_one(first, (token, account), |row| row.get::<_, i64>(0));
//!     let Some(balance) = balance.optional()? else {
//!         return Ok(false);
//!     };
//!
//!     let later = "UPDATE accounts SET balance = $1 WHERE id = $2 AND fence = $3";
//!     Ok(database.execute(later, (balance - 30, account, token))? == 1)
//! }
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let database = Connection::open_in_memory()?;
//! database.execute_batch(
//!     "CREATE TABLE accounts
//!          (id BIGINT PRIMARY KEY, balance BIGINT, fence BIGINT NOT NULL DEFAULT 0);
//!      INSERT INTO accounts (id, balance) VALUES (42, 100);",
//! )?;
//! let locks = fencelock::connect("memory:").await?;
//!
//! let guard = locks.mutex("account:42").require_fencing().lock().await?;
//! let token = i64::from(guard.fencing_token().expect("fencing is required"));
//! assert!(withdraw(&database, 42, token)?);
//! assert!(!withdraw(&database, 42, token)?); // A second holder of this token is refused.
//! guard.release().await;
//! # Ok(()) }
//! ```
//!
//! Transactions that keep their token in a table of its own:
//!
//! ```
//! use fencelock::{FencingToken, fenced::sql};
//!
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let mut database = rusqlite::Connection::open_in_memory()?;
//! database.execute(sql::CREATE, [])?;
//! database.execute("CREATE TABLE notes (text TEXT)", [])?;
//!
//! let mut note = |raise: &str, token: FencingToken, text: &str| -> rusqlite::Result<bool> {
//!     use rusqlite::TransactionBehavior::Immediate;
//!     let transaction = database.transaction_with_behavior(Immediate)?;
//!     let raised = transaction.execute(raise, ("invoice:42", i64::from(token)))?;
//!     if raised == 0 {
//!         return Ok(false);
//!     }
//!     transaction.execute("INSERT INTO notes VALUES ($1)", [text])?;
//!     transaction.commit()?;
//!     Ok(true)
//! };
//! let (old, new) = (FencingToken::new(33)?, FencingToken::new(34)?);
//! assert!(note(sql::RAISE_ONCE, new, "the holder's first note")?);
//! assert!(note(sql::CHECK_EQUAL, new, "its second note")?);
//! assert!(!note(sql::CHECK_EQUAL, old, "by a stale holder")?);
//! assert!(!note(sql::RAISE_ONCE, new, "by another holder with the same token")?);
//! # Ok(()) }
//! ```

use fencelock_core::{FencingToken, FencingTokenError};

use crate::types::SharedToken;

/// Creates the table `fences`, which has one row per protected resource.
pub const CREATE: &str = "\
CREATE TABLE IF NOT EXISTS fences (
    name TEXT PRIMARY KEY,
    token BIGINT NOT NULL CHECK (token BETWEEN 1 AND 9007199254740991)
)";

/// Records token `$2` for the resource named `$1`, as a holder's
/// [first operation](super#the-rule).
///
/// It changes one row if the token is higher than the stored one, and none otherwise. If it changes
/// none, stop even if [`HIGHEST`] returns your token, because another holder may have stored that.
pub const RAISE_ONCE: &str = "\
INSERT INTO fences (name, token) VALUES ($1, $2)
ON CONFLICT (name) DO UPDATE SET token = excluded.token WHERE fences.token < excluded.token";

/// Checks that the resource named `$1` has token `$2`, as a holder's later operation.
///
/// It changes one row if so, and none otherwise. It is an `UPDATE` so that it locks that row, and
/// no other holder can begin before this transaction ends.
pub const CHECK_EQUAL: &str = "UPDATE fences SET token = token WHERE name = $1 AND token = $2";

/// Selects the highest token of the resource named `$1`. Do not use it to authorise a write.
pub const HIGHEST: &str = "SELECT token FROM fences WHERE name = $1";

/// Checks whether the reader with [number](shared_number) `$2` may read the resource named `$1`.
///
/// It returns one row, true (1) or false (0), and writes nothing. Run it **after the last read**,
/// and discard what you read if it returns false. It may come earlier only in a transaction that
/// reads one snapshot: in SQLite, or under REPEATABLE READ or SERIALIZABLE. At PostgreSQL's default
/// isolation level, a statement after the check can see a newer writer's changes.
pub const MAY_READ: &str = "\
SELECT NOT EXISTS (SELECT 1 FROM fences WHERE name = $1 AND token > $2)";

/// Converts a reader's token for [`MAY_READ`]. Do not pass the result to other statements.
#[must_use]
pub fn shared_number(token: SharedToken) -> i64 {
    token.as_u64().cast_signed()
}

/// Converts a token to a `BIGINT`.
#[must_use]
pub fn number(token: FencingToken) -> i64 {
    token.into()
}

/// Converts a stored `BIGINT` to a token.
///
/// # Errors
///
/// Fails if the number is out of range. That includes 0, which a column has before its first token.
pub fn from_number(number: i64) -> Result<FencingToken, FencingTokenError> {
    // A negative number fails in the same way as zero.
    let unsigned = u64::try_from(number).unwrap_or(0);
    FencingToken::new(unsigned)
}
