//! Dispatches a connection's Pub/Sub messages to its subscribers.
//!
//! A subscriber is added once `SUBSCRIBE` is confirmed. Its channel is not advertised earlier, so
//! no message is missed. The connection's I/O task delivers the messages. Removing a subscriber
//! sends `UNSUBSCRIBE`; closing or abandoning the connection reports each one broken once.

use std::{
    collections::HashMap,
    fmt,
    sync::{Arc, Mutex, MutexGuard, PoisonError, Weak},
};

use redis::{PushKind, Value};

use super::session::Session;
use crate::protocol::command::Command;

/// The two kinds of channels.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ChannelKind {
    /// Ordinary Pub/Sub.
    Usual,
    /// Sharded Pub/Sub, where each channel belongs to a cluster slot.
    Sharded,
}

impl ChannelKind {
    pub(super) const fn publish(self) -> &'static str {
        match self {
            Self::Usual => "PUBLISH",
            Self::Sharded => "SPUBLISH",
        }
    }

    pub(super) const fn subscribe(self) -> &'static str {
        match self {
            Self::Usual => "SUBSCRIBE",
            Self::Sharded => "SSUBSCRIBE",
        }
    }

    const fn unsubscribe(self) -> &'static str {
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
pub(super) struct Subscribers(Mutex<Option<Listening>>);

impl Default for Subscribers {
    fn default() -> Self {
        Self(Mutex::new(Some(HashMap::new())))
    }
}

impl Subscribers {
    /// Adds a subscriber. Returns `false` if the connection has ended.
    pub(super) fn add(&self, channel: Vec<u8>, subscriber: Arc<dyn Subscriber>) -> bool {
        match &mut *self.listening() {
            Some(listening) => {
                listening.insert(channel, subscriber);
                true
            }
            None => false,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.listening().as_ref().is_none_or(HashMap::is_empty)
    }

    /// Removes a subscriber and returns whether it existed.
    fn remove(&self, channel: &[u8]) -> bool {
        self.listening().as_mut().is_some_and(|listening| listening.remove(channel).is_some())
    }

    /// Reports every subscription as broken, once.
    pub(super) fn end(&self) {
        let listening = self.listening().take();
        for subscriber in listening.into_iter().flat_map(HashMap::into_values) {
            subscriber.broken();
        }
    }

    /// Handles a push message.
    pub(super) fn push(&self, kind: &PushKind, data: &[Value]) {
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
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl fmt::Debug for Subscribers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let listening = self.listening().as_ref().map(HashMap::len);
        f.debug_struct("Subscribers").field("listening", &listening).finish()
    }
}

/// Unsubscribes on drop. The reference is weak so that an abandoned connection closes and stops
/// counting as a subscriber.
#[derive(Debug)]
pub(crate) struct ChannelGuard {
    kind: ChannelKind,
    session: Weak<Session>,
    channel: Vec<u8>,
}

impl ChannelGuard {
    /// Registers a confirmed subscription. Returns `None` if the connection has since ended.
    pub(super) fn new(
        session: &Arc<Session>,
        kind: ChannelKind,
        channel: &[u8],
        subscriber: Arc<dyn Subscriber>,
    ) -> Option<Self> {
        session.start_heartbeat();
        let added = session.subscribers().add(channel.to_vec(), subscriber);
        added.then(|| Self { kind, session: Arc::downgrade(session), channel: channel.to_vec() })
    }
}

impl ChannelGuard {
    /// Unsubscribes and waits for confirmation, so that the channel can be subscribed again.
    pub(crate) async fn end(self) {
        let Some(session) = self.session.upgrade() else { return };
        if session.subscribers().remove(&self.channel) {
            let _ = session.send(&self.unsubscribe()).await;
        }
    }

    fn unsubscribe(&self) -> Command {
        let mut command = Command::with_capacity(2, 64);
        command.arg(self.kind.unsubscribe()).arg(&self.channel[..]);
        command
    }
}

impl Drop for ChannelGuard {
    fn drop(&mut self) {
        let Some(session) = self.session.upgrade() else { return };
        if !session.subscribers().remove(&self.channel) {
            return;
        }
        // The command is submitted even though its reply is discarded.
        drop(session.send(&self.unsubscribe()));
    }
}
