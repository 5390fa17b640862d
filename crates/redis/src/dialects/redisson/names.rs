//! Builds Redisson's key, channel and field names.

use fencelock_core::{LockName, Token};
use fencelock_store::fork::Lazy;

use crate::{
    dialects::common::{digest, token_format::TokenFormat},
    executor::Executor,
    keys::slot::slot_of,
    protocol::{request::Request, script::Script},
};

/// The keys of one call: the locks, followed by their auxiliary keys.
pub(super) struct Keys<'a> {
    executor: &'a Executor,
    names: Vec<&'a LockName>,
    keys: Vec<Vec<u8>>,
}

impl<'a> Keys<'a> {
    pub(super) fn new(
        executor: &'a Executor,
        names: impl IntoIterator<Item = &'a LockName>,
    ) -> Self {
        let names: Vec<_> = names.into_iter().collect();
        let keys = names.iter().map(|name| executor.key(name)).collect();
        Self { executor, names, keys }
    }

    /// Appends one derived key for each lock.
    pub(super) fn with_auxiliary(mut self, key: impl Fn(&[u8]) -> Vec<u8>) -> Self {
        let lock_keys = &self.keys[..self.names.len()];
        let auxiliary: Vec<_> = lock_keys.iter().map(|lock_key| key(lock_key)).collect();
        self.keys.extend(auxiliary);
        self
    }

    /// Appends the derived keys only if the condition holds.
    pub(super) fn with_auxiliary_if(self, is_asked: bool, key: impl Fn(&[u8]) -> Vec<u8>) -> Self {
        if is_asked { self.with_auxiliary(key) } else { self }
    }

    pub(super) fn names(&self) -> usize {
        self.names.len()
    }

    /// Builds a script call with these keys.
    pub(super) fn call(self, script: &'static Lazy<Script>) -> Request {
        script_call(script, &[self])
    }

    fn slot(&self) -> impl Iterator<Item = (&'a LockName, u16)> {
        self.names.iter().zip(&self.keys).map(|(name, key)| (*name, slot_of(key)))
    }
}

/// Builds a script call with several key sets in sequence.
pub(super) fn script_call(script: &'static Lazy<Script>, sets: &[Keys<'_>]) -> Request {
    let keys = sets.iter().map(|set| set.keys.len()).sum();
    let bytes = sets.iter().flat_map(|set| &set.keys).map(|key| key.len() + 16).sum();
    let mut call = Request::script(script, keys, (keys + 8, bytes));

    let first = sets.first().and_then(|set| set.names.first().copied());
    for set in sets {
        for key in &set.keys {
            call.arg(key);
        }
        if let Some(first) = first
            && set.executor.connections.is_cluster()
        {
            for (name, slot) in set.slot() {
                call.route.with(first, name, slot);
            }
        }
    }
    call
}

/// Returns `what:{key}`, which shares the key's slot. A key with braces gets no extra ones.
pub(super) fn prefixed(what: &str, key: &[u8]) -> Vec<u8> {
    if key.contains(&b'{') {
        [what.as_bytes(), b":", key].concat()
    } else {
        [what.as_bytes(), b":{", key, b"}"].concat()
    }
}

/// `{key}:what`, in the slot of the key.
pub(super) fn suffixed(key: &[u8], what: &str) -> Vec<u8> {
    if key.contains(&b'{') {
        [key, b":", what.as_bytes()].concat()
    } else {
        [b"{", key, b"}:", what.as_bytes()].concat()
    }
}

/// A thread ID that no Java thread has, although a caller of the asynchronous API can pass it.
const NO_THREAD: &[u8] = b":0";

/// Returns the hash field for a token without an explicit owner.
pub(super) fn own_field(token: &Token) -> Vec<u8> {
    [&TokenFormat::Uuid.write(token)[..], NO_THREAD].concat()
}

/// Recovers the token from a field made by [`own_field`].
pub(super) fn token_of(field: &[u8]) -> Option<Token> {
    let uuid = field.strip_suffix(NO_THREAD)?;
    TokenFormat::Uuid.read(uuid)
}

/// Returns the digest of the holder that has this hash field.
///
/// A Java thread has none. Its field begins with the ID of a client, and a `RedissonRedLock` has one
/// client for each server, so one holder would look like a split vote.
pub(super) fn digest_of(field: &[u8]) -> Option<u64> {
    if is_java_thread(field) { None } else { digest::of(field) }
}

/// Returns `true` if a hash field has Redisson's form `UUID:THREAD`.
fn is_java_thread(field: &[u8]) -> bool {
    let Some((client, thread)) = field.split_at_checked(TokenFormat::Uuid.length()) else {
        return false;
    };
    let Some(number) = thread.strip_prefix(b":") else { return false };

    let is_thread = thread != NO_THREAD && number.iter().all(u8::is_ascii_digit);
    is_thread && TokenFormat::Uuid.read(client).is_some()
}

/// Returns the key that records one hold of an explicit owner.
pub(super) fn hold(key: &[u8], token: &Token) -> Vec<u8> {
    let hex = token.to_hex();
    suffixed(key, &format!("fencelock_hold:{}", String::from_utf8_lossy(&hex)))
}

/// Returns the key that lists a lock's hold keys. It is named like one of them, so that older
/// clients also leave it out of listings.
pub(super) fn hold_index(key: &[u8]) -> Vec<u8> {
    suffixed(key, "fencelock_hold:index")
}

/// Returns whether this is an auxiliary key of Fencelock or Redisson.
pub(super) fn is_auxiliary_key(key: &[u8]) -> bool {
    const BEFORE: [&[u8]; 2] = [b"redisson_lock_", b"redisson_unlock_latch:"];
    const AFTER: [&[u8]; 4] =
        [b":fencelock_hold:", b":fencelock_permits", b":fencelock_steps", b":rwlock_timeout:"];
    let has = |part: &[u8]| key.windows(part.len()).any(|window| window == part);
    BEFORE.iter().any(|before| key.starts_with(before))
        || AFTER.iter().any(|after| has(after))
        || key.ends_with(b"}:timeout")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn existing_hash_tag_is_kept() {
        assert_eq!(prefixed("p", b"n"), b"p:{n}");
        assert_eq!(prefixed("p", b"a{b}c"), b"p:a{b}c");
        assert_eq!(suffixed(b"n", "s"), b"{n}:s");
        assert_eq!(suffixed(b"a{b}c", "s"), b"a{b}c:s");
        for key in [&b"n"[..], b"a{b}c"] {
            assert_eq!(slot_of(&prefixed("p", key)), slot_of(key));
            assert_eq!(slot_of(&suffixed(key, "s")), slot_of(key));
        }
    }

    #[test]
    fn token_is_encoded_as_thread_zero() {
        let token = Token::from_bytes([7; 16]);
        let field = own_field(&token);
        assert_eq!(field, b"07070707-0707-0707-0707-070707070707:0");
        assert_eq!(token_of(&field), Some(token));
        assert_eq!(token_of(b"07070707-0707-0707-0707-070707070707:1"), None);
        assert_eq!(token_of(b"me"), None);
    }
}
