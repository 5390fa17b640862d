//! Encodes tokens in the format of each library, which compares the whole value.
//!
//! Every encoding preserves all bits, so distinct tokens never have the same value.

use base64::{Engine as _, engine::general_purpose::STANDARD};
use fencelock_core::{Proof, Token};

/// A library's token encoding.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TokenFormat {
    /// 32 lower-case hexadecimal digits.
    Hex,
    /// 22 characters of URL-safe base64, without padding.
    Base64Url,
    /// 24 characters of standard base64, including two of padding.
    Base64,
    /// 36 characters in UUID notation. The version bits are not set, because no library reads them.
    Uuid,
}

impl TokenFormat {
    /// Encodes a token.
    pub(crate) fn write(self, token: &Token) -> Vec<u8> {
        match self {
            Self::Hex => token.to_hex().to_vec(),
            Self::Base64Url => token.reveal_base64url().into_bytes(),
            Self::Base64 => STANDARD.encode(token.as_bytes()).into_bytes(),
            Self::Uuid => {
                let hex = token.to_hex();
                [&hex[..8], &hex[8..12], &hex[12..16], &hex[16..20], &hex[20..]].join(&b'-')
            }
        }
    }

    /// Returns the length of an encoded token.
    pub(crate) const fn length(self) -> usize {
        match self {
            Self::Hex => 32,
            Self::Base64Url => 22,
            Self::Base64 => 24,
            Self::Uuid => 36,
        }
    }

    /// Decodes a token. Returns `None` unless [`Self::write`] would produce exactly this value.
    pub(crate) fn read(self, value: &[u8]) -> Option<Token> {
        let token = match self {
            Self::Hex => return Token::from_hex(value).ok(),
            Self::Base64Url => {
                let text = str::from_utf8(value).ok()?;
                Token::from_base64url(text).ok()?
            }
            Self::Base64 => {
                let bytes = STANDARD.decode(value).ok()?;
                Token::from_bytes(bytes.try_into().ok()?)
            }
            Self::Uuid => {
                let hex: Vec<u8> = value.iter().copied().filter(|byte| *byte != b'-').collect();
                Token::from_hex(&hex).ok()?
            }
        };

        let is_canonical = self.write(&token) == value;
        if is_canonical { Some(token) } else { None }
    }

    /// Returns the proof of ownership: the decoded token if possible, otherwise the whole value.
    pub(crate) fn proof(self, value: &[u8]) -> Proof {
        match self.read(value) {
            Some(token) => Proof::from(token),
            None => Proof::new(value),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const FORMATS: [TokenFormat; 4] =
        [TokenFormat::Hex, TokenFormat::Base64Url, TokenFormat::Base64, TokenFormat::Uuid];

    #[test]
    fn each_format_matches_its_libraries() {
        let token =
            Token::from_bytes(*b"\xff\xfe\xfd\x00lease of ours\0".first_chunk().expect("16"));
        let shown = |owner: TokenFormat| String::from_utf8(owner.write(&token)).expect("text");
        assert_eq!(shown(TokenFormat::Base64), "//79AGxlYXNlIG9mIG91cg==");
        assert_eq!(shown(TokenFormat::Base64Url), "__79AGxlYXNlIG9mIG91cg");
        assert_eq!(shown(TokenFormat::Uuid), "fffefd00-6c65-6173-6520-6f66206f7572");
    }

    #[test]
    fn other_spellings_of_a_token_are_not_read() {
        for (format, value) in [
            (TokenFormat::Base64, "//79AGxlYXNlIG9mIG91cg"),
            (TokenFormat::Base64, "//79AGxlYXNlIG9mIG91ch=="),
            (TokenFormat::Base64, "__79AGxlYXNlIG9mIG91cg=="),
            (TokenFormat::Base64Url, "__79AGxlYXNlIG9mIG91cg=="),
            (TokenFormat::Base64Url, "__79AGxlYXNlIG9mIG91ch"),
            (TokenFormat::Hex, "FFFEFD006C65617365206F66206F7572"),
        ] {
            assert_eq!(format.read(value.as_bytes()), None, "{value}");
        }
    }

    proptest! {
        #[test]
        fn token_round_trips(bytes in any::<[u8; 16]>()) {
            let token = Token::from_bytes(bytes);
            for format in FORMATS {
                prop_assert_eq!(format.proof(&format.write(&token)), Proof::from(token));
            }
        }

        #[test]
        fn value_that_is_not_a_token_is_reported_unchanged(value in "[-_+/=A-Za-z0-9]{0,40}") {
            for format in FORMATS {
                if let Some(token) = format.read(value.as_bytes()) {
                    prop_assert_eq!(format.write(&token), value.as_bytes());
                } else {
                    prop_assert_eq!(format.proof(value.as_bytes()), Proof::new(value.as_bytes()));
                }
            }
        }
    }
}
