//! Lists the keys that the scratch lock needs, and checks the settings that form them.

use fencelock_store::doctor::Check;

use super::Setup;
use crate::{
    dialects::Dialect,
    keys::{KeyMapping, has_stray_characters},
    notice,
};

/// One of the scratch lock's keys.
pub(super) struct Key {
    pub(super) name: String,
    /// The ACL pattern for this key of every lock.
    pub(super) pattern: String,
}

impl Key {
    fn new(name: &[u8], pattern: &[u8]) -> Self {
        let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
        Self { name: text(name), pattern: text(pattern) }
    }
}

/// Returns the lock's own key, followed by the dialect's auxiliary keys.
pub(super) fn required(setup: &Setup<'_>) -> Vec<Key> {
    let (executor, scratch) = (setup.executor, &setup.request.scratch);
    // The native dialect also keeps internal keys under its key prefix.
    let names = if setup.dialect == Dialect::Native { &[] } else { name_prefix(setup) };
    let (key, pattern) = (executor.key(scratch), executor.keys.pattern(names));
    let lock = Key::new(&key, &pattern);
    // Redisson adds a hash tag to a key that has none.
    let tagged = |text: &str| match lock.name.contains('{') {
        true => text.to_owned(),
        false => format!("{{{text}}}"),
    };
    let suffixed =
        || Key { name: tagged(&lock.name) + ":fencelock", pattern: tagged(&lock.pattern) + ":*" };
    let prefixed =
        |word| Key { name: format!("{word}:{}", tagged(&lock.name)), pattern: format!("{word}:*") };
    let mut keys = match setup.dialect {
        Dialect::Redisson
        | Dialect::RedissonSpin
        | Dialect::RedissonRw
        | Dialect::RedissonPermits
        | Dialect::RedissonSemaphore
        | Dialect::RedissonLatch => vec![suffixed()],
        Dialect::RedissonFenced => vec![suffixed(), prefixed("redisson_lock_token")],
        Dialect::RedissonFair => {
            vec![suffixed(), prefixed("redisson_lock_queue"), prefixed("redisson_lock_timeout")]
        }
        Dialect::PythonRedisLock => {
            const SIGNAL: &[u8] = b"lock-signal:";
            let pattern = KeyMapping::After(SIGNAL.to_vec()).pattern(names);
            vec![Key::new(&[SIGNAL, scratch.as_bytes()].concat(), &pattern)]
        }
        _ => Vec::new(),
    };
    keys.extend(executor.fence_key.as_ref().map(|it| Key::new(&it.of(&key), &it.of(&pattern))));
    keys.insert(0, lock);
    keys
}

/// Returns the prefix that the caller put before the scratch name.
fn name_prefix<'a>(setup: &Setup<'a>) -> &'a [u8] {
    const STEM: &[u8] = b"fencelock-doctor";
    let name = setup.request.scratch.as_bytes();
    &name[..name.windows(STEM.len()).rposition(|it| it == STEM).unwrap_or(0)]
}

/// Warns about settings that look like a mistake and select other keys.
pub(super) fn stray_characters(setup: &Setup<'_>) -> Vec<Check> {
    let check = |text: Option<&str>, warning| {
        let text = text.filter(|it| has_stray_characters(it))?;
        let fix = format!("unless {text:?} is intended, correct it on all clients together");
        Some(Check::warn("keys", warning, fix))
    };
    let prefix = check(setup.prefix, notice::STRAY_PREFIX);
    prefix
        .into_iter()
        .chain(check(setup.url.fence_key.as_deref(), notice::STRAY_FENCE_KEY))
        .collect()
}
