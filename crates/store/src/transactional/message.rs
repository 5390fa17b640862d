//! Encodes wakeup messages. The format is versioned because different releases can share a store.
//! Messages are only hints, so readers ignore anything that they do not recognise.
//!
//! ```text
//!   version (1) kind (1) token (16)                                            18 bytes
//!     granted:  fencing token (8) last (8) seen (8) at (8) claim (8) waiting (4)   + 44
//!     next:     left (8)                                                           + 8
//! ```
//!
//! Numbers are big-endian and times are in microseconds. A fencing token of 0 means none.

use std::time::Duration;

use fencelock_core::{FencingToken, HandOff, StoreTime, Token, Wakeup};

const VERSION: u8 = 1;

const GRANTED: u8 = b'g';
const TURN: u8 = b't';
const NEXT: u8 = b'n';
const WAITING: u8 = b'w';
const REVOKED: u8 = b'r';

/// Larger than the longest message, so a datagram that fills the buffer is invalid.
pub const BUFFER_BYTES: usize = 128;

/// Encodes a wakeup, or returns `None` if this version has no encoding for it.
pub fn encode(wakeup: &Wakeup) -> Option<Vec<u8>> {
    let kind = match wakeup {
        Wakeup::Granted(_) => GRANTED,
        Wakeup::Turn(_) => TURN,
        Wakeup::Next(..) => NEXT,
        Wakeup::Waiting(_) => WAITING,
        Wakeup::Revoked(_) => REVOKED,
        _ => return None,
    };

    let mut bytes = vec![VERSION, kind];
    bytes.extend_from_slice(wakeup.token().as_bytes());

    let mut write_number = |number: u64| bytes.extend_from_slice(&number.to_be_bytes());
    match wakeup {
        Wakeup::Granted(hand_off) => {
            write_number(hand_off.fencing_token.map_or(0, FencingToken::as_u64));
            write_number(hand_off.last_fence.map_or(0, FencingToken::as_u64));
            write_number(hand_off.seen.as_micros());
            write_number(hand_off.at.as_micros());
            write_number(micros(hand_off.claim));
            bytes.extend_from_slice(&hand_off.waiting.to_be_bytes());
        }
        Wakeup::Next(_, left) => write_number(micros(*left)),
        _ => {}
    }
    Some(bytes)
}

/// Decodes a message, or returns `None` if it is malformed or has another version.
pub fn decode(bytes: &[u8]) -> Option<Wakeup> {
    let mut rest = Rest(bytes);
    let [version] = rest.take::<1>()?;
    if version != VERSION {
        return None;
    }

    let [kind] = rest.take::<1>()?;
    let token = Token::from_bytes(rest.take()?);
    let wakeup = match kind {
        GRANTED => {
            let fencing_token = rest.fence()?;
            let last_fence = rest.fence()?;
            let seen = StoreTime::from_micros(rest.number()?);
            let at = StoreTime::from_micros(rest.number()?);
            let claim = Duration::from_micros(rest.number()?);

            let mut hand_off = HandOff::new(token, seen, at, claim);
            hand_off.fencing_token = fencing_token;
            hand_off.last_fence = last_fence;
            hand_off.waiting = u32::from_be_bytes(rest.take()?);
            Wakeup::Granted(hand_off)
        }
        TURN => Wakeup::Turn(token),
        NEXT => {
            let micros_left = rest.number()?;
            Wakeup::Next(token, Duration::from_micros(micros_left))
        }
        WAITING => Wakeup::Waiting(token),
        REVOKED => Wakeup::Revoked(token),
        _ => return None,
    };

    if rest.0.is_empty() { Some(wakeup) } else { None }
}

fn micros(span: Duration) -> u64 {
    u64::try_from(span.as_micros()).unwrap_or(u64::MAX)
}

/// The unread bytes of a message.
struct Rest<'b>(&'b [u8]);

impl Rest<'_> {
    fn take<const COUNT: usize>(&mut self) -> Option<[u8; COUNT]> {
        let (head, tail) = self.0.split_first_chunk::<COUNT>()?;
        self.0 = tail;
        Some(*head)
    }

    fn number(&mut self) -> Option<u64> {
        self.take().map(u64::from_be_bytes)
    }

    /// Reads an optional fencing token. The outer `None` means that it is truncated or out of
    /// range.
    fn fence(&mut self) -> Option<Option<FencingToken>> {
        match self.number()? {
            0 => Some(None),
            number => {
                let token = FencingToken::new(number).ok()?;
                Some(Some(token))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn all() -> Vec<Wakeup> {
        let token =
            Token::from_bytes(std::array::from_fn(|index| u8::try_from(index).expect("16")));
        let times = [StoreTime::from_micros(1), StoreTime::from_micros(u64::MAX)];
        let mut hand_off = HandOff::new(token, times[0], times[1], Duration::from_millis(7));
        let bare = hand_off;
        hand_off.fencing_token = FencingToken::new(5).ok();
        hand_off.last_fence = Some(FencingToken::MAX);
        hand_off.waiting = u32::MAX;
        vec![
            Wakeup::Granted(bare),
            Wakeup::Granted(hand_off),
            Wakeup::Turn(token),
            Wakeup::Next(token, Duration::from_micros(9)),
            Wakeup::Waiting(token),
            Wakeup::Revoked(token),
        ]
    }

    #[test]
    fn wakeups_round_trip() {
        for wakeup in all() {
            let bytes = encode(&wakeup).expect("an encoding");
            assert!(bytes.len() < BUFFER_BYTES);
            assert_eq!(decode(&bytes), Some(wakeup));
        }
    }

    #[test]
    fn malformed_messages_are_ignored() {
        for wakeup in all() {
            let bytes = encode(&wakeup).expect("an encoding");
            for end in 0..bytes.len() {
                assert_eq!(decode(&bytes[..end]), None, "cut at {end}");
            }
            let longer: Vec<u8> = bytes.iter().copied().chain([0]).collect();
            assert_eq!(decode(&longer), None);
            for (index, byte) in [(0, 2), (1, b'?')] {
                let mut other = bytes.clone();
                other[index] = byte;
                assert_eq!(decode(&other), None, "byte {index}");
            }
        }
        let beyond = [&[VERSION, GRANTED][..], &[0; 16], &[0xff; 44]].concat();
        assert_eq!(decode(&beyond), None, "the fencing token is out of range");
    }
}
