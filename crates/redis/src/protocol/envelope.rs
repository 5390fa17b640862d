//! The wrapper around every script, which ties a reply to its request.
//!
//! Redis matches replies to requests by order alone. If a proxy adds or drops one reply, a grant
//! reaches the wrong caller. Each script call therefore ends with a random [`Tag`], which the
//! wrapper removes from `ARGV` and returns with the result: as the prefix of a string, or as the
//! first element of a pair.
//!
//! The wrapper also discards a replica's result. `REPLICAOF` and `FAILOVER` leave connections open,
//! and a script that only reads would otherwise return stale state. A script avoids the cost of
//! this check by setting `wrote` after a write, which a read-only replica would have rejected.
//! Renewals always check, once per batch, so that a writable replica cannot keep a lease alive.

use fencelock_store::rt;
use redis::Value;

/// Wraps the body of a script, keeping a shebang on the first line.
pub(crate) fn wrap(script: &str) -> String {
    let first_line = script.split_inclusive('\n').next().unwrap_or_default();
    let shebang = if first_line.starts_with("#!") { first_line } else { "" };
    let body = &script[shebang.len()..];

    format!(
        "{shebang}local wrote local function main() {body}\nend\n{}",
        include_str!("../scripts/envelope.lua")
    )
}

/// Identifies one script call: `?` (check the role) or `!` (do not), then 16 random hex digits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Tag([u8; 17]);

impl Tag {
    /// Draws a tag for a call that must run on a primary.
    pub(crate) fn new() -> Self {
        let mut tag = [b'?'; 17];
        let [_role_check, random @ ..] = &mut tag;
        let hex = rt::fresh_tag().to_hex();
        let length = random.len();
        random.copy_from_slice(&hex[..length]);
        Self(tag)
    }

    /// Turns off the role check.
    pub(crate) fn without_role_check(mut self) -> Self {
        self.0[0] = b'!';
        self
    }

    pub(crate) fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// Returns the script's result, or `None` if the reply belongs to another request.
    ///
    /// Errors pass through, because the server raises them without a tag.
    pub(crate) fn open(&self, reply: Value) -> Option<Value> {
        match reply {
            Value::ServerError(_) => Some(reply),
            Value::BulkString(mut bytes) if bytes.starts_with(&self.0) => {
                bytes.drain(..self.0.len());
                Some(Value::BulkString(bytes))
            }
            Value::Array(parts) => match <[Value; 2]>::try_from(parts) {
                Ok([Value::BulkString(tag), result]) if tag == self.0 => Some(result),
                _ => None,
            },
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn string_result_needs_the_whole_tag_as_its_prefix() {
        let tag = Tag::new();
        let string = |parts: &[&[u8]]| Value::BulkString(parts.concat());
        assert_eq!(tag.open(string(&[tag.as_bytes(), b"h"])), Some(string(&[b"h"])));
        assert_eq!(tag.open(string(&[tag.as_bytes()])), Some(string(&[])));
        for prefix in [Tag::new().as_bytes(), &tag.as_bytes()[..16], b""] {
            assert_eq!(tag.open(string(&[prefix, b"h"])), None);
        }
    }
}
