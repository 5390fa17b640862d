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
//! UPDATE invoices SET fence = $1 WHERE id = $2 AND fence <= $1 RETURNING state;  -- first read
//! UPDATE invoices SET state = $1, fence = $2 WHERE id = $3 AND fence <= $2;      -- every write
//! ```
//!
//! If the statement changes one row, the token was accepted. If it changes none, the token is stale
//! or the row does not exist. Mark rows as deleted instead of removing them, which would lose the
//! token.
//!
//! **`<=` or `<`.** All writes under one grant use the same token, so `<=` allows several writes.
//! With `<`, each grant can write only *once*. A write resent after a lost reply then changes no
//! row, and finds its own token in the column.
//!
//! # Protecting a transaction
//!
//! Run [`CREATE`] once. Make [`RAISE`] the *first* statement of every writing transaction, and roll
//! back if it changes no row. It locks the token's row until the transaction ends, so a later
//! transaction with a higher token waits for the commit, and one with a lower token is rejected.
//! This is safe at every isolation level. Above READ COMMITTED, PostgreSQL may report a
//! serialization failure instead; retry the transaction as usual.
//!
//! A reader of a [read-write lock](crate::RwLock) runs [`MAY_READ`] in the same transaction as its
//! reads.
//!
//! In SQLite, start transactions with `BEGIN IMMEDIATE`.
//!
//! # Limits
//!
//! - Statements without the check, including manual repairs, are not fenced.
//! - A retry by a pool or driver resends the same token. See `<` above.
//! - The token is only as durable as the database. With `synchronous_commit = off`, or
//!   `synchronous = NORMAL` in SQLite, a power failure can lose both the token and its write. A
//!   stale holder can then be accepted.
//! - Replicas can lag, so a new holder's first read must go to the primary, after [`RAISE`].
//!
//! # Examples
//!
//! ```
//! use fencelock::{FencingToken, fenced::sql};
//!
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let mut database = rusqlite::Connection::open_in_memory()?;
//! database.execute(sql::CREATE, [])?;
//! database.execute("CREATE TABLE notes (text TEXT)", [])?;
//!
//! let mut note = |token: FencingToken, text: &str| -> rusqlite::Result<bool> {
//!     use rusqlite::TransactionBehavior::Immediate;
//!     let transaction = database.transaction_with_behavior(Immediate)?;
//!     let raised = transaction.execute(sql::RAISE, ("invoice:42", i64::from(token)))?;
//!     if raised == 0 {
//!         return Ok(false);
//!     }
//!     transaction.execute("INSERT INTO notes VALUES ($1)", [text])?;
//!     transaction.commit()?;
//!     Ok(true)
//! };
//! assert!(note(FencingToken::new(34)?, "by the holder")?);
//! assert!(!note(FencingToken::new(33)?, "by a stale holder")?);
//! # Ok(()) }
//! ```

use fencelock_core::{FencingToken, FencingTokenError};

use crate::types::SharedToken;

/// Creates the token table, which has one row per protected resource.
pub const CREATE: &str = "\
CREATE TABLE IF NOT EXISTS fences (
    name TEXT PRIMARY KEY,
    token BIGINT NOT NULL CHECK (token BETWEEN 1 AND 9007199254740991)
)";

/// Records token `$2` for the resource named `$1`. It changes one row if the token is accepted, and
/// none if it is stale.
pub const RAISE: &str = "\
INSERT INTO fences (name, token) VALUES ($1, $2)
ON CONFLICT (name) DO UPDATE SET token = excluded.token WHERE fences.token <= excluded.token";

/// Works like [`RAISE`], but accepts each token only once.
///
/// Use it for a transaction that must not be repeated after a lost commit reply. If it changes no
/// row and [`HIGHEST`] returns your token, the transaction has already committed. That assumes
/// that no other holder has [the same token](super#limits).
pub const RAISE_ONCE: &str = "\
INSERT INTO fences (name, token) VALUES ($1, $2)
ON CONFLICT (name) DO UPDATE SET token = excluded.token WHERE fences.token < excluded.token";

/// Selects the highest token of the resource named `$1`. Do not use it to authorise a write.
pub const HIGHEST: &str = "SELECT token FROM fences WHERE name = $1";

/// Checks whether the reader with [number](shared_number) `$2` may read the resource named `$1`.
///
/// It returns one row, true (1) or false (0), and writes nothing. Run it in the same transaction as
/// the reads.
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
/// Fails if the number is out of range.
pub fn from_number(number: i64) -> Result<FencingToken, FencingTokenError> {
    // A negative number fails in the same way as zero.
    let unsigned = u64::try_from(number).unwrap_or(0);
    FencingToken::new(unsigned)
}
