//! Translates a client's listener into the listener that each node assigned to it.

use std::{
    collections::HashMap,
    sync::{Mutex, MutexGuard},
};

use fencelock_core::ListenerId;
use fencelock_store::rt::IgnorePoison;

/// Maps the listener of each subscription to its listener on each node.
#[derive(Debug, Default)]
pub(crate) struct Listeners {
    at_nodes: Mutex<HashMap<ListenerId, Vec<Option<ListenerId>>>>,
}

impl Listeners {
    /// Returns the listener on `node`, or `None` if that node is not subscribed.
    pub(crate) fn at(&self, listener: Option<ListenerId>, node: usize) -> Option<ListenerId> {
        let listener = listener?;
        let at_nodes = self.at_nodes();
        let by_node = at_nodes.get(&listener)?;
        by_node.get(node).copied().flatten()
    }

    pub(crate) fn len(&self) -> usize {
        self.at_nodes().len()
    }

    pub(crate) fn at_nodes(&self) -> MutexGuard<'_, HashMap<ListenerId, Vec<Option<ListenerId>>>> {
        // No critical section can panic partway through an update.
        self.at_nodes.lock().ignore_poison()
    }
}
