//! Finds the settings that have no effect on the selected store, for `--verbose`.

use super::{Node, Store};
use crate::settings::{Dialect, Key};

impl Store {
    /// Returns why this store ignores a setting, if it does.
    pub(crate) fn why_ignored(&self, key: Key) -> Option<&'static str> {
        // Building a client does not connect.
        let other_dialect = || {
            let dialect = self.dialect().filter(|dialect| *dialect != Dialect::NATIVE)?;
            let client = self.build(dialect, self.prefix_in(dialect)).ok()?;
            Some(client.capabilities())
        };
        let is_local = !self.nodes.iter().any(Node::is_remote);

        match key {
            Key::MaxTtl if !self.is_quorum() => Some("only a quorum uses it"),
            Key::StorePasswordFile | Key::StorePasswordCommand if is_local => {
                Some("a local store has no password")
            }
            Key::Meta | Key::Label if !other_dialect()?.metadata => {
                Some("this dialect does not store it")
            }
            Key::Kill if !other_dialect()?.revoke => Some("this dialect's locks cannot be revoked"),
            Key::Claim if !other_dialect()?.queue => Some("this dialect has no queue"),
            _ => None,
        }
    }
}
