//! Reads RESP3 replies in linear time, with limits on their depth and size.
//!
//! [`Decoder`] first finds the end of a reply, resuming where the previous call stopped, and then
//! builds the value once. It builds the common types itself and passes the others to redis-rs.

use redis::{PushKind, Value};

/// The bytes are not valid RESP, or exceed a limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Malformed;

/// The deepest nesting of aggregates.
const DEPTH_MAX: usize = 32;
/// The longest header, status or error line.
const LINE_BYTES_MAX: usize = 64 * 1024;
/// The longest number.
const DIGITS_MAX: usize = 64;
/// The largest reply.
const REPLY_BYTES_MAX: usize = 64 * 1024 * 1024;
/// The most elements in one reply, at all depths.
const ELEMENTS_MAX: usize = 1024 * 1024;

const CRLF_BYTES: usize = 2;

/// The progress through an incomplete reply.
#[derive(Debug, Default)]
pub(crate) struct Decoder {
    /// Where the next element starts.
    start: usize,
    /// Where the search for the end of its first line resumes.
    searched: usize,
    /// How many elements each open aggregate still lacks. Never contains 0.
    open: Vec<usize>,
    elements: usize,
}

impl Decoder {
    /// Returns the first reply and its length, or `None` if it is incomplete.
    ///
    /// After `None`, the next call must pass the same bytes followed by any new ones.
    pub(crate) fn read(&mut self, bytes: &[u8]) -> Result<Option<(Value, usize)>, Malformed> {
        let Some(length) = self.measure(bytes)? else { return Ok(None) };
        let value = build(&mut &bytes[..length])?;
        Ok(Some((value, length)))
    }

    /// Validates the framing of the first reply and returns its length once it is complete.
    fn measure(&mut self, bytes: &[u8]) -> Result<Option<usize>, Malformed> {
        while let Some(children) = self.element(bytes)? {
            self.elements += children;
            if children > 0 {
                if self.open.len() == DEPTH_MAX || self.elements > ELEMENTS_MAX {
                    return Err(Malformed);
                }
                self.open.push(children);
                continue;
            }

            // This element completes each enclosing aggregate that lacks only one.
            while self.open.last() == Some(&1) {
                self.open.pop();
            }
            let Some(missing) = self.open.last_mut() else {
                // No aggregate is open, so the reply is complete.
                let length = self.start;
                self.start = 0;
                self.searched = 0;
                self.elements = 0;
                return Ok(Some(length));
            };
            *missing -= 1;
        }
        Ok(None)
    }

    /// Skips one scalar or aggregate header, and returns the number of its children.
    fn element(&mut self, bytes: &[u8]) -> Result<Option<usize>, Malformed> {
        self.searched += line_length(&bytes[self.searched..]);
        if self.searched - self.start > LINE_BYTES_MAX {
            return Err(Malformed);
        }

        let Some(mut end) = after_crlf(bytes, self.searched)? else { return Ok(None) };
        let (kind, line) = bytes[self.start..self.searched].split_first().ok_or(Malformed)?;

        // A string's content follows its header line.
        let is_string = matches!(kind, b'$' | b'!' | b'=');
        if is_string && let Some(length) = length(line)? {
            let Some(after) = after_crlf(bytes, end + length)? else { return Ok(None) };
            end = after;
        }

        let children = match kind {
            b'$' | b'!' | b'=' => 0,
            b'*' | b'~' | b'>' => entry_count(line)?,
            b'%' => {
                let pairs = entry_count(line)?;
                2 * pairs
            }
            // Attributes precede the value that they describe.
            b'|' => {
                let pairs = entry_count(line)?;
                2 * pairs + 1
            }
            // Converting a big number takes quadratic time.
            b'(' if line.len() > DIGITS_MAX => return Err(Malformed),
            b'+' | b'-' | b':' | b'_' | b',' | b'#' | b'(' => 0,
            _ => return Err(Malformed),
        };

        self.start = end;
        self.searched = end;
        Ok(Some(children))
    }
}

/// Builds the value at the start of `rest` and advances past it.
///
/// The reply has been measured, which bounds the recursion and keeps every index in range.
fn build(rest: &mut &[u8]) -> Result<Value, Malformed> {
    let bytes = *rest;
    let end = line_length(bytes);
    let line = &bytes[1..end];
    *rest = &bytes[end + CRLF_BYTES..];

    Ok(match bytes[0] {
        b'+' if line == b"OK" => Value::Okay,
        b'+' => Value::SimpleString(String::from_utf8_lossy(line).into_owned()),
        b':' => Value::Int(number(line)?),
        b'_' => Value::Nil,
        b'$' => match length(line)? {
            Some(length) => {
                let string = rest[..length].to_vec();
                *rest = &rest[length + CRLF_BYTES..];
                Value::BulkString(string)
            }
            None => Value::Nil,
        },
        b'*' => match length(line)? {
            Some(count) => Value::Array(build_many(rest, count)?),
            None => Value::Nil,
        },
        b'>' => {
            let entries = entry_count(line)?;
            let after_name = entries.checked_sub(1).ok_or(Malformed)?;
            let name = build(rest)?;
            let kind = push_kind(name)?;
            let data = build_many(rest, after_name)?;
            Value::Push { kind, data }
        }
        _ => {
            let Some(length) = Decoder::default().measure(bytes)? else { return Err(Malformed) };
            *rest = &bytes[length..];
            redis::parse_redis_value(&bytes[..length]).map_err(|_| Malformed)?
        }
    })
}

fn build_many(rest: &mut &[u8], count: usize) -> Result<Vec<Value>, Malformed> {
    let mut values = Vec::with_capacity(count);
    for _ in 0..count {
        values.push(build(rest)?);
    }
    Ok(values)
}

fn push_kind(name: Value) -> Result<PushKind, Malformed> {
    let name = match name {
        Value::BulkString(name) => name,
        Value::SimpleString(name) => name.into_bytes(),
        _ => return Err(Malformed),
    };

    Ok(match &name[..] {
        b"message" => PushKind::Message,
        b"smessage" => PushKind::SMessage,
        b"subscribe" => PushKind::Subscribe,
        b"ssubscribe" => PushKind::SSubscribe,
        b"unsubscribe" => PushKind::Unsubscribe,
        b"sunsubscribe" => PushKind::SUnsubscribe,
        other => PushKind::Other(String::from_utf8_lossy(other).into_owned()),
    })
}

fn line_length(bytes: &[u8]) -> usize {
    bytes.iter().position(|byte| *byte == b'\r').unwrap_or(bytes.len())
}

/// Requires a line break at `at` and returns the position after it, or `None` if bytes are missing.
fn after_crlf(bytes: &[u8], at: usize) -> Result<Option<usize>, Malformed> {
    if at > REPLY_BYTES_MAX {
        return Err(Malformed);
    }

    match bytes.get(at..at + CRLF_BYTES) {
        None => Ok(None),
        Some(b"\r\n") => Ok(Some(at + CRLF_BYTES)),
        Some(_) => Err(Malformed),
    }
}

fn number(line: &[u8]) -> Result<i64, Malformed> {
    if line.len() > DIGITS_MAX {
        return Err(Malformed);
    }
    let text = std::str::from_utf8(line).map_err(|_| Malformed)?;
    text.parse().map_err(|_| Malformed)
}

/// Parses a length. Returns `None` for -1, which stands for null.
fn length(line: &[u8]) -> Result<Option<usize>, Malformed> {
    match number(line)? {
        -1 => Ok(None),
        number => match usize::try_from(number) {
            Ok(length) if length <= REPLY_BYTES_MAX => Ok(Some(length)),
            _ => Err(Malformed),
        },
    }
}

/// Reads the number of entries in an aggregate. A null has none.
fn entry_count(line: &[u8]) -> Result<usize, Malformed> {
    let length = length(line)?;
    Ok(length.unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn read(bytes: &[u8]) -> Result<Option<(Value, usize)>, Malformed> {
        Decoder::default().read(bytes)
    }

    #[test]
    fn every_aggregate_is_limited_in_depth_and_size() {
        for kind in ['*', '~', '%', '|', '>'] {
            assert_eq!(read(format!("{kind}1\r\n").repeat(100_000).as_bytes()), Err(Malformed));
            assert_eq!(read(format!("{kind}{}\r\n", ELEMENTS_MAX + 1).as_bytes()), Err(Malformed));
        }
        assert_eq!(read(format!("*1\r\n${REPLY_BYTES_MAX}\r\n").as_bytes()), Err(Malformed));
    }

    #[test]
    fn incomplete_reply_is_not_scanned_twice() {
        let mut decoder = Decoder::default();
        assert_eq!(decoder.measure(b"*2\r\n:1\r\n+ab"), Ok(None));
        // A second scan would reject the overwritten bytes.
        assert_eq!(decoder.measure(b"????????+\r\rc\r\n"), Ok(Some(14)));
    }

    /// Generates encoded values of every type.
    fn encoded_value() -> impl Strategy<Value = Vec<u8>> {
        let line = "[ -~]{0,12}";
        let leaf = prop_oneof![
            Just(b"+OK\r\n".to_vec()),
            Just(b"_\r\n".to_vec()),
            Just(b"$-1\r\n".to_vec()),
            Just(b"*-1\r\n".to_vec()),
            Just(b"#t\r\n".to_vec()),
            Just(b",1.5\r\n".to_vec()),
            Just(b"(123456789012345678901234567890\r\n".to_vec()),
            Just(b"=7\r\ntxt:a\r\n\r\n".to_vec()),
            line.prop_map(|line| format!("+{line}\r\n").into_bytes()),
            line.prop_map(|line| format!("-ERR {line}\r\n").into_bytes()),
            line.prop_map(|line| format!("!{}\r\nERR {line}\r\n", line.len() + 4).into_bytes()),
            any::<i64>().prop_map(|number| format!(":{number}\r\n").into_bytes()),
            prop::collection::vec(any::<u8>(), 0..40).prop_map(|bytes| {
                let length = format!("${}\r\n", bytes.len()).into_bytes();
                [&length[..], &bytes, b"\r\n"].concat()
            }),
        ];
        leaf.prop_recursive(3, 40, 5, |inner| {
            let many = prop::collection::vec(inner, 0..5);
            (prop_oneof![Just('*'), Just('~'), Just('%'), Just('>')], many).prop_map(
                |(kind, parts)| {
                    let pairs = parts.len() / 2;
                    let (count, parts) = match kind {
                        '%' => (pairs, &parts[..pairs * 2]),
                        _ => (parts.len(), &parts[..]),
                    };
                    let (count, first) = match kind {
                        '>' => (count + 1, "$7\r\nmessage\r\n"),
                        _ => (count, ""),
                    };
                    [format!("{kind}{count}\r\n{first}").into_bytes(), parts.concat()].concat()
                },
            )
        })
    }

    proptest! {
        #[test]
        fn reply_may_arrive_byte_by_byte(bytes in encoded_value()) {
            let mut decoder = Decoder::default();
            for _ in 0..2 {
                for length in 0..bytes.len() {
                    prop_assert_eq!(decoder.read(&bytes[..length]), Ok(None));
                }
                prop_assert_eq!(decoder.read(&bytes), read(&bytes));
            }
        }

        #[test]
        fn decoding_matches_the_redis_crate(bytes in encoded_value(), more in any::<[u8; 3]>()) {
            let theirs = redis::parse_redis_value(&bytes).expect("valid RESP");
            let behind = [&bytes[..], &more].concat();
            prop_assert_eq!(read(&behind), Ok(Some((theirs, bytes.len()))));
        }

        #[test]
        fn incomplete_value_needs_more_input(bytes in encoded_value(), cut: prop::sample::Index) {
            prop_assert_eq!(read(&bytes[..cut.index(bytes.len())]), Ok(None));
        }

        #[test]
        fn no_input_causes_a_panic(bytes in prop::collection::vec(any::<u8>(), 0..64)) {
            let _ = read(&bytes);
        }
    }

    #[test]
    fn invalid_input_is_rejected_at_once() {
        for bytes in [
            &b"HTTP/1.1 400 Bad Request\r\n"[..],
            b"\r\n",
            b":one\r\n",
            b"$-2\r\n",
            b"$1\r\nab\r\n",
            b"$99999999999\r\n",
            b"*99999999999\r\n",
            b">0\r\n",
            b"+a\rb",
        ] {
            assert_eq!(read(bytes), Err(Malformed), "{:?}", String::from_utf8_lossy(bytes));
        }
        assert_eq!(read(&b"*1\r\n".repeat(DEPTH_MAX + 2)), Err(Malformed));
        assert_eq!(read(&vec![b'+'; LINE_BYTES_MAX + 2]), Err(Malformed));
        assert_eq!(read(b""), Ok(None));
    }
}
