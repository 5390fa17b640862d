//! Finds the settings that have no effect on the selected store, for `--verbose`.

use fencelock::store::Capabilities;

use super::{Node, Store};
use crate::settings::{Dialect, Key};

impl Store {
    /// Returns why this store ignores a setting, if it does.
    pub(crate) fn why_ignored(&self, key: Key) -> Option<&'static str> {
        let is_local = !self.nodes.iter().any(Node::is_remote);

        match key {
            Key::MaxTtl if !self.is_quorum() => Some("only a quorum uses it"),
            Key::StorePasswordFile | Key::StorePasswordCommand if is_local => {
                Some("a local store has no password")
            }
            Key::Meta | Key::Label if self.dialect_lacks(|dialect| dialect.metadata) => {
                Some("this dialect does not store it")
            }
            Key::Kill if self.dialect_lacks(|dialect| dialect.revoke) => {
                Some("this dialect's locks cannot be revoked")
            }
            Key::Claim if self.dialect_lacks(|dialect| dialect.queue) => {
                Some("this dialect has no queue")
            }
            _ => None,
        }
    }

    /// Returns whether the selected dialect is known to lack a capability of the native one.
    fn dialect_lacks(&self, has_capability: fn(Capabilities) -> bool) -> bool {
        let dialect = self.selected_dialect();
        if dialect == Dialect::NATIVE {
            return false;
        }

        // Building a client does not connect.
        let Ok(client) = self.build(dialect, self.prefix_in(dialect)) else { return false };
        !has_capability(client.capabilities())
    }
}
