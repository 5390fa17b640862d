//! Connects a call that waits at the store to the local tasks that wait behind it.

use std::sync::{Arc, Weak};

use fencelock_core::Moment;

use crate::{
    engine::Context,
    lease::Mailbox,
    types::{BusyView, Error},
};

/// The tasks of this client that wait behind a call, and learn what it sees.
pub(crate) trait Followers: Send + Sync {
    /// Reports a busy reply. `checker` makes the call ask the store again.
    fn saw(&self, view: &BusyView, at: Moment, checker: &Weak<Mailbox>);

    /// Returns the last busy reply to any of the tasks and its time, unless a request has failed since.
    fn last_reply(&self) -> Option<(BusyView, Moment)>;

    /// Reports the current outage, if there is one.
    fn failed(&self, error: Option<&Error>);

    /// Lets one more task wait at the store, because the lock did not refuse this call.
    fn add_slot(&self);

    /// Returns how many more fencing tokens to reserve, or `None` if the lease cannot be passed on.
    fn tokens_wanted(&self) -> Option<u32>;
}

/// The local queues in which a call has a slot.
#[derive(Default)]
pub(super) struct FollowerQueues {
    /// A re-entrant call has two local queues, and others have at most one.
    queues: [Option<Arc<dyn Followers>>; 2],
    /// The mailbox that makes the call repeat its request.
    mailbox: Weak<Mailbox>,
}

impl FollowerQueues {
    pub(super) fn add(&mut self, followers: Arc<dyn Followers>) {
        let free = if self.is_empty() { 0 } else { 1 };
        self.queues[free] = Some(followers);
    }

    pub(super) fn clear(&mut self) {
        self.queues = [None, None];
    }

    fn is_empty(&self) -> bool {
        self.queues[0].is_none()
    }

    pub(super) fn listen_at(&mut self, mailbox: &Arc<Mailbox>) {
        self.mailbox = Arc::downgrade(mailbox);
    }

    pub(super) fn iter(&self, context: &Context) -> impl Iterator<Item = &dyn Followers> {
        // In a forked child, a thread of the parent may have held their mutex.
        let queues: &[_] = if self.is_empty() || context.is_forked() { &[] } else { &self.queues };
        queues.iter().flatten().map(Arc::as_ref)
    }

    pub(super) fn report_busy(&self, context: &Context, view: &BusyView, at: Moment) {
        for followers in self.iter(context) {
            followers.saw(view, at, &self.mailbox);
        }
    }

    pub(super) fn report_outage(&self, context: &Context, error: Option<&Error>) {
        for followers in self.iter(context) {
            followers.failed(error);
        }
    }
}
