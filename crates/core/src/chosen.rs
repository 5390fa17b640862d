//! A token that the caller chooses, so that it can re-take its lock after a restart.

use alloc::{sync::Arc, vec::Vec};
use core::{fmt, str::FromStr};

use crate::Token;

/// A caller-chosen identity of 1 to 1,024 arbitrary bytes: `Options.Token` in bsm/redislock.
///
/// Any client that knows it can take over a lock that was acquired with it, so it must belong to
/// one running process at a time. `Debug` shows only its length.
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct ChosenToken(Arc<[u8]>);

impl ChosenToken {
    /// The maximum length in bytes.
    pub const MAX_BYTES: usize = 1024;

    /// Follows a chosen token in a redislock value and introduces the attempt's random [`Token`].
    /// Values with raw metadata, and those written by Go, do not contain it.
    pub const SEPARATOR: &str = "\n!attempt=";

    /// Creates a token from the given bytes.
    ///
    /// # Errors
    /// Fails if `bytes` is empty or longer than [`ChosenToken::MAX_BYTES`].
    pub fn new(bytes: impl Into<Vec<u8>>) -> Result<Self, ChosenTokenError> {
        let bytes = bytes.into();
        match bytes.len() {
            1..=Self::MAX_BYTES => Ok(Self(bytes.into())),
            length => Err(ChosenTokenError { length }),
        }
    }

    /// Returns the token's bytes.
    #[must_use]
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// Splits a redislock value into the chosen token, the attempt's token and the remaining
    /// metadata. Returns `None` if the value has no [separator](ChosenToken::SEPARATOR).
    #[must_use]
    pub fn split(value: &[u8]) -> Option<(&[u8], Token, &[u8])> {
        let separator = Self::SEPARATOR.as_bytes();
        let at = value.windows(separator.len()).rposition(|window| window == separator)?;
        let chosen = &value[..at];
        let after_separator = &value[at + separator.len()..];

        let (hex, rest) = after_separator.split_at_checked(Token::HEX_CHARACTERS)?;
        let attempt = Token::from_hex(hex).ok()?;
        Some((chosen, attempt, rest))
    }

    /// Returns whether a redislock value carries this token. Without a separator the end of the
    /// stored token is unknown, so a prefix matches, as it does in Go.
    #[must_use]
    pub fn matches(&self, value: &[u8]) -> bool {
        match Self::split(value) {
            Some((token, ..)) => token == self.as_bytes(),
            None => value.starts_with(self.as_bytes()),
        }
    }
}

impl FromStr for ChosenToken {
    type Err = ChosenTokenError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        Self::new(text)
    }
}

impl fmt::Debug for ChosenToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ChosenToken({} bytes)", self.0.len())
    }
}

/// The error returned for an empty or oversized [`ChosenToken`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ChosenTokenError {
    length: usize,
}

impl fmt::Display for ChosenTokenError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let max = ChosenToken::MAX_BYTES;
        write!(f, "a chosen token must have 1 to {max} bytes, not {}", self.length)
    }
}

impl core::error::Error for ChosenTokenError {}
