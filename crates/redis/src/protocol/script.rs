//! Runs Lua scripts with `EVALSHA` if the server is known to have them, and with `EVAL` otherwise.
//!
//! Guessing that a script is cached could cost a second round trip and reorder an acquire and its
//! release. The handshake therefore probes for the large scripts by calling each hash without
//! arguments, which does nothing and, unlike `SCRIPT EXISTS`, needs no further permission.
//!
//! Requests pipelined after the first `EVAL` already use the hash. After `SCRIPT FLUSH`, a
//! `NOSCRIPT` error triggers exactly one `EVAL` within the same call. If the server or ACL
//! disallows either command, the client remembers that.

use std::{
    collections::BTreeSet,
    sync::{
        Mutex, MutexGuard,
        atomic::{AtomicU8, AtomicUsize, Ordering},
    },
};

use fencelock_store::rt::IgnorePoison;

use super::envelope;

/// The text of a script, and its hash.
#[derive(Debug)]
pub(crate) struct Script {
    /// The script as written.
    pub(crate) body: &'static str,
    /// The script as sent, in its envelope.
    text: String,
    hash: String,
    /// Identifies the script in [`LoadedScripts`].
    id: usize,
}

impl Script {
    pub(crate) fn new(body: &'static str) -> Self {
        static NEXT: AtomicUsize = AtomicUsize::new(0);
        let text = envelope::wrap(body);
        let hash = redis::Script::new(&text).get_hash().to_owned();
        let id = NEXT.fetch_add(1, Ordering::Relaxed);
        Self { body, text, hash, id }
    }

    pub(crate) fn text(&self) -> &str {
        &self.text
    }

    pub(crate) fn hash(&self) -> &str {
        &self.hash
    }
}

/// Builds a static [`Script`] from files in `src/scripts` and [preludes](super::prelude).
macro_rules! script {
    ($($fragment:tt),+ $(,)?) => {
        fencelock_store::fork::Lazy::new(|| {
            use $crate::protocol::prelude::lua;
            $crate::protocol::script::Script::new(lua!($($fragment),+))
        })
    };
}
pub(crate) use script;

/// The scripts that a connection's handshake found, or that it has sent with `EVAL`. The server
/// loads the latter before it reads a later request.
#[derive(Debug, Default)]
pub(crate) struct LoadedScripts(Mutex<BTreeSet<usize>>);

impl LoadedScripts {
    pub(crate) fn has(&self, script: &Script) -> bool {
        self.ids().contains(&script.id)
    }

    /// Adds a script and returns whether it was already present.
    pub(crate) fn add(&self, script: &Script) -> bool {
        !self.ids().insert(script.id)
    }

    pub(crate) fn remove(&self, script: &Script) {
        self.ids().remove(&script.id);
    }

    pub(crate) fn clear(&self) {
        self.ids().clear();
    }

    fn ids(&self) -> MutexGuard<'_, BTreeSet<usize>> {
        self.0.lock().ignore_poison()
    }
}

/// Whether a server last allowed `EVAL`, `EVALSHA` or both. This selects the form to try first.
#[derive(Debug, Default)]
pub(crate) struct EvalSupport(AtomicU8);

impl EvalSupport {
    pub(crate) const BOTH: u8 = 0;
    pub(crate) const TEXT_ONLY: u8 = 1;
    pub(crate) const HASH_ONLY: u8 = 2;

    /// Resets the state for a new connection, which may have other permissions.
    pub(crate) fn forget(&self) {
        self.set(Self::BOTH);
    }

    pub(crate) fn set(&self, what: u8) {
        self.0.store(what, Ordering::Relaxed);
    }

    pub(crate) fn get(&self) -> u8 {
        self.0.load(Ordering::Relaxed)
    }
}

/// Whether to send a script's text or its hash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Form {
    /// The hash if the server is known to have the script, otherwise the text.
    Usual,
    Text,
    Hash,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_number_of_scripts_is_tracked() {
        let scripts = [(); 300].map(|()| Script::new("return 1"));
        let loaded = LoadedScripts::default();
        assert!(scripts.iter().all(|script| !loaded.add(script) && loaded.add(script)));
        loaded.remove(&scripts[299]);
        assert_eq!(scripts.iter().position(|script| !loaded.has(script)), Some(299));
        loaded.clear();
        assert!(!scripts.iter().any(|script| loaded.has(script)));
    }
}
