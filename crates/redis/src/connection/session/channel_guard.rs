//! Ties a Pub/Sub subscription to a session, and sends `UNSUBSCRIBE` when it ends.

use std::sync::{Arc, Weak};

use super::Session;
use crate::{
    connection::transport::subscribers::{ChannelKind, Subscriber},
    protocol::command::Command,
};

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
    pub(crate) fn new(
        session: &Arc<Session>,
        kind: ChannelKind,
        channel: &[u8],
        subscriber: Arc<dyn Subscriber>,
    ) -> Option<Self> {
        session.start_heartbeat();

        let added = session.subscribers().add(channel.to_vec(), subscriber);
        if !added {
            return None;
        }
        Some(Self { kind, session: Arc::downgrade(session), channel: channel.to_vec() })
    }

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
