//! Buffers a transaction's notifications and sends them after the commit.
//!
//! The transaction connects to a waiter's socket before a hand-off and skips the waiter if the
//! connection is refused. If the send is refused after the commit, the lease is released with the
//! dead waiter's token, which hands it to the next waiter.
//!
//! Waiters also retry on a timer, so a lost notification causes only a delay.

use std::{collections::BTreeMap, io, os::unix::net::UnixDatagram, path::Path};

use fencelock_core::{Delivery, ListenerId, LockName, ReleaseRequest, Retain, Token, Wakeup};
use fencelock_store::transactional::message;

use crate::wakeups::{
    backlog::{self, Backlog},
    wake_folder::{ListenerState, WakeFolder, is_listener_gone},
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
    pub(crate) offer: Option<PassOn>,
}

/// The lease or turn to pass on if its waiter is gone.
#[derive(Debug)]
pub(crate) struct PassOn {
    name: LockName,
    token: Token,
    retain: Retain,
}

impl PassOn {
    pub(crate) fn new(name: &LockName, token: Token, retain: Retain) -> Self {
        Self { name: name.clone(), token, retain }
    }

    fn request(self) -> ReleaseRequest {
        let mut request = ReleaseRequest::new(self.name, self.token);
        request.retain = self.retain;
        request
    }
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

    /// Sends the notifications after the commit, and returns a release for each dead waiter.
    pub(crate) fn send(self, database: &Path, backlog: &Backlog) -> Vec<ReleaseRequest> {
        let mut folder = None;
        let mut releases = Vec::new();

        for notification in self.notifications {
            let undelivered = if let Some(socket) = self.sockets.get(&notification.listener) {
                notification.send(socket, backlog)
            } else {
                let folder = folder.get_or_insert_with(|| WakeFolder::new(database));
                notification.connect_and_send(folder, backlog)
            };

            if let Some(offer) = undelivered {
                releases.push(offer.request());
            }
        }
        releases
    }
}

impl Notification {
    /// Sends the notification. Returns its offer if the listener is definitely gone.
    fn send(self, socket: &UnixDatagram, backlog: &Backlog) -> Option<PassOn> {
        let bytes = message::encode(&self.wakeup)?;
        match socket.send(&bytes) {
            Err(error) if backlog::is_socket_full(&error) => {
                // The other process is slow or suspended.
                backlog.push(self.listener, socket, bytes);
                None
            }
            Err(error) if is_listener_gone(&error) || is_disconnected(&error) => self.offer,
            _ => None,
        }
    }

    /// Like [`send`](Self::send), for a listener whose socket was not kept open.
    fn connect_and_send(self, folder: &WakeFolder, backlog: &Backlog) -> Option<PassOn> {
        match folder.probe(self.listener) {
            ListenerState::Connected(socket) => self.send(&socket, backlog),
            ListenerState::Gone => self.offer,
            ListenerState::Unknown => None,
        }
    }
}

/// Returns whether the system has disconnected a socket, which it does if the listener has closed.
///
/// After the first failed message, Linux reports `ENOTCONN` and macOS reports `EDESTADDRREQ`.
fn is_disconnected(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::ENOTCONN | libc::EDESTADDRREQ))
}

#[cfg(test)]
mod tests {
    use fencelock_store::rt;

    use super::*;
    use crate::wakeups::wake_folder::SocketFile;

    fn offer_is_returned_by(socket: &UnixDatagram) -> bool {
        let token = rt::fresh_token();
        let name = LockName::new("x").expect("a name");
        let notification = Notification {
            listener: ListenerId::from_u64(1),
            wakeup: Wakeup::Turn(token),
            offer: Some(PassOn::new(&name, token, Retain::default())),
        };
        notification.send(socket, &Backlog::default()).is_some()
    }

    /// An unconnected UDP socket stands in for a macOS socket whose listener has closed.
    #[test]
    fn offer_is_returned_after_edestaddrreq() {
        let udp = std::net::UdpSocket::bind("127.0.0.1:0").expect("a socket");
        let socket = UnixDatagram::from(std::os::fd::OwnedFd::from(udp));
        let error = socket.send(&[0]).expect_err("no destination");
        assert_eq!(error.raw_os_error(), Some(libc::EDESTADDRREQ));

        assert!(offer_is_returned_by(&socket));
    }

    #[test]
    fn offer_to_a_live_listener_is_not_returned() {
        let (socket, _listener) = UnixDatagram::pair().expect("a socket pair");
        assert!(!offer_is_returned_by(&socket));
    }

    #[test]
    fn sockets_are_bounded_and_every_offer_to_a_dead_listener_is_returned() {
        let directory = tempfile::tempdir().expect("a folder");
        let database = directory.path().join("locks.db");
        std::fs::write(&database, "").expect("a file");
        let (folder, name) = (WakeFolder::new(&database), LockName::new("x").expect("a name"));
        let mut outbox = Outbox::default();
        for _ in 0..40 {
            let (file, socket) = SocketFile::take(&database).expect("a socket");
            for token in [rt::fresh_token(), rt::fresh_token()] {
                let offer = Some(PassOn::new(&name, token, Retain::default()));
                let notification =
                    Notification { listener: file.listener, wakeup: Wakeup::Turn(token), offer };
                assert_eq!(outbox.push(&folder, notification), Delivery::Perhaps);
            }
            // Closing is not enough while another test forks.
            let _ = socket.shutdown(std::net::Shutdown::Both);
        }
        assert_eq!(outbox.sockets.len(), MAX_SOCKETS);
        assert_eq!(outbox.send(&database, &Backlog::default()).len(), 80);
    }
}
