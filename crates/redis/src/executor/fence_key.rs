//! Derives the key of a lock's fencing counter.

use fencelock_core::LockName;

use super::Executor;
use crate::keys::slot::slot_of;

/// The prefix and suffix that turn a lock's key into its counter's key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct FenceKey {
    before: Vec<u8>,
    behind: Vec<u8>,
}

const BYTES_MAX: usize = 128;

impl FenceKey {
    /// The pattern in redislock's README.
    pub(crate) const DEFAULT: &'static str = "*:fence";

    /// Parses a pattern in which `*` stands for the lock's key.
    pub(crate) fn new(pattern: &str) -> Result<Self, String> {
        let parts = pattern.split_once('*').filter(|(_, behind)| !behind.contains('*'));
        match parts {
            // With a shared counter, a retry could read another lock's fencing token.
            None => Err("a fence key must contain exactly one *, which stands for the lock's key"
                .to_owned()),
            Some(("", "")) => Err("a fence key must differ from the lock's key".to_owned()),
            Some(_) if pattern.len() > BYTES_MAX => {
                Err("a fence key must be at most 128 bytes long".to_owned())
            }
            Some((before, behind)) => Ok(Self { before: before.into(), behind: behind.into() }),
        }
    }

    pub(crate) fn of(&self, key: &[u8]) -> Vec<u8> {
        [&self.before, key, &self.behind].concat()
    }

    /// Returns whether a key matches the pattern.
    pub(crate) fn is(&self, key: &[u8]) -> bool {
        let Some(rest) = key.strip_prefix(&self.before[..]) else { return false };
        let Some(lock_key) = rest.strip_suffix(&self.behind[..]) else { return false };
        !lock_key.is_empty()
    }

    /// Whether a lock and its counter are in different slots of a cluster.
    pub(crate) fn is_cross_slot(&self, executor: &Executor, name: &LockName) -> bool {
        let Some(lock_slot) = executor.slot(name) else { return false };
        let counter = self.of(&executor.key(name));
        slot_of(&counter) != lock_slot
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pattern_gives_the_counter_key() {
        let key = |pattern: &str| FenceKey::new(pattern).expect("a pattern").of(b"job");
        assert_eq!(key(FenceKey::DEFAULT), b"job:fence");
        assert_eq!(key("{*}:fence"), b"{job}:fence");
        assert_eq!(key("fence:*"), b"fence:job");
    }

    #[test]
    fn invalid_pattern_is_rejected() {
        for pattern in ["", "*", "fence", "*:*", &format!("*{}", "x".repeat(128))] {
            assert!(FenceKey::new(pattern).is_err(), "{pattern}");
        }
    }

    #[test]
    fn counter_key_is_distinguished_from_a_lock() {
        let fence = FenceKey::new("f:*:n").expect("a pattern");
        assert!(fence.is(b"f:job:n") && fence.is(&fence.of(b"f:n")));
        for key in ["job", "f:job", "job:n", "f::n", "f:n"] {
            assert!(!fence.is(key.as_bytes()), "{key}");
        }
    }
}
