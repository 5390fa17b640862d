//! The secret that proves ownership of a lease.

use alloc::string::String;
use core::{fmt, str::FromStr};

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
        // With no lookup table, the compiler can vectorise the loop.
        const fn digit(half: u8) -> u8 {
            const GAP_BEFORE_LETTERS: u8 = b'a' - b'9' - 1;
            let gap = if half > 9 { GAP_BEFORE_LETTERS } else { 0 };
            b'0' + half + gap
        }

        let mut hex = [0; Self::HEX_CHARACTERS];
        for (index, byte) in self.0.into_iter().enumerate() {
            let high = byte >> 4;
            let low = byte & 0x0f;
            hex[2 * index] = digit(high);
            hex[2 * index + 1] = digit(low);
        }
        hex
    }

    /// Returns the secret as 22 characters of unpadded URL-safe base64.
    ///
    /// The Go library redislock and its dialect use this form, so the two can exchange leases.
    #[must_use]
    pub fn reveal_base64url(&self) -> String {
        let mut text = String::with_capacity(BASE64URL_CHARACTERS);
        let mut bits = u128::from_be_bytes(self.0);
        for _ in 0..BASE64URL_CHARACTERS {
            let sextet = (bits >> TOP_SEXTET_SHIFT) as usize;
            text.push(char::from(BASE64URL[sextet]));
            bits <<= SEXTET_BITS;
        }
        text
    }

    /// Parses the output of [`Token::reveal_base64url`].
    ///
    /// # Errors
    ///
    /// Fails on any other input, including non-zero trailing bits.
    pub fn from_base64url(text: &str) -> Result<Self, ParseTokenError> {
        if text.len() != BASE64URL_CHARACTERS {
            return Err(ParseTokenError);
        }

        let mut bits = 0_u128;
        let mut filled_bits = 0;
        for character in text.bytes() {
            let sextet = sextet(character)?;
            let at_top = u128::from(sextet) << TOP_SEXTET_SHIFT;
            bits |= at_top >> filled_bits;
            filled_bits += SEXTET_BITS;
        }
        let token = Self(bits.to_be_bytes());

        // Four bits of the last character did not fit, and they must have been zero.
        let is_canonical = token.reveal_base64url() == text;
        if is_canonical { Ok(token) } else { Err(ParseTokenError) }
    }

    /// Returns the full secret as text. Share it only with code that may release the lock.
    #[must_use]
    pub fn reveal(&self) -> String {
        self.to_hex().iter().map(|&digit| char::from(digit)).collect()
    }

    /// Parses the stored form. Upper-case digits are rejected so that each token has one encoding.
    ///
    /// # Errors
    ///
    /// Fails unless the input is 32 lower-case hexadecimal digits.
    pub fn from_hex(hex: &[u8]) -> Result<Self, ParseTokenError> {
        let hex: &[u8; Self::HEX_CHARACTERS] = hex.try_into().map_err(|_| ParseTokenError)?;
        let mut bytes = [0; Self::BYTES];
        for (byte, pair) in bytes.iter_mut().zip(hex.chunks_exact(2)) {
            let high = digit(pair[0])?;
            let low = digit(pair[1])?;
            *byte = high << 4 | low;
        }
        Ok(Self(bytes))
    }
}

const SEXTET_BITS: u32 = 6;
/// The position of a token's six most significant bits.
const TOP_SEXTET_SHIFT: u32 = u128::BITS - SEXTET_BITS;

const BASE64URL_CHARACTERS: usize = 22;
const BASE64URL: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";

/// Returns the six bits that a base64 character stands for.
fn sextet(character: u8) -> Result<u32, ParseTokenError> {
    let index = BASE64URL.iter().position(|known| *known == character).ok_or(ParseTokenError)?;
    u32::try_from(index).map_err(|_| ParseTokenError)
}

fn digit(character: u8) -> Result<u8, ParseTokenError> {
    match character {
        b'0'..=b'9' => Ok(character - b'0'),
        b'a'..=b'f' => Ok(character - b'a' + 10),
        _ => Err(ParseTokenError),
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
        for wrong in
            ["", "__79AGxlYXNlIG9mIG91c", "__79AGxlYXNlIG9mIG91ch", "//79AGxlYXNlIG9mIG91cg"]
        {
            assert_eq!(Token::from_base64url(wrong), Err(ParseTokenError), "{wrong}");
        }
    }
}
