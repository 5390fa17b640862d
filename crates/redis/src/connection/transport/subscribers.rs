//! Dispatches a connection's Pub/Sub messages to its subscribers.
//!
//! A subscriber is added once `SUBSCRIBE` is confirmed. Its channel is not advertised earlier, so
//! no message is missed. The connection's I/O task delivers the messages. Closing or
//! abandoning the connection reports each subscription as broken once.

use std::{
    collections::HashMap,
    fmt,
    sync::{Arc, Mutex, MutexGuard},
};

use fencelock_store::rt::IgnorePoison;
use redis::{PushKind, Value};

/// The two kinds of channels.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ChannelKind {
    /// Ordinary Pub/Sub.
    Usual,
    /// Sharded Pub/Sub, where each channel belongs to a cluster slot.
    Sharded,
}

impl ChannelKind {
    pub(crate) const fn publish(self) -> &'static str {
        match self {
            Self::Usual => "PUBLISH",
            Self::Sharded => "SPUBLISH",
        }
    }

    pub(crate) const fn subscribe(self) -> &'static str {
        match self {
            Self::Usual => "SUBSCRIBE",
            Self::Sharded => "SSUBSCRIBE",
        }
    }

    pub(crate) const fn unsubscribe(self) -> &'static str {
        match self {
            Self::Usual => "UNSUBSCRIBE",
            Self::Sharded => "SUNSUBSCRIBE",
        }
    }
}

/// Receives a channel's messages. Neither method may block.
pub(crate) trait Subscriber: Send + Sync + 'static {
    /// Handles one message.
    fn on_message(&self, message: &[u8]);
    /// Reports that the subscription has ended.
    fn broken(&self);
}

type Listening = HashMap<Vec<u8>, Arc<dyn Subscriber>>;

/// A connection's subscribers, or `None` once it has ended.
pub(crate) struct Subscribers(Mutex<Option<Listening>>);

impl Default for Subscribers {
    fn default() -> Self {
        Self(Mutex::new(Some(HashMap::new())))
    }
}

impl Subscribers {
    /// Adds a subscriber. Returns `false` if the connection has ended.
    pub(crate) fn add(&self, channel: Vec<u8>, subscriber: Arc<dyn Subscriber>) -> bool {
        match &mut *self.listening() {
            Some(listening) => {
                listening.insert(channel, subscriber);
                true
            }
            None => false,
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.listening().as_ref().is_none_or(HashMap::is_empty)
    }

    /// Removes a subscriber and returns whether it existed.
    pub(crate) fn remove(&self, channel: &[u8]) -> bool {
        match &mut *self.listening() {
            Some(listening) => listening.remove(channel).is_some(),
            None => false,
        }
    }

    /// Reports every subscription as broken, once.
    pub(crate) fn end(&self) {
        let Some(listening) = self.listening().take() else { return };
        for subscriber in listening.into_values() {
            subscriber.broken();
        }
    }

    /// Handles a push message.
    pub(crate) fn push(&self, kind: &PushKind, data: &[Value]) {
        match (kind, data) {
            (
                PushKind::Message | PushKind::SMessage,
                [Value::BulkString(channel), Value::BulkString(message)],
            ) => self.on_message(channel, message),
            // The server ended the subscription because its slot migrated.
            (PushKind::SUnsubscribe, [Value::BulkString(channel), ..]) => {
                let subscriber = self.listening().as_mut().and_then(|all| all.remove(channel));
                if let Some(subscriber) = subscriber {
                    subscriber.broken();
                }
            }
            _ => {}
        }
    }

    fn on_message(&self, channel: &[u8], message: &[u8]) {
        // Release the lock first, because the subscriber may call the store or unsubscribe.
        let subscriber = self.listening().as_ref().and_then(|all| all.get(channel).map(Arc::clone));
        if let Some(subscriber) = subscriber {
            subscriber.on_message(message);
        }
    }

    fn listening(&self) -> MutexGuard<'_, Option<Listening>> {
        // No critical section can panic and leave the state inconsistent.
        self.0.lock().ignore_poison()
    }
}

impl fmt::Debug for Subscribers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let listening = self.listening().as_ref().map(HashMap::len);
        f.debug_struct("Subscribers").field("listening", &listening).finish()
    }
}
