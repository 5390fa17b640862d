//! The requests and queue entries of the application's tasks, which may still leave a lock held.
//!
//! `close` waits for those that await a reply, and runs the clean-up of the others itself.

use std::sync::Arc;

use ::slab::Slab;

use super::{job::Job, jobs::Jobs};
use crate::engine::context::Context;

#[derive(Default)]
pub(super) struct Requests {
    entries: Slab<Entry>,
}

struct Entry {
    /// `None` once `close` has taken it over.
    clean_up: Option<Job>,
    is_awaited: bool,
}

impl Requests {
    /// Queues the clean-up of the entries that await no reply, or of all if `is_last_chance`.
    /// Returns `true` if none is left.
    pub(super) fn hand_over(&mut self, jobs: &mut Jobs, is_last_chance: bool) -> bool {
        for (_, entry) in &mut self.entries {
            if entry.is_awaited && !is_last_chance {
                continue;
            }
            if let Some(job) = entry.clean_up.take() {
                jobs.push(job);
            }
        }

        self.entries.iter().all(|(_, entry)| entry.clean_up.is_none())
    }
}

/// Makes a request known to `close`. Drop it only after its own clean-up is queued.
pub(crate) struct Outstanding {
    context: Arc<Context>,
    key: usize,
}

impl Outstanding {
    /// Registers a request that is about to be sent.
    pub(crate) fn new(context: &Arc<Context>, clean_up: Job) -> Self {
        let entry = Entry { clean_up: Some(clean_up), is_awaited: true };
        let key = context.keeper.state().requests.entries.insert(entry);
        Self { context: Arc::clone(context), key }
    }

    /// Replaces the clean-up before a further request, or after a reply.
    pub(crate) fn update(&self, clean_up: Job, is_awaited: bool) {
        let entry = Entry { clean_up: Some(clean_up), is_awaited };
        self.context.keeper.state().requests.entries[self.key] = entry;
        self.notify_close();
    }

    /// Sets whether a task is waiting for the reply.
    pub(crate) fn set_awaited(&self, is_awaited: bool) {
        if !self.context.is_forked() {
            self.context.keeper.state().requests.entries[self.key].is_awaited = is_awaited;
            self.notify_close();
        }
    }

    /// Returns `true` if `close` has already queued the clean-up.
    pub(crate) fn is_taken_over(&self) -> bool {
        self.context.is_closed()
            && self.context.keeper.state().requests.entries[self.key].clean_up.is_none()
    }

    /// Cancels the clean-up. Returns `false` if `close` has already queued it.
    pub(crate) fn keep(self) -> bool {
        let mut state = self.context.keeper.state();
        let clean_up = state.requests.entries[self.key].clean_up.take();
        clean_up.is_some()
    }

    fn notify_close(&self) {
        if self.context.is_closed() {
            self.context.keeper.drained_async.notify_waiters();
        }
    }
}

impl Drop for Outstanding {
    fn drop(&mut self) {
        // In a forked child, a thread of the parent may have held the mutex.
        if !self.context.is_forked() {
            self.context.keeper.state().requests.entries.remove(self.key);
            self.notify_close();
        }
    }
}
