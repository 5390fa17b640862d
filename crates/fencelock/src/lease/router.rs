//! Routes each wakeup to the waiter or lease that owns its token.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, OnceLock, Weak,
        atomic::{AtomicBool, Ordering},
    },
};

use fencelock_core::{HandOff, ListenerId, Moment, Token, Wakeup};
use fencelock_store::{
    Clock, WakeupSink,
    rt::{self, IgnorePoison},
};

use super::cell::LeaseCell;
use crate::types::sync::{Mutex, MutexGuard};

/// Receives the wakeups for one runtime.
pub(crate) struct Subscriber {
    clock: Clock,
    process: u32,
    pub(crate) listener: OnceLock<ListenerId>,
    routes: Mutex<BTreeMap<Token, Route>>,
    broken: AtomicBool,
}

enum Route {
    Waiter {
        mailbox: Arc<Mailbox>,
        /// Whether another waiter has queued behind a grant that this one has yet to see.
        is_contended: bool,
    },
    Holder(Weak<LeaseCell>),
}

impl Subscriber {
    pub(crate) fn new(clock: Clock) -> Self {
        Self {
            clock,
            process: rt::process_id(),
            listener: OnceLock::new(),
            routes: Mutex::default(),
            broken: AtomicBool::new(false),
        }
    }

    pub(crate) fn route_count(&self) -> usize {
        self.routes().len()
    }

    fn routes(&self) -> MutexGuard<'_, BTreeMap<Token, Route>> {
        self.routes.lock().ignore_poison()
    }

    /// Returns the ID that directs a request's wakeups here, unless the subscription broke.
    pub(crate) fn listener(&self) -> Option<ListenerId> {
        let listener = *self.listener.get()?;
        if self.is_broken() { None } else { Some(listener) }
    }

    pub(crate) fn is_broken(&self) -> bool {
        self.broken.load(Ordering::Acquire)
    }

    /// Delivers the wakeups for `token` to `mailbox` until the result is dropped.
    pub(crate) fn route_waiter(
        self: &Arc<Self>,
        token: Token,
        mailbox: &Arc<Mailbox>,
    ) -> RouteGuard {
        let route = Route::Waiter { mailbox: Arc::clone(mailbox), is_contended: false };
        self.routes().insert(token, route);
        RouteGuard { subscriber: Arc::clone(self), token, waits: true }
    }

    /// Delivers the wakeups for a lease until the result is dropped.
    pub(crate) fn route_lease(self: &Arc<Self>, cell: &Arc<LeaseCell>) -> RouteGuard {
        let token = cell.info.token;
        let earlier = self.routes().insert(token, Route::Holder(Arc::downgrade(cell)));
        // The store reports only the first waiter, so that notification must not be lost.
        if matches!(earlier, Some(Route::Waiter { is_contended: true, .. })) {
            cell.local.set_contended();
        }

        RouteGuard { subscriber: Arc::clone(self), token, waits: false }
    }
}

impl WakeupSink for Subscriber {
    fn wake(&self, wakeup: Wakeup) {
        let mut routes = self.routes();
        match routes.get_mut(&wakeup.token()) {
            Some(Route::Waiter { mailbox, is_contended }) => {
                *is_contended |= matches!(wakeup, Wakeup::Waiting(_));
                let mailbox = Arc::clone(mailbox);
                drop(routes);
                mailbox.deliver(wakeup, self.clock.now());
            }
            Some(Route::Holder(cell)) => {
                let cell = cell.upgrade();
                drop(routes);
                match (cell, wakeup) {
                    (Some(cell), Wakeup::Revoked(_)) => cell.set_revoked(),
                    (Some(cell), Wakeup::Waiting(_)) => cell.local.set_contended(),
                    _ => {}
                }
            }
            // The waiter was cancelled, and its clean-up releases any grant.
            None => {}
        }
    }

    fn broken(&self) {
        self.broken.store(true, Ordering::Release);
        let mailboxes: Vec<_> = self.routes().values().filter_map(Route::mailbox).collect();
        for mailbox in mailboxes {
            mailbox.request_retry();
        }
    }
}

impl Route {
    fn mailbox(&self) -> Option<Arc<Mailbox>> {
        match self {
            Self::Waiter { mailbox, .. } => Some(Arc::clone(mailbox)),
            Self::Holder(_) => None,
        }
    }
}

/// Removes a route on drop.
pub(crate) struct RouteGuard {
    subscriber: Arc<Subscriber>,
    token: Token,
    waits: bool,
}

impl RouteGuard {
    pub(crate) fn subscriber(&self) -> &Arc<Subscriber> {
        &self.subscriber
    }
}

impl Drop for RouteGuard {
    fn drop(&mut self) {
        if self.subscriber.process != rt::process_id() {
            // A thread of the parent may have held the mutex at the fork.
            return;
        }

        let mut routes = self.subscriber.routes();
        // A waiter's route may have been replaced by that of its lease.
        let is_own = match routes.get(&self.token) {
            Some(Route::Waiter { .. }) => self.waits,
            Some(Route::Holder(_)) => !self.waits,
            None => false,
        };
        let route = if is_own { routes.remove(&self.token) } else { None };

        drop(routes);
        drop(route);
    }
}

/// Collects the wakeups for one waiter.
#[derive(Debug, Default)]
pub(crate) struct Mailbox {
    pending: Mutex<PendingWakeups>,
    notify: rt::sync::Notify,
}

/// The wakeups received since the last `take`.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct PendingWakeups {
    /// A hand-off, and when it arrived.
    pub(crate) granted: Option<(HandOff, Moment)>,
    /// Whether the waiter should retry now.
    pub(crate) retry: bool,
    /// The number of `Wakeup::Turn` messages.
    pub(crate) turns: u32,
    /// When the waiter should retry next.
    pub(crate) next: Option<Moment>,
}

impl Mailbox {
    fn pending(&self) -> MutexGuard<'_, PendingWakeups> {
        self.pending.lock().ignore_poison()
    }

    fn deliver(&self, wakeup: Wakeup, now: Moment) {
        let mut pending = self.pending();
        match wakeup {
            Wakeup::Granted(hand_off) => pending.granted = Some((hand_off, now)),
            Wakeup::Turn(_) => {
                pending.retry = true;
                pending.turns = pending.turns.saturating_add(1);
            }
            Wakeup::Next(_, left) => pending.next = Some(now.saturating_add(left)),
            _ => return,
        }
        drop(pending);

        self.notify.notify_one();
    }

    /// Makes the waiter retry now.
    pub(crate) fn request_retry(&self) {
        self.pending().retry = true;
        self.notify.notify_one();
    }

    pub(crate) fn take(&self) -> PendingWakeups {
        std::mem::take(&mut *self.pending())
    }

    /// Waits until a wakeup has arrived since the last completed call.
    pub(crate) async fn notified(&self) {
        self.notify.notified().await;
    }
}
