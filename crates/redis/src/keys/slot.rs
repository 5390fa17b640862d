//! Computes a key's hash slot, and a short hash tag for each of the 16,384 slots.

use std::sync::Mutex;

use fencelock_store::{fork::PerProcess, rt::IgnorePoison};

/// Returns a key's slot. Only the hash tag is hashed if the key has one: a non-empty string between
/// the first `{` and the next `}`.
pub(crate) fn slot_of(key: &[u8]) -> u16 {
    crc16::State::<crc16::XMODEM>::calculate(hashed(key)) % SLOTS
}

/// How many slots there are.
pub(crate) const SLOTS: u16 = 16_384;

fn hashed(key: &[u8]) -> &[u8] {
    let Some(open) = key.iter().position(|&byte| byte == b'{') else { return key };
    let rest = &key[open + 1..];
    match rest.iter().position(|&byte| byte == b'}') {
        None | Some(0) => key,
        Some(close) => &rest[..close],
    }
}

/// Returns the smallest number that hashes to a slot, for use as a channel's hash tag.
///
/// All clients compute the same tag. The lock's name cannot be used, because names such as `{}job`
/// and `job:{1` are not valid tags.
pub(crate) fn tag_of(slot: u16) -> u32 {
    FOUND.get().lock().ignore_poison().tag(slot)
}

/// The tags found so far by an incremental search. One lock needs about ten thousand tries, which
/// take under a millisecond.
static FOUND: PerProcess<Mutex<Found>> = PerProcess::new();

#[derive(Default)]
struct Found {
    /// The tag of each slot, if it has been found.
    tags: Vec<Option<u32>>,
    next: u32,
}

impl Found {
    /// The last tag is 109,757. This bound only guards against a bug.
    const TRIED_MAX: u32 = 200_000;

    fn tag(&mut self, slot: u16) -> u32 {
        self.tags.resize(usize::from(SLOTS), None);
        let slot = usize::from(slot % SLOTS);

        while self.next < Self::TRIED_MAX {
            if let Some(tag) = self.tags[slot] {
                return tag;
            }

            let mut digits = [0; 7];
            let reached_slot = usize::from(slot_of(decimal(self.next, &mut digits)));
            if self.tags[reached_slot].is_none() {
                self.tags[reached_slot] = Some(self.next);
            }
            self.next += 1;
        }
        self.tags[slot].unwrap_or_default()
    }
}

/// Formats a number without allocating.
fn decimal(mut number: u32, digits: &mut [u8; 7]) -> &[u8] {
    let mut start = digits.len();
    loop {
        start -= 1;
        let digit = u8::try_from(number % 10).unwrap_or(0);
        digits[start] = b'0' + digit;
        number /= 10;
        if number == 0 || start == 0 {
            return &digits[start..];
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slots_match_the_server() {
        // These values come from `CLUSTER KEYSLOT`.
        assert_eq!(slot_of(b"123456789"), 12_739);
        assert_eq!(slot_of(b"foo"), 12_182);
        for (key, tag) in [("a{x}b", "x"), ("{x}{y}", "x"), ("a{{x}}", "{x"), ("a}{x}", "x")] {
            assert_eq!(slot_of(key.as_bytes()), slot_of(tag.as_bytes()), "{key}");
        }
        for key in ["{}x", "a{}b{c}", "a{b", "a}b"] {
            assert_eq!(hashed(key.as_bytes()), key.as_bytes(), "{key}");
        }
    }

    #[test]
    fn every_slot_has_a_tag_that_hashes_to_it() {
        assert_eq!((tag_of(slot_of(b"0")), tag_of(slot_of(b"17"))), (0, 17));
        for slot in 0..SLOTS {
            let channel = format!("fencelock:!wake:{{{}}}0123", tag_of(slot));
            assert_eq!(slot_of(channel.as_bytes()), slot, "{channel}");
        }
        let found = FOUND.get().lock().ignore_poison();
        assert!(found.next <= 109_758, "{}", found.next);
    }
}
