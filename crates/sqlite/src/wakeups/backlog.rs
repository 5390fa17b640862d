//! Delivers notifications to listeners whose socket is full.
//!
//! A socket may queue as few as ten messages, so a burst has to wait for its reader. Each such
//! listener gets one task and one descriptor. Messages beyond the limits are dropped, and their
//! waiters retry on a timer.

use std::{collections::HashMap, io, os::unix::net::UnixDatagram, sync::Mutex, time::Duration};

use fencelock_core::{ListenerId, SharedHolders};
use fencelock_store::rt::{self, IgnorePoison, sync::mpsc};

const MAX_SOCKETS: usize = 32;
/// Enough for a release that admits the maximum number of readers, all in one process.
const MAX_MESSAGES: usize = 2 * SharedHolders::MAX_SHARES;
/// A listener that reads nothing for this long loses its backlog.
const SEND_TIMEOUT: Duration = Duration::from_secs(1);

const RETRY_INTERVAL: Duration = Duration::from_millis(1);

/// Includes the runtime, so that an idle one cannot delay the messages of another.
type Key = (Option<rt::RuntimeId>, ListenerId);

/// The undelivered messages of one store.
#[derive(Debug, Default)]
pub(crate) struct Backlog {
    queues: Mutex<HashMap<Key, mpsc::Sender<Vec<u8>>>>,
}

impl Backlog {
    /// Sends `message` in the background. `socket` must be connected to `listener`.
    pub(crate) fn push(&self, listener: ListenerId, socket: &UnixDatagram, mut message: Vec<u8>) {
        let key = (rt::runtime_id(), listener);
        let mut queues = self.queues.lock().ignore_poison();
        if let Some(queue) = queues.get(&key) {
            match queue.try_send(message) {
                Err(mpsc::error::TrySendError::Closed(returned)) => message = returned,
                Ok(()) | Err(mpsc::error::TrySendError::Full(_)) => return,
            }
        }

        queues.retain(|_, queue| !queue.is_closed());
        if queues.len() < MAX_SOCKETS
            && let Ok(socket) = socket.try_clone()
        {
            let (queue, messages) = mpsc::channel(MAX_MESSAGES);
            let _ = queue.try_send(message);
            queues.insert(key, queue);
            rt::try_spawn(drain(socket, messages));
        }
    }
}

async fn drain(socket: UnixDatagram, mut messages: mpsc::Receiver<Vec<u8>>) {
    let Ok(socket) = rt::datagram(socket) else { return };
    while let Some(message) = messages.recv().await {
        let sent = rt::timeout(SEND_TIMEOUT, retry_while_full(|| socket.send(&message))).await;
        let Some(Ok(_)) = sent else { return };

        if messages.is_empty() {
            // A message that was pushed in the meantime is still received.
            messages.close();
        }
    }
}

/// Returns whether the listener's socket has no room. macOS reports that as `ENOBUFS`.
pub(crate) fn is_socket_full(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::WouldBlock || error.raw_os_error() == Some(libc::ENOBUFS)
}

/// Retries on a timer, because no readiness event follows `ENOBUFS`.
async fn retry_while_full<F: Future<Output = io::Result<usize>>>(
    mut send: impl FnMut() -> F,
) -> io::Result<usize> {
    loop {
        match send().await {
            Err(error) if is_socket_full(&error) => rt::sleep(RETRY_INTERVAL).await,
            other => return other,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pair() -> (UnixDatagram, UnixDatagram) {
        let (sender, receiver) = UnixDatagram::pair().expect("a socket pair");
        sender.set_nonblocking(true).expect("a socket");
        (sender, receiver)
    }

    /// Counts the tasks, each of which owns one socket.
    fn sockets() -> usize {
        tokio::runtime::Handle::current().metrics().num_alive_tasks()
    }

    #[tokio::test]
    async fn stalled_listeners_hold_a_bounded_number_of_sockets() {
        let (backlog, (socket, _stalled)) = (Backlog::default(), pair());
        while socket.send(&[0]).is_ok() {}
        for _ in 0..1_000 {
            backlog.push(ListenerId::from_u64(1), &socket, vec![0]);
        }
        assert_eq!(sockets(), 1);
        for listener in 2..1_000 {
            backlog.push(ListenerId::from_u64(listener), &socket, vec![0]);
        }
        assert_eq!(sockets(), MAX_SOCKETS);
        while sockets() > 0 {
            rt::sleep(SEND_TIMEOUT / 10).await;
        }
        backlog.push(ListenerId::from_u64(1), &socket, vec![0]);
        assert_eq!(sockets(), 1);
    }

    /// Scripted errors stand in for a macOS socket.
    #[tokio::test]
    async fn enobufs_is_retried_and_a_closed_socket_is_not() {
        let mut errors = [libc::ENOBUFS, libc::ENOBUFS, libc::ECONNREFUSED].into_iter();
        let send = || {
            std::future::ready(errors.next().map(io::Error::from_raw_os_error).map_or(Ok(1), Err))
        };
        let error = retry_while_full(send).await.expect_err("the socket is closed");
        assert_eq!(error.kind(), io::ErrorKind::ConnectionRefused);
    }

    #[tokio::test]
    async fn messages_arrive_in_order_and_the_socket_is_closed() {
        let (backlog, (socket, receiver)) = (Backlog::default(), pair());
        for number in 0..5 {
            backlog.push(ListenerId::from_u64(1), &socket, vec![number]);
        }
        while sockets() > 0 {
            rt::yield_now().await;
        }
        receiver.set_nonblocking(true).expect("a socket");
        for number in 0..5 {
            let mut message = [0];
            receiver.recv(&mut message).expect("a message");
            assert_eq!(message, [number]);
        }
    }
}
