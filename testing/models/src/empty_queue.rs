//! A `QueueStorage` implementation for nodes without hand-offs.

use fencelock_core::{Delivery, ListenerId, QueueEntry, QueueStorage, Token, Wakeup};

/// A wait queue that is always empty.
#[derive(Debug)]
pub(crate) struct EmptyQueue;

impl QueueStorage for EmptyQueue {
    fn len(&mut self, _: usize) -> u32 {
        0
    }

    fn first(&mut self, _: usize) -> Option<QueueEntry> {
        None
    }

    fn all(&mut self, _: usize) -> Vec<QueueEntry> {
        Vec::new()
    }

    fn has(&mut self, _: usize, _: Token) -> bool {
        false
    }

    fn put(&mut self, _: usize, _: QueueEntry) -> u32 {
        0
    }

    fn remove(&mut self, _: usize, _: Token) -> bool {
        false
    }

    fn offer(&mut self, _: usize, _: &QueueEntry, _: Wakeup) -> Delivery {
        Delivery::Nobody
    }

    fn tell(&mut self, _: ListenerId, _: Wakeup) {}
}
