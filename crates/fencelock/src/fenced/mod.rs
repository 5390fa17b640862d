//! Helpers that let a protected resource check fencing tokens.
//!
//! A holder can be paused, by garbage collection, a suspended machine or a slow disk, between
//! checking [`Guard::is_valid`](crate::Guard::is_valid) and writing. By the time it resumes,
//! another client may hold the lock. No lock can prevent that write, but the resource can reject
//! it:
//!
//! ```text
//!   holder A, token 33   acquire .. check .. (paused) ........................ write 33 -> refused
//!   holder B, token 34                          acquire .. write 34 -> accepted
//!   resource, highest    33                                34                 34
//! ```
//!
//! **The rule** ([`check`]): store the highest token seen, reject lower tokens, and accept equal or
//! higher ones, atomically with the write. Equal tokens are accepted because all writes under one
//! grant use the same token.
//!
//! | Module | Resource |
//! |---|---|
//! | [`redis`] | A hash in Redis or Valkey |
//! | [`sql`] | Rows in SQLite or PostgreSQL |
//! | [`file`](mod@file) | A local file |
//! | [`object`] | An object store with conditional writes |
//! | [`http`] | An HTTP service |
//!
//! Except for `file`, these modules provide only scripts, statements and pure functions, so they
//! work with any client library. The examples in `crates/fencelock/examples/fenced_*.rs` show each
//! one rejecting a paused holder.
//!
//! # Fence before reading
//!
//! A new holder must record its token at the resource *before it reads*, using `READ`, `RAISE` or
//! `read`. Otherwise, a delayed write from the previous holder can land between the new holder's
//! read and its first write, which is then based on stale data.
//!
//! # Readers
//!
//! The resource stores only writers' tokens. A reader of a [read-write lock](crate::RwLock) has a
//! [`SharedToken`], which the write helpers do not accept. [`check_read`], [`redis::READ_SHARED`]
//! and [`sql::MAY_READ`] reject a reader below the stored token and never raise it. Semaphore
//! permits cannot be fenced.
//!
//! # Requirements
//!
//! - The resource stores the highest token as *durably* as the data. After losing it, the resource
//!   accepts whichever token comes next.
//! - Every write goes through the check. Other writes are neither rejected nor detected.
//! - All tokens for a resource come from *one name in one store*, because tokens of different names
//!   are not comparable. When replacing a store, pass the resource's highest token to
//!   [`Mutex::floor`](crate::Mutex::floor).
//! - The dialect has fencing tokens. Enforce this with
//!   [`Mutex::require_fencing`](crate::Mutex::require_fencing).
//!
//! # Limits
//!
//! - Side effects outside the resource, such as a sent email, are not protected.
//! - A write after the lease has ended is accepted until the resource sees a higher token. It
//!   cannot overwrite a newer holder's data.
//! - A duplicated write is accepted twice, because both copies have the same token. Use an
//!   idempotency key or [`sql::RAISE_ONCE`].
//! - With asynchronous replication, a failover can give two holders the same token, and these
//!   checks then take them for one holder. `SAFETY.md` says how to prevent that.
//! - Reads are protected only if they also send the token.

use fencelock_core::FencingToken;

use crate::types::SharedToken;

pub mod file;
pub mod http;
pub mod object;
pub mod redis;
pub mod sql;

/// The result of checking a fencing token.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use = "the operation may have been rejected as stale"]
pub enum Checked<T = ()> {
    /// No higher token has been seen, so the operation was performed.
    Accepted(T),
    /// A higher token has been seen. The operation was rejected, and the caller has lost the lock.
    Stale {
        /// The highest token seen. If the lock store has lost its data, pass this to
        /// [`Mutex::floor`](crate::Mutex::floor).
        highest: FencingToken,
    },
}

impl<T> Checked<T> {
    /// Returns the operation's result, or `None` if the token was stale.
    #[must_use]
    pub fn accepted(self) -> Option<T> {
        match self {
            Self::Accepted(value) => Some(value),
            Self::Stale { .. } => None,
        }
    }

    /// Returns `true` if the token was rejected as stale.
    #[must_use]
    pub const fn is_stale(&self) -> bool {
        matches!(self, Self::Stale { .. })
    }
}

/// Checks whether `token` may write to a resource whose highest token so far is `highest`.
///
/// Use this to fence your own resource. The check, the update of the stored token and the write
/// must be *atomic*, for example in one transaction or critical section. Otherwise another writer
/// can get in between.
///
/// # Examples
///
/// ```
/// use fencelock::{FencingToken, fenced::{Checked, check}};
///
/// # fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let (old, new) = (FencingToken::new(33)?, FencingToken::new(34)?);
/// assert_eq!(check(None, old), Checked::Accepted(()));
/// assert_eq!(check(Some(old), new), Checked::Accepted(()));
/// assert_eq!(check(Some(new), new), Checked::Accepted(()));
/// assert_eq!(check(Some(new), old), Checked::Stale { highest: new });
/// # Ok(()) }
/// ```
pub fn check(highest: Option<FencingToken>, token: FencingToken) -> Checked {
    match highest {
        Some(highest) if highest > token => Checked::Stale { highest },
        _ => Checked::Accepted(()),
    }
}

/// Checks whether a reader may read a resource whose highest *writer* token is `highest`.
///
/// A reader older than the latest writer is rejected, because the data has changed since its grant.
/// Do not store the reader's token. This check does not stop a stale writer from writing
/// afterwards; only a newer writer's recorded token does that.
///
/// # Examples
///
/// ```
/// use fencelock::fenced::{Checked, check_read};
///
/// # async fn example() -> Result<(), fencelock::Error> {
/// let locks = fencelock::connect("memory:").await?;
/// let lock = locks.rwlock("catalogue");
/// let early = lock.read().await?;
/// let before = early.shared_token().expect("a number");
/// drop(early);
/// let writer = lock.write().await?;
/// let highest = writer.fencing_token();
/// let late = writer.downgrade().await?;
/// assert!(check_read(highest, before).is_stale());
/// assert_eq!(check_read(highest, late.shared_token().expect("a number")), Checked::Accepted(()));
/// # Ok(()) }
/// # tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(example()).unwrap();
/// ```
pub fn check_read(highest: Option<FencingToken>, token: SharedToken) -> Checked {
    check(highest, token.number())
}

/// Formats a token as 16 zero-padded digits.
///
/// In this form, tokens sort correctly as text and need no conversion to floating point.
///
/// # Examples
///
/// ```
/// use fencelock::{FencingToken, fenced::{digits, from_digits}};
///
/// # fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let token = FencingToken::new(1_764_542_000_123_456)?;
/// assert_eq!(digits(token), "1764542000123456");
/// assert_eq!(digits(FencingToken::new(7)?), "0000000000000007");
/// assert_eq!(from_digits(b"0000000000000007"), Some(FencingToken::new(7)?));
/// assert_eq!(from_digits(b"7"), None);
/// # Ok(()) }
/// ```
#[must_use]
pub fn digits(token: FencingToken) -> String {
    format!("{:0width$}", token.as_u64(), width = FencingToken::DIGITS)
}

/// Parses the output of [`digits`], returning `None` for any other input.
#[must_use]
pub fn from_digits(text: &[u8]) -> Option<FencingToken> {
    if text.len() != FencingToken::DIGITS {
        return None;
    }
    let digits = std::str::from_utf8(text).ok()?;
    digits.parse().ok()
}
