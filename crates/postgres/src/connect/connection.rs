//! An open connection and the task that drives its socket.

use std::{future::poll_fn, time::Duration};

use fencelock_store::rt::{
    self,
    net::{AsyncRead, AsyncWrite},
    sync::{mpsc, oneshot},
};
use tokio_postgres::{AsyncMessage, Client};

use super::backend_key;

/// How long [`Connection::close`] waits for unfinished requests and the last write.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(250);

/// A session on the primary. Dropping it closes the socket without waiting for replies.
#[derive(Debug)]
pub(crate) struct Connection {
    pub(crate) client: Client,
    /// Notices and notifications, in order. The channel closes when the connection ends.
    pub(crate) messages: mpsc::UnboundedReceiver<AsyncMessage>,
    /// The process ID that the server, or a pooler, announced at login.
    pub(crate) announced_pid: Option<i32>,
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
        let ((sender, messages), (task, dropped)) = (mpsc::unbounded_channel(), oneshot::channel());
        let drive = async move {
            while let Some(message) = poll_fn(|cx| driver.poll_message(cx)).await {
                match message {
                    Ok(message) => drop(sender.send(message)),
                    Err(error) => {
                        let sqlstate = error.code().map(|code| code.code());
                        return tracing::debug!(%error, sqlstate, "a PostgreSQL connection ended");
                    }
                }
            }
        };
        rt::try_spawn(async move {
            // The drop is checked first, so that no queued request is sent after it.
            rt::first(dropped, drive).await;
        });
        Self { client, messages, announced_pid, _task: task }
    }

    /// Ends the session in a way that adds nothing to the server's log.
    pub(crate) async fn close(mut self) {
        drop(self.client);
        rt::timeout(CLOSE_TIMEOUT, async { while self.messages.recv().await.is_some() {} }).await;
    }
}
