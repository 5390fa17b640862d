//! Remembers which locks recently had a queue, so that scripts can try that layout first.
//!
//! Scripts verify the hint, so a wrong one only costs an extra command.

use std::sync::atomic::{AtomicU64, Ordering};

use fencelock_core::Names;

const WORDS: usize = 16;

/// A bit set indexed by the hash of a name.
#[derive(Debug, Default)]
pub(crate) struct QueueHints([AtomicU64; WORDS]);

impl QueueHints {
    /// Returns whether this is a single name that recently had a queue.
    pub(crate) fn is_probable(&self, names: &Names) -> bool {
        let (word, bit) = Self::position(names);
        names.len() == 1 && self.0[word].load(Ordering::Relaxed) & bit != 0
    }

    /// Records whether a single name has a queue.
    pub(crate) fn learn(&self, names: &Names, has_queue: bool) {
        if names.len() != 1 || self.is_probable(names) == has_queue {
            return;
        }

        let (word, bit) = Self::position(names);
        if has_queue {
            self.0[word].fetch_or(bit, Ordering::Relaxed);
        } else {
            self.0[word].fetch_and(!bit, Ordering::Relaxed);
        }
    }

    fn position(names: &Names) -> (usize, u64) {
        const FNV_OFFSET_BASIS: u64 = 0xcbf2_9ce4_8422_2325;
        const FNV_PRIME: u64 = 0x0100_0000_01b3;

        // FNV-1a is sufficient, because collisions are harmless.
        let mut hash = FNV_OFFSET_BASIS;
        for byte in names.first().as_bytes() {
            hash = (hash ^ u64::from(*byte)).wrapping_mul(FNV_PRIME);
        }

        let bytes = hash.to_be_bytes();
        let word = usize::from(bytes[0]) % WORDS;
        let bit = 1 << (u32::from(bytes[1]) % u64::BITS);
        (word, bit)
    }
}

#[cfg(test)]
mod tests {
    use fencelock_core::LockName;

    use super::*;

    #[test]
    fn hints_apply_only_to_single_names() {
        let name = |text: &str| LockName::new(text).expect("a name");
        let (one, hints) = (Names::from(name("k")), QueueHints::default());
        let set = Names::new(vec![name("k"), name("l")]).expect("names");
        for has_queue in [true, false] {
            hints.learn(&one, has_queue);
            hints.learn(&set, true);
            assert_eq!((hints.is_probable(&one), hints.is_probable(&set)), (has_queue, false));
        }
    }
}
