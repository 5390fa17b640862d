//! Fencing for object stores with conditional writes, such as S3.
//!
//! These stores cannot compare tokens, but they can write *only if the object is unchanged since it
//! was read*. The token is therefore kept in the object's first line, and each write is a loop:
//!
//! ```text
//!   GET object                     -> bytes and ETag, or 404
//!   open(bytes), then raise_once(seen, token) or put(seen, token)   -> Stale: stop
//!   PUT seal(token, content)          If-Match: ETag, or If-None-Match: * after a 404
//!     200: done     412 or 409: start again     no response: acquire the lock again
//! ```
//!
//! A holder's [first operation](super#the-rule) uses [`raise_once`], and its later ones use [`put`].
//! To begin with a read, rewrite the existing content with the new token. A delayed write from the
//! previous holder then finds a different `ETag` or a higher token. If a first `PUT` was applied but
//! its response was lost, the next attempt is refused, and the holder must acquire the lock again.
//!
//! **When a later write starts again, send the same content.** A client that resends a `PUT`
//! reports the copy's 412, so the object may already have your change, even if the next attempt is
//! refused. A delayed copy is harmless here, unless the holder restores the content that it replaced.
//!
//! **The token must be in the content, not the metadata.** An S3 `ETag` is a digest of the content
//! only, so a change to metadata would not make a delayed `If-Match` fail. (Azure's `ETag` and
//! Google Cloud Storage's generation change with every write.)
//!
//! # Limits
//!
//! - The store's conditional writes must be atomic. Check its documentation for `If-Match`.
//! - Readers must strip the first line with [`open`].
//! - Deleting the object loses the token. Write empty content instead.
//!
//! # Examples
//!
//! ```
//! use fencelock::{FencingToken, fenced::object::{self, Put}};
//!
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let (old, new) = (FencingToken::new(33)?, FencingToken::new(34)?);
//! let bytes = object::seal(new, b"paid");
//! assert_eq!(bytes, b"0000000000000034\npaid");
//! let opened = object::open(&bytes)?;
//! assert_eq!(opened.content, b"paid");
//! assert_eq!(object::put(Some(opened.token), new), Put::IfMatch);
//! assert_eq!(object::put(Some(opened.token), old), Put::Stale { highest: new });
//! assert_eq!(object::raise_once(Some(opened.token), new), Put::Stale { highest: new });
//! assert_eq!(object::raise_once(None, old), Put::IfNoneMatch);
//! # Ok(()) }
//! ```

use std::{error, fmt};

use fencelock_core::FencingToken;

use super::{Checked, check, digits, from_digits};

/// How to send the next `PUT`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use = "the write must be skipped if the token is stale"]
#[non_exhaustive]
pub enum Put {
    /// Send it with `If-Match` and the `ETag` that was read.
    IfMatch,
    /// Send it with `If-None-Match: *`, because the object does not exist.
    IfNoneMatch,
    /// Do not send it, because the token was rejected.
    Stale {
        /// The token in the object.
        highest: FencingToken,
    },
}

impl Put {
    fn new(seen: Option<FencingToken>, checked: Checked) -> Self {
        match checked {
            Checked::Stale { highest } => Self::Stale { highest },
            Checked::Accepted(()) if seen.is_some() => Self::IfMatch,
            Checked::Accepted(()) => Self::IfNoneMatch,
        }
    }
}

/// Decides how to send a holder's first write, whose `token` must be higher than `seen`.
///
/// `seen` is the object's current token, or `None` if it does not exist.
pub fn raise_once(seen: Option<FencingToken>, token: FencingToken) -> Put {
    Put::new(seen, super::raise_once(seen, token))
}

/// Works like [`raise_once`], but also accepts an equal token. Use it for a holder's later writes.
pub fn put(seen: Option<FencingToken>, token: FencingToken) -> Put {
    Put::new(seen, check(seen, token))
}

/// Encodes an object as a token line followed by the content.
#[must_use]
pub fn seal(token: FencingToken, content: &[u8]) -> Vec<u8> {
    let mut bytes = digits(token).into_bytes();
    bytes.push(b'\n');
    bytes.extend_from_slice(content);
    bytes
}

/// Splits an object into its token and content.
///
/// # Errors
///
/// Fails if the object does not start with a token line as written by [`seal`].
pub fn open(bytes: &[u8]) -> Result<Opened<'_>, OpenError> {
    let (head, rest) = bytes.split_at_checked(FencingToken::DIGITS).ok_or(OpenError)?;
    let token = from_digits(head).ok_or(OpenError)?;
    let content = rest.strip_prefix(b"\n").ok_or(OpenError)?;
    Ok(Opened { token, content })
}

/// A decoded object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Opened<'a> {
    /// The token of the last write.
    pub token: FencingToken,
    /// The content, without the token line.
    pub content: &'a [u8],
}

/// The error for an object that does not start with a fencing token.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct OpenError;

impl fmt::Display for OpenError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(
            "the object does not start with a fencing token line; rewrite it once with `seal` \
             while no other client is writing",
        )
    }
}

impl error::Error for OpenError {}
