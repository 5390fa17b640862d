//! Receives wakeups on a connection of their own, which all subscriptions of a store share.
//!
//! For each subscription, the connection listens on a channel and holds an advisory lock. The lock
//! ends with the connection, which tells other clients to skip the waiters of a dead process.
//!
//! Both are session state, which a pooler in transaction mode would leave on a connection that other
//! applications use. The connection is therefore tested first, and waiters poll if it fails.

use std::{collections::HashMap, sync::Arc, time::Duration};

use fencelock_core::{Incarnation, ListenerId, Moment, Wakeup};
use fencelock_store::{
    Reply, StoreError,
    rt::{
        self,
        sync::{mpsc, oneshot},
    },
    transactional::Call,
};
use tokio_postgres::{AsyncMessage, Client};

use crate::{
    connect::Connection,
    executor::{
        inbox::Inbox,
        job::{self, Work},
    },
    sql::{
        notify,
        session::{self, Failure},
    },
    table::rows::advisory_key,
};

/// The time limit for a statement on the listening connection.
const STATEMENT_TIMEOUT: Duration = Duration::from_secs(5);
/// The time limit for a statement of the test on the request connection, which renewals also need.
const WORKER_TIMEOUT: Duration = Duration::from_secs(2);
/// How long the test waits for its notification.
const TEST_TIMEOUT: Duration = Duration::from_millis(200);
/// How long a failed test is trusted.
const RETEST_AFTER: Duration = Duration::from_secs(60);
const BOOT: &str = "SELECT pg_postmaster_start_time() AS boot";

pub(crate) enum Command {
    Subscribe {
        listener: ListenerId,
        /// Dropped if the subscription breaks.
        wakeups: mpsc::UnboundedSender<Wakeup>,
        done: oneshot::Sender<Result<(), StoreError>>,
    },
    Unsubscribe(ListenerId),
    Close,
}

pub(crate) struct Listener {
    inbox: Arc<Inbox>,
    connection: Option<Connection>,
    /// The run of the server that the connection leads to.
    server: Option<Incarnation>,
    subscriptions: HashMap<ListenerId, mpsc::UnboundedSender<Wakeup>>,
    /// Until when notifications are assumed not to arrive.
    pooled_until: Moment,
}

impl Listener {
    pub(crate) fn new(inbox: Arc<Inbox>) -> Self {
        Self {
            inbox,
            connection: None,
            server: None,
            subscriptions: HashMap::new(),
            pooled_until: Moment::START,
        }
    }

    pub(crate) async fn run(mut self, mut commands: mpsc::UnboundedReceiver<Command>) {
        let mut workers_server = self.inbox.server.subscribe();
        loop {
            let message = async {
                match &mut self.connection {
                    Some(connection) => connection.messages.recv().await,
                    None => std::future::pending().await,
                }
            };
            rt::select! {
                message = message => self.deliver(message),
                // After a failover, a former primary that hangs can keep the connection open. Its
                // subscribers would receive nothing, and the new primary would skip their waiters.
                Ok(()) = workers_server.changed() => {
                    if *workers_server.borrow() != self.server {
                        self.disconnect();
                    }
                }
                command = commands.recv() => match command {
                    Some(Command::Subscribe { done, .. }) if done.is_closed() => {}
                    Some(Command::Subscribe { listener, wakeups, done }) => {
                        let result = self.subscribe(listener, wakeups).await;
                        let _ = done.send(result.map_err(|it| self.inbox.settings.error(it)));
                    }
                    Some(Command::Unsubscribe(listener)) => self.unsubscribe(listener).await,
                    Some(Command::Close) | None => break,
                },
            }
        }
        if let Some(connection) = self.connection {
            connection.close().await;
        }
    }

    fn deliver(&mut self, message: Option<AsyncMessage>) {
        match message {
            Some(AsyncMessage::Notification(notification)) => {
                let listener = notify::listener(notification.channel());
                if let Some(wakeups) = listener.and_then(|it| self.subscriptions.get(&it)) {
                    notify::decode(notification.payload()).for_each(|it| _ = wakeups.send(it));
                }
            }
            Some(_) => {}
            None => self.disconnect(),
        }
    }

    async fn subscribe(
        &mut self,
        listener: ListenerId,
        wakeups: mpsc::UnboundedSender<Wakeup>,
    ) -> Result<(), Failure> {
        if self.connection.is_none() && rt::monotonic_now() >= self.pooled_until {
            (self.connection, self.server) = open(&self.inbox).await?.unzip();
            if self.connection.is_none() {
                self.pooled_until = rt::monotonic_now().saturating_add(RETEST_AFTER);
            }
        }
        let (channel, key) = (notify::channel(listener), advisory_key(listener));
        self.execute(&format!("SELECT pg_advisory_lock('{key}'::bigint); LISTEN {channel}"))
            .await?;
        self.subscriptions.insert(listener, wakeups);
        Ok(())
    }

    async fn unsubscribe(&mut self, listener: ListenerId) {
        if self.subscriptions.remove(&listener).is_some() {
            let (channel, key) = (notify::channel(listener), advisory_key(listener));
            let sql = format!("SELECT pg_advisory_unlock('{key}'::bigint); UNLISTEN {channel}");
            // A failure ends the connection, which has the same effect.
            let _ = self.execute(&sql).await;
        }
    }

    async fn execute(&mut self, sql: &str) -> Result<(), Failure> {
        let Some(connection) = &self.connection else {
            let message = "notifications do not arrive through this connection pooler";
            return Err(StoreError::unsupported(message).into());
        };
        let result = bounded(async { Ok(connection.client.batch_execute(sql).await?) }).await;
        result.inspect_err(|_| self.disconnect())
    }

    /// Drops the connection, which breaks every subscription.
    fn disconnect(&mut self) {
        self.connection = None;
        self.subscriptions.clear();
    }
}

/// Opens a connection and identifies its server, or returns `None` if notifications do not reach it.
async fn open(inbox: &Inbox) -> Result<Option<(Connection, Incarnation)>, Failure> {
    let mut connection = inbox.settings.connector.connect().await?;
    if bounded(receives_notifications(inbox, &mut connection)).await? {
        let boot = connection.client.query_typed_one(BOOT, &[]);
        let server = bounded(async { session::incarnation(&boot.await?) }).await?;
        return Ok(Some((connection, server)));
    }
    connection.close().await;
    Ok(None)
}

async fn receives_notifications(
    inbox: &Inbox,
    connection: &mut Connection,
) -> Result<bool, Failure> {
    // Two clients that share a backend, or one client with two, prove transaction pooling without
    // leaving any state behind.
    let own = backend_pid(&connection.client).await?;
    let other = job::query(|session| {
        Box::pin(async { Ok(Reply::new(backend_pid(session.client()).await?)) })
    });
    if own == on_worker::<i32>(inbox, other).await?
        || own != backend_pid(&connection.client).await?
    {
        return Ok(false);
    }
    // A pooler delivers a client's own notification, so it must come from the other connection.
    let channel = notify::channel(rt::fresh_listener());
    connection.client.batch_execute(&format!("LISTEN {channel}")).await?;
    let channels = [channel.clone()];
    let notify = job::query(move |session| {
        let (channels, payloads) = (channels.clone(), [String::new()]);
        Box::pin(async move { Ok(Reply::new(notify::send(session, &channels, &payloads).await?)) })
    });
    if !on_worker::<bool>(inbox, notify).await? {
        return Err(StoreError::unavailable("another transaction blocks notifications").into());
    }
    let first = rt::timeout(TEST_TIMEOUT, connection.messages.recv()).await.flatten();
    // A slow server sends the notification before it replies to the next statement.
    connection.client.batch_execute(&format!("UNLISTEN {channel}")).await?;
    let later = std::iter::from_fn(|| connection.messages.try_recv().ok());
    let mut messages = first.into_iter().chain(later);
    Ok(messages.any(|it| matches!(it, AsyncMessage::Notification(it) if it.channel() == channel)))
}

async fn backend_pid(client: &Client) -> Result<i32, Failure> {
    Ok(client.query_typed_one("SELECT pg_backend_pid()", &[]).await?.try_get(0)?)
}

async fn on_worker<A: 'static>(inbox: &Inbox, query: Work) -> Result<A, Failure> {
    let by = inbox.settings.clock.now().saturating_add(WORKER_TIMEOUT);
    Ok(inbox.submit(Call::Read, by, query).await?.answer)
}

async fn bounded<T>(work: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
    let timed_out = || StoreError::unavailable("subscribing to PostgreSQL notifications timed out");
    rt::timeout(STATEMENT_TIMEOUT, work).await.ok_or_else(timed_out)?
}
