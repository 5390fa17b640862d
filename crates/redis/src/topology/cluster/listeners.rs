//! Subscribes each cluster listener to one sharded channel per slot that it uses.
//!
//! The first channel is subscribed immediately, which checks permissions and the server's age. The
//! first request for any other slot waits for `SSUBSCRIBE` on that slot's primary, so later
//! requests may overtake it. A listener has at most 16,384 channels.
//!
//! If a connection closes or a slot migrates (an unsolicited `sunsubscribe`), the whole listener is
//! reported broken once. Its owner then creates a new one and registers every waiter again.

use std::{
    collections::HashMap,
    fmt,
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use fencelock_core::{ListenerId, Moment};
use fencelock_store::{
    Clock, StoreError,
    rt::{self, IgnorePoison},
};

use super::{Cluster, redirect::Redirect};
use crate::{
    connection::{ChannelGuard, ChannelKind, NoResponse, Subscriber},
    keys::{KeyMapping, slot::slot_of},
    protocol::route::{Address, Route},
};

/// The listeners of one store.
#[derive(Default)]
pub(crate) struct Listeners(Arc<Mutex<HashMap<ListenerId, Arc<ListenerState>>>>);

/// The subscriptions of one listener.
struct ListenerState {
    subscriber: Arc<Once>,
    /// The subscription for each slot, and the server that has it.
    channels: Mutex<HashMap<u16, (ChannelGuard, Address)>>,
    /// Serialises subscribing, because two subscriptions to one channel would cancel each other.
    subscribing: rt::sync::Mutex<()>,
}

/// Unregisters a listener on drop.
pub(crate) struct Listener {
    pub(crate) id: ListenerId,
    all: Arc<Mutex<HashMap<ListenerId, Arc<ListenerState>>>>,
}

impl Drop for Listener {
    fn drop(&mut self) {
        let state = lock(&self.all).remove(&self.id);
        // Unsubscribe outside the lock.
        drop(state);
    }
}

impl Cluster {
    /// How long a request waits for its subscription before it is sent anyway.
    const CHANNEL_WITHIN: Duration = Duration::from_millis(500);

    /// Creates a listener for native wakeups.
    pub(crate) async fn listen(
        &self,
        keys: &KeyMapping,
        subscriber: Arc<dyn Subscriber>,
        clock: &Clock,
        by: Moment,
    ) -> Result<Listener, StoreError> {
        let id = rt::fresh_listener();
        let subscriber = Arc::new(Once { subscriber, was_broken: AtomicBool::new(false) });
        let state = Arc::new(ListenerState {
            subscriber,
            channels: Mutex::default(),
            subscribing: rt::sync::Mutex::new(()),
        });
        lock(&self.listeners.0).insert(id, Arc::clone(&state));
        let listener = Listener { id, all: Arc::clone(&self.listeners.0) };

        let primaries = Box::pin(self.primaries(clock, by)).await?;
        // A map without primaries is rejected, so there is always a slot.
        let slot = primaries.into_keys().next().unwrap_or_default();
        Box::pin(self.channel(&state, keys, (id, slot), clock, by)).await?;
        Ok(listener)
    }

    /// Subscribes a listener to a slot. On failure the listener is reported broken, so that its
    /// waiters do not rely on messages.
    pub(crate) async fn ensure_subscribed(
        &self,
        keys: &KeyMapping,
        id: ListenerId,
        slot: u16,
        clock: &Clock,
        by: Moment,
    ) {
        let Some(state) = lock(&self.listeners.0).get(&id).map(Arc::clone) else { return };
        let server = lock(&state.channels).get(&slot).map(|(_, server)| Arc::clone(server));
        if let Some(server) = server {
            // A demoted primary still accepts subscriptions, but the new one does not count them
            // and would skip this listener's waiters as dead.
            let is_stale =
                self.shared.map().primary(slot).is_some_and(|primary| *primary != server);
            if is_stale {
                state.subscriber.broken();
            }
            return;
        }

        let by = by.min(clock.now().saturating_add(Self::CHANNEL_WITHIN));
        let subscribing = clock.timeout_at(by, async {
            let _guard = state.subscribing.lock().await;
            if state.has(slot) {
                return Ok(());
            }
            self.channel(&state, keys, (id, slot), clock, by).await
        });

        match subscribing.await {
            Some(Ok(())) => {}
            Some(Err(error)) => {
                tracing::debug!(store = self.at(), %error, "failed to subscribe to a slot's channel");
                state.subscriber.broken();
            }
            None => state.subscriber.broken(),
        }
    }

    /// Subscribes to another library's channel on the route's primary. A failure refreshes the map,
    /// and the next acquire tries again.
    pub(crate) async fn subscribe_external(
        &self,
        (kind, channel): (ChannelKind, &[u8]),
        route: &Route,
        subscriber: Arc<dyn Subscriber>,
        clock: &Clock,
        by: Moment,
    ) -> Result<ChannelGuard, StoreError> {
        let node = self.primary(route, clock, by).await?;
        match node.connections.subscribe_external(kind, channel, subscriber, clock, by).await {
            Ok(subscription) => Ok(subscription),
            Err(refused) => {
                self.shared.refresh(None, Some(&node.address), clock, by).await;
                Err(StoreError::from(refused))
            }
        }
    }

    async fn channel(
        &self,
        state: &ListenerState,
        keys: &KeyMapping,
        (id, slot): (ListenerId, u16),
        clock: &Clock,
        by: Moment,
    ) -> Result<(), StoreError> {
        /// Allows for one stale map and one further migration.
        const TRIES: usize = 3;

        let channel = keys.channel(Some(slot), id);
        // This may differ from `slot` if the prefix has its own hash tag.
        let route = Route::Slot(slot_of(&channel));

        let mut failed = None;
        for _ in 0..TRIES {
            let node = self.primary(&route, clock, by).await?;
            let subscriber = Arc::clone(&state.subscriber) as Arc<dyn Subscriber>;
            let pool = &node.connections;
            let subscribed =
                pool.listen(ChannelKind::Sharded, &channel, subscriber, clock, by).await;
            let refused = match subscribed {
                Ok(subscription) => {
                    state.add(slot, subscription, Arc::clone(&node.address));
                    return Ok(());
                }
                Err(refused) => refused,
            };

            let redirect = match &refused {
                NoResponse::Failed(failure) => Redirect::of(failure, &node.address),
                NoResponse::Ended(_) => None,
            };
            failed = Some(StoreError::from(refused));
            match redirect {
                Some(Redirect::Moved(slot, to)) => self.shared.moved(slot, &to),
                _ => self.shared.refresh(None, Some(&node.address), clock, by).await,
            }
        }

        Err(failed.unwrap_or_else(|| crate::error::overdue(self.at(), false)))
    }
}

impl ListenerState {
    fn add(&self, slot: u16, subscription: ChannelGuard, server: Address) {
        let before = lock(&self.channels).insert(slot, (subscription, server));
        debug_assert!(before.is_none(), "only one task subscribes at a time");
    }

    fn has(&self, slot: u16) -> bool {
        lock(&self.channels).contains_key(&slot)
    }
}

/// Reports a subscriber as broken only once, however many of its channels fail.
struct Once {
    subscriber: Arc<dyn Subscriber>,
    was_broken: AtomicBool,
}

impl Subscriber for Once {
    fn on_message(&self, message: &[u8]) {
        self.subscriber.on_message(message);
    }

    fn broken(&self) {
        let was_broken = self.was_broken.swap(true, Ordering::AcqRel);
        if !was_broken {
            self.subscriber.broken();
        }
    }
}

impl fmt::Debug for Listeners {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Listeners({})", lock(&self.0).len())
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    // No critical section can panic and leave the state inconsistent.
    mutex.lock().ignore_poison()
}
