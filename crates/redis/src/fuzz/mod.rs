//! Properties of this crate's parsers, shared by the fuzz targets and the unit tests.
//!
//! Each function panics if its property does not hold for the input. None performs I/O.

mod replies;

use fencelock_core::{FencingToken, HandOff, Wakeup};
use redis::Value;

pub use self::replies::script_reply;
use crate::{
    dialects::{common::token_format::TokenFormat, native::listen},
    keys::KeyMapping,
    protocol::resp::{Decoder, Malformed},
};

/// Decodes a stream that arrives `chunk` bytes at a time, up to its first error.
fn decode(stream: &[u8], chunk: usize) -> Vec<Result<(Value, usize), Malformed>> {
    let mut decoder = Decoder::default();
    let mut replies = Vec::new();
    let mut start = 0;
    let mut end = 0;

    while end < stream.len() {
        end = stream.len().min(end + chunk);
        while let Some(reply) = decoder.read(&stream[start..end]).transpose() {
            let Ok((_, length)) = reply else {
                replies.push(reply);
                return replies;
            };
            start += length;
            replies.push(reply);
        }
    }
    replies
}

fn values(stream: &[u8]) -> Vec<Value> {
    let well_formed = decode(stream, stream.len()).into_iter().filter_map(Result::ok);
    well_formed.map(|(value, _)| value).collect()
}

/// Counts the elements and bytes that a value's collections have allocated.
fn capacity(value: &Value) -> usize {
    match value {
        Value::Array(items) | Value::Set(items) | Value::Push { data: items, .. } => {
            items.capacity() + items.iter().map(capacity).sum::<usize>()
        }
        Value::Map(pairs) => {
            pairs.capacity() + pairs.iter().map(|(k, v)| capacity(k) + capacity(v)).sum::<usize>()
        }
        Value::BulkString(bytes) => bytes.capacity(),
        _ => 0,
    }
}

/// Checks that decoding is independent of chunking, and allocates in proportion to the input.
pub fn resp(stream: &[u8]) {
    let whole = decode(stream, stream.len());
    for (value, length) in whole.iter().flatten() {
        assert!(capacity(value) <= 2 * length, "{value:?}");
    }

    // Compare the text, because NaN differs from itself.
    let whole = format!("{whole:?}");
    for chunk in [1, 7] {
        assert_eq!(format!("{:?}", decode(stream, chunk)), whole);
    }
}

/// Checks that only the exact encoding of a token or name is taken for it, and that the description
/// of a foreign string, which may be a secret token, does not quote it.
pub fn foreign_value(input: &[u8]) {
    use TokenFormat::{Base64, Base64Url, Hex, Uuid};
    for format in [Hex, Base64, Base64Url, Uuid] {
        match format.read(input) {
            Some(token) => assert_eq!(format.write(&token), input),
            None => assert_eq!(format.proof(input).reveal(), input),
        }
    }

    let keys = KeyMapping::prefixed("fencelock:").expect("a prefix");
    if let Some(name) = keys.name(input) {
        let mut key = Vec::new();
        keys.write(&name, &mut key);
        assert_eq!(key, input);
    }

    let bulk = |bytes: &[u8]| Value::BulkString(bytes.to_vec());
    let string = Value::Array(vec![bulk(b"string"), Value::Int(0), bulk(input)]);
    let text = replies::description(string);
    let value = String::from_utf8_lossy(input);
    let may_match_by_chance = value.len() < 20 || value.contains(' ');
    assert!(may_match_by_chance || !text.contains(&*value), "{text}");

    for text in values(input).into_iter().take(4).map(replies::description) {
        // A replacement character takes three bytes.
        assert!(text.len() <= 100 + 3 * input.len(), "{text}");
    }
}

/// Checks that decoded wakeups survive a round trip, and that a truncated message is rejected.
pub fn wakeup(message: &[u8]) {
    let Ok(wakeups) = listen::read(message) else { return };
    let encoded: String = wakeups.iter().map(encode).collect();
    assert_eq!(encoded.len(), message.len());
    assert_eq!(listen::read(encoded.as_bytes()), Ok(wakeups));
    if let [truncated @ .., _] = message {
        assert!(listen::read(truncated).is_err());
    }
}

/// Encodes a wakeup as the scripts do.
fn encode(wakeup: &Wakeup) -> String {
    let token = wakeup.token().reveal();
    match *wakeup {
        Wakeup::Granted(HandOff {
            seen, at, claim, fencing_token, last_fence, waiting, ..
        }) => {
            let seen = seen.as_micros();
            let at = at.as_micros();
            let claim = claim.as_millis();
            let first = fencing_token.map_or(0, FencingToken::as_u64);
            let last = last_fence.map_or(0, FencingToken::as_u64);
            format!("g{token}{seen:016}{at:016}{claim:08}{first:016}{last:016}{waiting:08}")
        }
        Wakeup::Next(_, left) => format!("n{token}{:016}", left.as_micros()),
        Wakeup::Turn(_) => format!("t{token}"),
        Wakeup::Waiting(_) => format!("w{token}"),
        Wakeup::Revoked(_) => format!("r{token}"),
        _ => panic!("no encoding for {wakeup:?}"),
    }
}

#[cfg(test)]
fencelock_testkit::seeded_tests!(resp, script_reply, foreign_value, wakeup);
