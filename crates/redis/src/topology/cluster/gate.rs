//! Queues requests until the first slot map arrives. Each runtime has one queue, so its requests
//! are sent in the order in which they were first polled.

use std::sync::{Arc, Mutex, Weak};

use fencelock_store::rt::{self, IgnorePoison};

use crate::connection::ConnectQueue;

/// One queue per runtime, so that a runtime's shutdown does not block the others. A queue exists
/// only while callers use it.
#[derive(Debug, Default)]
pub(super) struct Gates(Mutex<Vec<(Option<rt::RuntimeId>, Weak<ConnectQueue>)>>);

impl Gates {
    /// Returns this runtime's queue, unless the map is known and no caller could be overtaken.
    pub(super) fn queue(&self, is_known: bool) -> Option<Arc<ConnectQueue>> {
        let mut queues = self.0.lock().ignore_poison();
        queues.retain(|(_, queue)| queue.strong_count() > 0);

        let id = rt::runtime_id();
        let own = queues
            .iter()
            .filter(|(runtime, _)| *runtime == id)
            .find_map(|(_, queue)| queue.upgrade());
        if is_known {
            return own.filter(|queue| !queue.is_empty());
        }
        if own.is_some() {
            return own;
        }

        let queue = Arc::default();
        queues.push((id, Arc::downgrade(&queue)));
        Some(queue)
    }
}
