//! The secret that proves ownership of a lease.

use alloc::string::String;
use core::{fmt, str::FromStr};

use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};

use crate::lower_hex;

/// A secret of 128 random bits, generated for each acquire attempt. It is enough to renew or
/// release the lease.
///
/// `Debug` and `Display` show only four characters; [`Token::reveal`] returns all of them. The
/// caller supplies the bits, because this crate has no random source.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Token([u8; 16]);

impl Token {
    /// The length in bytes.
    pub const BYTES: usize = 16;
    /// The length of the hexadecimal form.
    pub const HEX_CHARACTERS: usize = 32;

    /// Creates a token from 16 bytes, which must come from a cryptographically secure source.
    #[must_use]
    pub const fn from_bytes(bytes: [u8; Self::BYTES]) -> Self {
        Self(bytes)
    }

    /// Returns the raw bytes.
    #[must_use]
    pub const fn as_bytes(&self) -> &[u8; Self::BYTES] {
        &self.0
    }

    /// Returns the stored form, 32 lower-case hexadecimal digits.
    #[must_use]
    pub fn to_hex(&self) -> [u8; Self::HEX_CHARACTERS] {
        let mut digits = [0; Self::HEX_CHARACTERS];
        hex::encode_to_slice(self.0, &mut digits).expect("there are two digits for each byte");
        digits
    }

    /// Returns the secret as 22 characters of unpadded URL-safe base64.
    ///
    /// The Go library redislock and its dialect use this form, so the two can exchange leases.
    #[must_use]
    pub fn reveal_base64url(&self) -> String {
        URL_SAFE_NO_PAD.encode(self.0)
    }

    /// Parses the output of [`Token::reveal_base64url`].
    ///
    /// # Errors
    ///
    /// Fails on any other input, including non-zero trailing bits.
    pub fn from_base64url(text: &str) -> Result<Self, ParseTokenError> {
        let bytes = URL_SAFE_NO_PAD.decode(text).map_err(|_| ParseTokenError)?;
        bytes.try_into().map(Self).map_err(|_| ParseTokenError)
    }

    /// Returns the full secret as text. Share it only with code that may release the lock.
    #[must_use]
    pub fn reveal(&self) -> String {
        hex::encode(self.0)
    }

    /// Parses the stored form. Upper-case digits are rejected so that each token has one encoding.
    ///
    /// # Errors
    ///
    /// Fails unless the input is 32 lower-case hexadecimal digits.
    pub fn from_hex(hex: &[u8]) -> Result<Self, ParseTokenError> {
        lower_hex::decode(hex).map(Self).ok_or(ParseTokenError)
    }
}

impl FromStr for Token {
    type Err = ParseTokenError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        Self::from_hex(text.as_bytes())
    }
}

impl fmt::Display for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:02x}{:02x}…", self.0[0], self.0[1])
    }
}

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Token({self})")
    }
}

/// The error for an invalid token. It omits the input, which may contain most of a secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ParseTokenError;

impl fmt::Display for ParseTokenError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "a token must be 32 lower-case hexadecimal digits or 22 URL-safe base64 characters"
        )
    }
}

impl core::error::Error for ParseTokenError {}

#[cfg(test)]
mod tests {
    use std::{format, string::ToString};

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn text_round_trips_and_is_never_displayed(bytes in any::<[u8; 16]>()) {
            let token = Token::from_bytes(bytes);
            prop_assert_eq!(token.reveal().parse::<Token>(), Ok(token));
            let shown = format!("{token:?}{token}");
            prop_assert!(!shown.contains(&token.reveal()), "the token was displayed: {}", shown);
        }

        #[test]
        fn only_32_lowercase_hex_digits_are_parsed(text in "[0-9a-gA-F]{0,40}") {
            let ours = text.len() == 32
                && text.bytes().all(|b| matches!(b, b'0'..=b'9' | b'a'..=b'f'));
            prop_assert_eq!(text.parse::<Token>().is_ok(), ours);
        }
    }

    #[test]
    fn stored_form_is_lower_case_hexadecimal() {
        let token = Token::from_bytes(*b"\xff\xfe\xfd\x00lease of our");
        let stored = "fffefd006c65617365206f66206f7572";

        assert_eq!(token.to_hex(), stored.as_bytes());
        assert_eq!(token.reveal(), stored);
        assert_eq!(stored.to_uppercase().parse::<Token>(), Err(ParseTokenError));
    }

    #[test]
    fn display_shows_only_four_characters() {
        let token = Token::from_bytes([0xab; 16]);
        assert_eq!(token.to_string(), "abab…");
        assert_eq!(format!("{token:?}"), "Token(abab…)");
    }

    #[test]
    fn base64url_round_trips_and_invalid_input_is_rejected() {
        let token = Token::from_bytes(*b"\xff\xfe\xfd\x00lease of our");
        assert_eq!(token.reveal_base64url(), "__79AGxlYXNlIG9mIG91cg");
        assert_eq!(Token::from_base64url("__79AGxlYXNlIG9mIG91cg"), Ok(token));

        for wrong in [
            "",
            "__79AGxlYXNlIG9mIG91",
            "__79AGxlYXNlIG9mIG91c",
            "__79AGxlYXNlIG9mIG91ch",
            "__79AGxlYXNlIG9mIG91cgA",
            "__79AGxlYXNlIG9mIG91cg==",
            "//79AGxlYXNlIG9mIG91cg",
        ] {
            assert_eq!(Token::from_base64url(wrong), Err(ParseTokenError), "{wrong}");
        }
    }
}
