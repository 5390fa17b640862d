//! Converts between lock names and Redis keys.
//!
//! A native key is the prefix plus the name, with only `%`, control bytes and a leading `!`
//! escaped. A plain key is the other library's prefix, if any, plus the unescaped name.
//!
//! Braces are preserved, so a hash tag in a name selects its cluster slot and one in the prefix
//! puts all locks in one slot. Internal keys have `!` after the prefix and cannot collide with
//! names.

pub(crate) mod slot;

use fencelock_core::{ListenerId, LockName};
use percent_encoding::{percent_decode, percent_encode_byte};

/// How names become keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum KeyMapping {
    /// The native format.
    Prefixed(Vec<u8>),
    /// Another library's prefix followed by the unescaped name.
    After(Vec<u8>),
}

/// The error message for an invalid prefix.
pub(crate) const PREFIX_LIMITS: &str = "a key prefix must be at most 128 bytes long, with no control characters and no braces except \
     for one non-empty hash tag";
const PREFIX_BYTES_MAX: usize = 128;

/// The native dialect's default prefix.
pub(crate) const DEFAULT_PREFIX: &str = "fencelock:";

impl KeyMapping {
    /// Creates a native mapping. Returns `None` if the prefix violates [`PREFIX_LIMITS`].
    pub(crate) fn prefixed(prefix: &str) -> Option<Self> {
        let without_tag = match prefix.split_once('{') {
            None => prefix.to_owned(),
            Some((front, rest)) => {
                let (tag, back) = rest.split_once('}')?;
                if tag.is_empty() {
                    return None;
                }
                format!("{front}{tag}{back}")
            }
        };

        let is_forbidden = |byte: u8| matches!(byte, b'{' | b'}') || byte.is_ascii_control();
        if prefix.len() > PREFIX_BYTES_MAX || without_tag.bytes().any(is_forbidden) {
            return None;
        }
        Some(Self::Prefixed(prefix.as_bytes().to_vec()))
    }

    /// Creates a mapping for another library. Returns `None` if the prefix is too long.
    pub(crate) fn after(prefix: &str) -> Option<Self> {
        if prefix.len() > PREFIX_BYTES_MAX {
            return None;
        }
        Some(Self::After(prefix.as_bytes().to_vec()))
    }

    /// Replaces the contents of `key` with the name's key.
    pub(crate) fn write(&self, name: &LockName, key: &mut Vec<u8>) {
        key.clear();
        match self {
            Self::Prefixed(prefix) => encode(prefix, name.as_bytes(), key),
            Self::After(prefix) => {
                key.extend_from_slice(prefix);
                key.extend_from_slice(name.as_bytes());
            }
        }
    }

    /// Returns the name that maps to this key, if there is one.
    pub(crate) fn name(&self, key: &[u8]) -> Option<LockName> {
        match self {
            Self::Prefixed(prefix) => {
                let encoded = key.strip_prefix(&prefix[..])?;
                let name = decode(encoded)?;
                LockName::new(name).ok()
            }
            Self::After(prefix) => {
                let name = key.strip_prefix(&prefix[..])?;
                LockName::new(name).ok()
            }
        }
    }

    /// Returns the prefix of wakeup channels, preceded by the channel kind for `line.lua`. A
    /// cluster has one prefix per slot. On a single server, `PUBSUB NUMSUB` counts all subscribers.
    pub(crate) fn channels(&self, slot: Option<u16>) -> Vec<u8> {
        const AROUND_BYTES: usize = 16;
        let (Self::Prefixed(prefix) | Self::After(prefix)) = self;

        let mut channels = Vec::with_capacity(prefix.len() + AROUND_BYTES);
        channels.push(if slot.is_some() { b'2' } else { b'1' });
        channels.extend_from_slice(prefix);
        channels.extend_from_slice(b"!wake:");
        if let Some(slot) = slot {
            channels.extend_from_slice(format!("{{{}}}", slot::tag_of(slot)).as_bytes());
        }
        channels
    }

    /// Returns a listener's channel, which is specific to the slot on a cluster.
    pub(crate) fn channel(&self, slot: Option<u16>, listener: ListenerId) -> Vec<u8> {
        const KIND_BYTES: usize = 1;

        let mut channel = self.channels(slot).split_off(KIND_BYTES);
        channel.extend_from_slice(listener.to_string().as_bytes());
        channel
    }

    /// Returns an internal key, which no name maps to.
    pub(crate) fn own(&self, word: &str) -> Vec<u8> {
        let (Self::Prefixed(prefix) | Self::After(prefix)) = self;
        let mut key = prefix.clone();
        key.push(b'!');
        key.extend_from_slice(word.as_bytes());
        key
    }

    /// The pattern for SCAN that matches the keys of all names with a prefix.
    pub(crate) fn pattern(&self, prefix: &[u8]) -> Vec<u8> {
        let literal = match self {
            Self::Prefixed(own) => {
                let mut literal = Vec::new();
                encode(own, prefix, &mut literal);
                literal
            }
            Self::After(own) => [own, prefix].concat(),
        };

        let mut pattern = Vec::with_capacity(literal.len() + 8);
        for byte in literal {
            if matches!(byte, b'*' | b'?' | b'[' | b']' | b'\\' | b'^') {
                pattern.push(b'\\');
            }
            pattern.push(byte);
        }
        pattern.push(b'*');
        pattern
    }
}

fn encode(prefix: &[u8], name: &[u8], key: &mut Vec<u8>) {
    const ANY_LATER_INDEX: usize = 1;

    key.reserve(prefix.len() + name.len() + 8);
    key.extend_from_slice(prefix);

    // Most names need no escaping.
    let needs_escaping =
        name.starts_with(b"!") || name.iter().any(|&byte| is_encoded(byte, ANY_LATER_INDEX));
    if !needs_escaping {
        key.extend_from_slice(name);
        return;
    }

    // `percent_encode` would also escape non-ASCII bytes, and so select another key.
    for (index, &byte) in name.iter().enumerate() {
        if is_encoded(byte, index) {
            key.extend_from_slice(percent_encode_byte(byte).as_bytes());
        } else {
            key.push(byte);
        }
    }
}

fn is_encoded(byte: u8, index: usize) -> bool {
    byte == b'%' || byte.is_ascii_control() || (byte == b'!' && index == 0)
}

/// Reverses [`encode`], rejecting any key that it would not produce.
fn decode(encoded: &[u8]) -> Option<Vec<u8>> {
    let name: Vec<u8> = percent_decode(encoded).collect();

    let mut canonical = Vec::new();
    encode(b"", &name, &mut canonical);
    (canonical == encoded).then_some(name)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn native() -> KeyMapping {
        KeyMapping::prefixed(DEFAULT_PREFIX).expect("a prefix")
    }

    fn written(mapping: &KeyMapping, name: &LockName) -> Vec<u8> {
        let mut key = b"what was there".to_vec();
        mapping.write(name, &mut key);
        key
    }

    fn key(name: &[u8]) -> Vec<u8> {
        let name = LockName::new(name).expect("a name");
        written(&native(), &name)
    }

    #[test]
    fn only_percent_control_and_a_leading_mark_are_encoded() {
        assert_eq!(key(b"job:{1}"), b"fencelock:job:{1}");
        assert_eq!(key(b"!a!"), b"fencelock:%21a!");
        assert_eq!(key(b"100%"), b"fencelock:100%25");
        assert_eq!(key(b"a\0\n\x7f b"), b"fencelock:a%00%0A%7F b");
        assert_eq!(key("naïve 🔒".as_bytes()), "fencelock:naïve 🔒".as_bytes());
        assert_eq!(key(b"\xff*?[x]"), b"fencelock:\xff*?[x]");
    }

    #[test]
    fn key_that_encodes_no_name_is_rejected() {
        for key in [
            "fencelock:",
            "fencelock:!boot",
            "fencelock:%41",
            "fencelock:%2",
            "fencelock:a%21",
            "fencelock:%0a",
            "other:x",
            "fencelock:a\n",
        ] {
            assert_eq!(native().name(key.as_bytes()), None, "{key}");
        }
    }

    #[test]
    fn invalid_prefix_is_rejected() {
        assert!(KeyMapping::prefixed("").is_some());
        assert!(KeyMapping::prefixed("app:*").is_some());
        assert!(KeyMapping::prefixed("{app}:").is_some());
        for prefix in ["{}x", "{a", "a}", "{a}{b}", "{a}}", "{{a}", "a\n", &"x".repeat(129)] {
            assert_eq!(KeyMapping::prefixed(prefix), None, "{prefix}");
        }
    }

    #[test]
    fn scan_pattern_escapes_wildcards() {
        assert_eq!(native().pattern(b"a*[b]?\\"), b"fencelock:a\\*\\[b\\]\\?\\\\*");
        assert_eq!(native().pattern(b"!"), b"fencelock:%21*");
        assert_eq!(KeyMapping::After(Vec::new()).pattern(b""), b"*");
        assert_eq!(KeyMapping::After(b"r*:".to_vec()).pattern(b"a?"), b"r\\*:a\\?*");
    }

    proptest! {
        #[test]
        fn name_round_trips_and_has_a_unique_key(
            name in prop::collection::vec(any::<u8>(), 1..64),
            other in prop::collection::vec(any::<u8>(), 1..64),
        ) {
            let (name, other) = (LockName::new(name).expect("a name"), LockName::new(other).expect("a name"));
            for mapping in [native(), KeyMapping::After(Vec::new()), KeyMapping::After(b"r:{".to_vec())] {
                let key = written(&mapping, &name);
                prop_assert_eq!(mapping.name(&key), Some(name.clone()));
                prop_assert_eq!(written(&mapping, &other) == key, name == other);
            }
        }

        #[test]
        fn accepted_key_is_canonical(key in "fencelock:[%!0-9A-Fa-f\\n]{1,6}") {
            if let Some(name) = native().name(key.as_bytes()) {
                prop_assert_eq!(written(&native(), &name), key.as_bytes());
            }
        }
    }
}
