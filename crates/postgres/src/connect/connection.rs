//! An open connection and the task that drives its socket.

use std::{
    collections::HashMap,
    future::poll_fn,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use fencelock_store::rt::{
    self, IgnorePoison,
    net::{AsyncRead, AsyncWrite},
    sync::{mpsc, oneshot},
};
use tokio_postgres::{AsyncMessage, Client};

use super::backend_key;

/// How long [`Connection::close`] waits for unfinished requests and the last write.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(250);

/// How a connection is protected.
#[derive(Debug)]
pub(crate) enum Transport {
    Plain,
    /// Plain text after a TLS handshake that failed for this reason.
    FailedTls(String),
    Tls,
    Unix,
}

/// The receiver of the payloads on each channel. Removing one breaks its subscription.
type Channels = HashMap<String, mpsc::UnboundedSender<String>>;

/// A session on the primary. Dropping it closes the socket without waiting for replies.
#[derive(Debug)]
pub(crate) struct Connection {
    pub(crate) client: Client,
    /// Notices, and notifications without a receiver. This closes when the connection ends.
    pub(crate) messages: mpsc::UnboundedReceiver<AsyncMessage>,
    /// The process ID that the server, or a pooler, announced at login.
    pub(crate) announced_pid: Option<i32>,
    /// Whether a pooler announced that it keeps track of prepared statements, as PgBouncer 1.26 does.
    pub(crate) pooler_keeps_statements: bool,
    /// The process that ran the first statement.
    pub(crate) first_pid: Option<i32>,
    /// The [statements](super::overrides) to append to each `BEGIN`.
    pub(crate) overrides: String,
    pub(crate) transport: Transport,
    channels: Arc<Mutex<Channels>>,
    /// Ends the task when dropped.
    _task: oneshot::Sender<()>,
}

impl Connection {
    /// Spawns the task on the current runtime.
    pub(super) async fn spawn<S, T>(
        client: Client,
        mut driver: tokio_postgres::Connection<S, T>,
    ) -> Self
    where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
        T: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let announced_pid = backend_key::announced_pid(&client).await;
        let pooler_keeps_statements =
            driver.parameter("pgbouncer.max_prepared_statements").is_some_and(|most| most != "0");

        let (sender, messages) = mpsc::unbounded_channel();
        let (task, dropped) = oneshot::channel();
        let channels = Arc::<Mutex<Channels>>::default();

        let routes = Arc::clone(&channels);
        let drive = async move {
            while let Some(message) = poll_fn(|cx| driver.poll_message(cx)).await {
                match message {
                    Ok(message) => deliver(message, &routes, &sender),
                    Err(error) => {
                        let sqlstate = error.code().map(|code| code.code());
                        tracing::debug!(%error, sqlstate, "a PostgreSQL connection ended");
                        break;
                    }
                }
            }
            lock(&routes).clear();
        };
        rt::try_spawn(async move {
            // The drop is checked first, so that no queued request is sent after it.
            rt::first(dropped, drive).await;
        });

        Self {
            client,
            messages,
            announced_pid,
            pooler_keeps_statements,
            first_pid: None,
            overrides: String::new(),
            transport: Transport::Plain,
            channels,
            _task: task,
        }
    }

    pub(super) fn over(self, transport: Transport) -> Self {
        Self { transport, ..self }
    }

    /// Returns whether the first statement ran in the announced process. A pooler usually announces
    /// an ID of its own.
    pub(crate) fn seems_direct(&self) -> bool {
        self.first_pid.is_some() && self.first_pid == self.announced_pid
    }

    pub(crate) fn channels(&self) -> MutexGuard<'_, Channels> {
        lock(&self.channels)
    }

    /// Ends the session in a way that adds nothing to the server's log.
    pub(crate) async fn close(mut self) {
        drop(self.client);
        let ended = async { while self.messages.recv().await.is_some() {} };
        rt::timeout(CLOSE_TIMEOUT, ended).await;
    }
}

/// Sends a notification to the receiver of its channel, and any other message to `others`.
fn deliver(
    message: AsyncMessage,
    channels: &Mutex<Channels>,
    others: &mpsc::UnboundedSender<AsyncMessage>,
) {
    if let AsyncMessage::Notification(notification) = &message
        && let Some(receiver) = lock(channels).get(notification.channel())
    {
        let _ = receiver.send(notification.payload().to_owned());
    } else {
        let _ = others.send(message);
    }
}

fn lock(channels: &Mutex<Channels>) -> MutexGuard<'_, Channels> {
    channels.lock().ignore_poison()
}
