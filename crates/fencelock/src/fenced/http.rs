//! Sends and checks fencing tokens in an HTTP header.
//!
//! ```text
//!   POST /invoice/42/read                          -> 200    token raised, invoice returned
//!   Fencing-Token: 1764542000123456; raise-once
//!
//!   PUT /invoice/42                                -> 204    write applied
//!   Fencing-Token: 1764542000123456
//!
//!   PUT /invoice/42                                -> 412    stale token, write rejected
//!   Fencing-Token: 1764541000000000                   Fencing-Token: 1764542000123456
//! ```
//!
//! `; raise-once` marks a holder's [first operation](super#the-rule). [`Precondition`] formats,
//! parses and checks both forms of the header.
//!
//! | Request | Response |
//! |---|---|
//! | No token | 428 Precondition Required |
//! | A malformed token, or several | 400 Bad Request |
//! | A token below the highest, or equal to it with `; raise-once` | 412 Precondition Failed, with the highest token in the header |
//! | Any other token | The normal response |
//!
//! The status is 412 because the token is a precondition, and because some clients retry 409. On
//! the client, [`Precondition::stale`] accepts either status if the response has the header.
//!
//! The service must store the highest token of each resource durably, and must check it, update it
//! and write atomically. Use an [`sql`](super::sql) transaction, a [`file`](mod@super::file), or
//! [`Precondition::check`] inside your own critical section. To notice a missing first operation,
//! check later ones with [`check_equal`](super::check_equal) instead.
//!
//! # Limits
//!
//! - A service that parses the header with [`token`] answers a first operation with 400, so that it
//!   cannot accept one without the strict check. Update the service before its clients. A lenient
//!   parser, such as JavaScript's `parseInt`, would ignore the parameter instead.
//! - No cache or replica may answer a first operation or a holder's read. Prefer `POST` to `GET`.
//! - Calls to downstream services are unprotected unless the header is forwarded.
//! - No client or proxy may [resend](super#requirements) a later request, as many do with `PUT`.
//! - A fencing token is not a secret or a credential. It guards against faults, not attackers.
//!
//! # Examples
//!
//! ```
//! use fencelock::{FencingToken, fenced::{Checked, http::{self, Precondition}}};
//!
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let token = FencingToken::new(34)?;
//! // The client:
//! let first = Precondition::RaiseOnce(token);
//! assert_eq!(format!("{}: {first}", http::HEADER), "Fencing-Token: 34; raise-once");
//! // The service, where another holder has already stored 34:
//! let received = Precondition::parse(["34; raise-once"])?;
//! assert_eq!(received.check(Some(token)), Checked::Stale { highest: token });
//! assert_eq!(Precondition::parse([""; 0]).unwrap_err().status(), 428);
//! // The client again:
//! assert_eq!(first.stale(http::STALE, ["34"]), Some(token));
//! # Ok(()) }
//! ```

use std::{error, fmt};

use fencelock_core::FencingToken;

use super::{Checked, check, raise_once};

/// The header name. HTTP header names are case-insensitive.
pub const HEADER: &str = "Fencing-Token";

/// The response status for a stale token, 412 Precondition Failed.
pub const STALE: u16 = 412;

/// The parameter that follows the token of a first operation.
const RAISE_ONCE: &str = "raise-once";

/// A request's token and the check that it asks for. It displays as the header's value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Precondition {
    /// A holder's first operation, whose token must be higher than the stored one.
    RaiseOnce(FencingToken),
    /// A holder's *later* operation, and never its first, which is [`RaiseOnce`](Self::RaiseOnce).
    /// Its token must be at least the stored one.
    Raise(FencingToken),
}

impl Precondition {
    /// Parses a request's header. Pass the values of *all* headers named [`HEADER`].
    ///
    /// # Errors
    ///
    /// Fails if the header is missing, repeated or malformed. Respond with
    /// [`HeaderError::status`].
    pub fn parse<I>(values: I) -> Result<Self, HeaderError>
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

        let text = std::str::from_utf8(only.as_ref()).map_err(|_| HeaderError::Malformed)?;
        let Some((number, parameter)) = text.split_once(';') else {
            return parse_number(text).map(Self::Raise);
        };
        if !parameter.trim_ascii().eq_ignore_ascii_case(RAISE_ONCE) {
            return Err(HeaderError::Malformed);
        }
        parse_number(number).map(Self::RaiseOnce)
    }

    /// Returns the token, which the service stores if it accepts the request.
    #[must_use]
    pub const fn token(self) -> FencingToken {
        match self {
            Self::RaiseOnce(token) | Self::Raise(token) => token,
        }
    }

    /// Checks the request against the resource's `highest` token, with [`raise_once`] or [`check`].
    pub fn check(self, highest: Option<FencingToken>) -> Checked {
        match self {
            Self::RaiseOnce(token) => raise_once(highest, token),
            Self::Raise(token) => check(highest, token),
        }
    }

    /// Returns the service's highest token if a response rejects this precondition.
    ///
    /// Pass the response's status and the values of its headers named [`HEADER`]. A rejection has
    /// status 412 or 409, and a token against which [`Precondition::check`] fails. Any other
    /// response returns `None`.
    pub fn stale<I>(self, status: u16, values: I) -> Option<FencingToken>
    where
        I: IntoIterator,
        I::Item: AsRef<[u8]>,
    {
        const CONFLICT: u16 = 409;

        let highest = token(values).ok()?;
        let is_rejection = matches!(status, STALE | CONFLICT);
        let is_stale = self.check(Some(highest)).is_stale();
        (is_rejection && is_stale).then_some(highest)
    }
}

impl fmt::Display for Precondition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::RaiseOnce(token) => write!(f, "{token}; {RAISE_ONCE}"),
            Self::Raise(token) => write!(f, "{token}"),
        }
    }
}

fn parse_number(text: &str) -> Result<FencingToken, HeaderError> {
    let text = text.trim_ascii();
    if text.len() > FencingToken::DIGITS {
        return Err(HeaderError::Malformed);
    }
    text.parse().map_err(|_| HeaderError::Malformed)
}

/// Formats a token as the header value of a response, or of a holder's later operation.
#[must_use]
pub fn value(token: FencingToken) -> String {
    token.to_string()
}

/// Parses a header that has only a token. A service needs [`Precondition::parse`] instead, which
/// also accepts a first operation.
///
/// # Errors
///
/// Fails if the token is missing, repeated or malformed, or has `; raise-once`.
pub fn token<I>(values: I) -> Result<FencingToken, HeaderError>
where
    I: IntoIterator,
    I::Item: AsRef<[u8]>,
{
    match Precondition::parse(values)? {
        Precondition::Raise(token) => Ok(token),
        // The caller would check it as a later operation.
        Precondition::RaiseOnce(_) => Err(HeaderError::Malformed),
    }
}

/// Calls [`Precondition::stale`] for a later operation with the token `sent`.
pub fn stale<I>(sent: FencingToken, status: u16, values: I) -> Option<FencingToken>
where
    I: IntoIterator,
    I::Item: AsRef<[u8]>,
{
    Precondition::Raise(sent).stale(status, values)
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
                "the Fencing-Token header is not a fencing token: send up to 16 decimal digits; \
                 if it has `; raise-once`, keep that, and make sure that the service supports it"
            }
        })
    }
}

impl error::Error for HeaderError {}
