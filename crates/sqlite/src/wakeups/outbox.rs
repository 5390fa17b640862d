//! Buffers a transaction's notifications and sends them after the commit.
//!
//! The transaction connects to a waiter's socket before a hand-off and skips the waiter if the
//! connection is refused. A refusal after the commit proves nothing: the waiter may have found its
//! grant by polling, and exited with the lock held. If it died instead, its claim expires.
//!
//! Waiters also retry on a timer, so a lost notification causes only a delay.

use std::{collections::BTreeMap, os::unix::net::UnixDatagram, path::Path};

use fencelock_core::{Delivery, ListenerId, Wakeup};
use fencelock_store::transactional::message;

use crate::wakeups::{
    backlog::{self, Backlog},
    wake_folder::{ListenerState, WakeFolder},
};

/// The number of sockets kept open until the commit. Further listeners are reconnected after it.
const MAX_SOCKETS: usize = 16;

/// The notifications of one transaction.
#[derive(Debug, Default)]
pub(crate) struct Outbox {
    notifications: Vec<Notification>,
    sockets: BTreeMap<ListenerId, UnixDatagram>,
}

/// A message to one process.
#[derive(Debug)]
pub(crate) struct Notification {
    pub(crate) listener: ListenerId,
    pub(crate) wakeup: Wakeup,
}

impl Outbox {
    /// Adds a notification, unless its listener is unreachable.
    pub(crate) fn push(&mut self, folder: &WakeFolder, notification: Notification) -> Delivery {
        if !self.sockets.contains_key(&notification.listener) {
            let socket = match folder.probe(notification.listener) {
                ListenerState::Gone => return Delivery::Nobody,
                ListenerState::Unknown => return Delivery::Perhaps,
                ListenerState::Connected(socket) => socket,
            };
            if self.sockets.len() < MAX_SOCKETS {
                self.sockets.insert(notification.listener, socket);
            }
        }

        self.notifications.push(notification);
        Delivery::Perhaps
    }

    /// Sends the notifications after the commit.
    pub(crate) fn send(self, database: &Path, backlog: &Backlog) {
        let mut folder = None;

        for notification in self.notifications {
            if let Some(socket) = self.sockets.get(&notification.listener) {
                notification.send(socket, backlog);
                continue;
            }

            let folder = folder.get_or_insert_with(|| WakeFolder::new(database));
            if let ListenerState::Connected(socket) = folder.probe(notification.listener) {
                notification.send(&socket, backlog);
            }
        }
    }
}

impl Notification {
    fn send(self, socket: &UnixDatagram, backlog: &Backlog) {
        let Some(bytes) = message::encode(&self.wakeup) else { return };

        let sent = socket.send(&bytes);
        if sent.is_err_and(|error| backlog::is_socket_full(&error)) {
            // The other process is slow or suspended.
            backlog.push(self.listener, socket, bytes);
        }
    }
}

#[cfg(test)]
mod tests {
    use fencelock_store::rt;

    use super::*;
    use crate::wakeups::wake_folder::SocketFile;

    #[test]
    fn sockets_are_bounded_and_every_listener_is_notified() {
        let directory = tempfile::tempdir().expect("a folder");
        let database = directory.path().join("locks.db");
        std::fs::write(&database, "").expect("a file");
        let folder = WakeFolder::new(&database);
        let listeners = [(); 40].map(|()| SocketFile::take(&database).expect("a socket"));

        let mut outbox = Outbox::default();
        for (file, _) in &listeners {
            let wakeup = Wakeup::Turn(rt::fresh_token());
            let notification = Notification { listener: file.listener, wakeup };
            assert_eq!(outbox.push(&folder, notification), Delivery::Perhaps);
        }
        assert_eq!(outbox.sockets.len(), MAX_SOCKETS);

        outbox.send(&database, &Backlog::default());

        for (_, socket) in &listeners {
            socket.set_nonblocking(true).expect("a socket");
            socket.recv(&mut [0; 256]).expect("a notification");
        }
    }
}
