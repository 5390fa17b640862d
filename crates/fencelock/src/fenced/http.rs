//! Sends and checks fencing tokens in an HTTP header.
//!
//! ```text
//!   PUT /invoice/42                      -> 204    token recorded, write applied
//!   Fencing-Token: 1764542000123456
//!
//!   PUT /invoice/42                      -> 412    stale token, write rejected
//!   Fencing-Token: 1764541000000000         Fencing-Token: 1764542000123456
//! ```
//!
//! | Request | Response |
//! |---|---|
//! | No token | 428 Precondition Required |
//! | A malformed token, or several | 400 Bad Request |
//! | A token below the highest | 412 Precondition Failed, with the highest token in the header |
//! | Any other token | The normal response |
//!
//! The status is 412 because the token is a precondition, and because some clients retry 409. On
//! the client, [`stale`] accepts either status if the response has the header.
//!
//! The service must store the highest token of each resource durably, and must check it, update it
//! and write atomically. Use an [`sql`](super::sql) transaction, a [`file`](mod@super::file), or
//! [`check`](super::check) inside your own critical section.
//!
//! # Limits
//!
//! - Calls to downstream services are unprotected unless the header is forwarded.
//! - A request that a proxy duplicates is accepted twice. Use an idempotency key as well.
//! - A fencing token is not a secret or a credential. It guards against faults, not attackers.
//!
//! # Examples
//!
//! ```
//! use fencelock::{FencingToken, fenced::{Checked, http}};
//!
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let (old, new) = (FencingToken::new(33)?, FencingToken::new(34)?);
//! // The client:
//! assert_eq!(format!("{}: {}", http::HEADER, http::value(old)), "Fencing-Token: 33");
//! // The service, which has seen 34:
//! let token = http::token(["33"])?;
//! assert_eq!(fencelock::fenced::check(Some(new), token), Checked::Stale { highest: new });
//! assert_eq!(http::token([""; 0]).unwrap_err().status(), 428);
//! // The client again:
//! assert_eq!(http::stale(old, http::STALE, ["34"]), Some(new));
//! # Ok(()) }
//! ```

use std::{error, fmt};

use fencelock_core::FencingToken;

/// The header name. HTTP header names are case-insensitive.
pub const HEADER: &str = "Fencing-Token";

/// The response status for a stale token, 412 Precondition Failed.
pub const STALE: u16 = 412;

/// Formats a token as a header value.
#[must_use]
pub fn value(token: FencingToken) -> String {
    token.to_string()
}

/// Parses a request's token. Pass the values of *all* headers named [`HEADER`].
///
/// # Errors
///
/// Fails if the token is missing, repeated or malformed. Respond with [`HeaderError::status`].
pub fn token<I>(values: I) -> Result<FencingToken, HeaderError>
where
    I: IntoIterator,
    I::Item: AsRef<[u8]>,
{
    let mut values = values.into_iter();
    let only = values.next().ok_or(HeaderError::Missing)?;
    // Reject multiple values, because another component might pick a different one.
    if values.next().is_some() {
        return Err(HeaderError::Repeated);
    }

    let text = only.as_ref().trim_ascii();
    if text.len() > FencingToken::DIGITS {
        return Err(HeaderError::Malformed);
    }

    let text = std::str::from_utf8(text).map_err(|_| HeaderError::Malformed)?;
    text.parse().map_err(|_| HeaderError::Malformed)
}

/// Returns the service's highest token if a response rejects `sent` as stale.
///
/// That requires status 412 or 409 and a higher token in the header. Any other response returns
/// `None`.
pub fn stale<I>(sent: FencingToken, status: u16, values: I) -> Option<FencingToken>
where
    I: IntoIterator,
    I::Item: AsRef<[u8]>,
{
    const CONFLICT: u16 = 409;

    let highest = token(values).ok()?;
    let is_rejection = matches!(status, STALE | CONFLICT);
    if is_rejection && highest > sent { Some(highest) } else { None }
}

/// The error for a request without a usable token.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum HeaderError {
    /// The header is missing.
    Missing,
    /// The request has more than one token.
    Repeated,
    /// The value is not a valid token.
    Malformed,
}

impl HeaderError {
    /// Returns the HTTP status to respond with.
    #[must_use]
    pub const fn status(self) -> u16 {
        match self {
            Self::Missing => 428,
            Self::Repeated | Self::Malformed => 400,
        }
    }
}

impl fmt::Display for HeaderError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Missing => "no Fencing-Token header: send the fencing token of the lock",
            Self::Repeated => "more than one Fencing-Token header: send one",
            Self::Malformed => {
                "the Fencing-Token header is not a fencing token: send up to 16 decimal digits"
            }
        })
    }
}

impl error::Error for HeaderError {}
