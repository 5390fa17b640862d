//! A wakeup sink for the suite and the stores' own tests. Not part of the stable API.

use std::{
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};

use fencelock_core::{HandOff, Token, Wakeup};

use super::support::StoreExt as _;
use crate::{Store, Subscription, WakeupSink, rt};

/// The timeout for a wakeup that is due immediately, so that a missing wakeup fails the test.
pub(super) const TIMEOUT: Duration = Duration::from_secs(20);

/// Records the wakeups that it receives.
#[derive(Debug, Default)]
pub struct Subscriber {
    received: Mutex<Vec<Wakeup>>,
    breaks: AtomicU32,
    changed: rt::sync::Notify,
}

impl WakeupSink for Subscriber {
    fn wake(&self, wakeup: Wakeup) {
        self.received.lock().unwrap_or_else(PoisonError::into_inner).push(wakeup);
        self.changed.notify_one();
    }

    fn broken(&self) {
        self.breaks.fetch_add(1, Ordering::SeqCst);
        self.changed.notify_one();
    }
}

impl Subscriber {
    /// Subscribes to a store's wakeups, and panics on a store error.
    pub async fn listen(store: &impl Store) -> (Arc<Self>, Subscription) {
        let subscriber = Arc::new(Self::default());
        let subscription = store.listen(subscriber.clone(), store.by()).await;
        (subscriber, subscription.expect("listen failed"))
    }

    /// Returns the wakeups received so far.
    pub fn received(&self) -> Vec<Wakeup> {
        self.received.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Removes and returns the wakeups received so far.
    pub fn take(&self) -> Vec<Wakeup> {
        std::mem::take(&mut self.received.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Returns how often the subscription was reported as broken.
    pub fn breaks(&self) -> u32 {
        self.breaks.load(Ordering::SeqCst)
    }

    /// Waits until `condition` holds, however long that takes.
    pub async fn until_unbounded(&self, condition: impl Fn(&Self) -> bool) {
        while !condition(self) {
            self.changed.notified().await;
        }
    }

    /// Waits until `condition` holds, and panics with `what` after a timeout.
    pub async fn until(&self, what: &str, condition: impl Fn(&Self) -> bool) {
        if rt::timeout(TIMEOUT, self.until_unbounded(condition)).await.is_none() {
            panic!("timed out: {what}; received {:?}, {} breaks", self.received(), self.breaks());
        }
    }

    /// Waits for the first wakeup for which `select` returns `Some`.
    pub async fn wait_for<T>(&self, select: impl Fn(&Wakeup) -> Option<T>) -> T {
        let find = || self.received().iter().find_map(&select);
        self.until("the expected wakeup", |_| find().is_some()).await;
        find().expect("the wakeup was removed")
    }

    /// Waits until a lease is handed to `token`.
    pub async fn wait_for_grant(&self, token: Token) -> HandOff {
        self.wait_for(|wakeup| match wakeup {
            Wakeup::Granted(hand_off) if hand_off.token == token => Some(*hand_off),
            _ => None,
        })
        .await
    }

    /// Waits for as many wakeups as `expected` has, and checks that they match.
    pub async fn assert_receives(&self, expected: &[Wakeup]) {
        self.until("the expected wakeups", |_| self.received().len() >= expected.len()).await;
        assert_eq!(self.received(), expected);
    }
}
