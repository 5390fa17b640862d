//! Opens and ends subscriptions, on the request connection unless the URL names another address.
//!
//! For each subscription, the connection listens on a channel and holds an advisory lock. The lock
//! ends with the connection, which tells other clients to skip the waiters of a dead process.
//!
//! Both are session state, which a pooler in transaction mode would leave on a connection that other
//! applications use. A second connection therefore tests a pooler first, and waiters poll if that
//! fails.

use std::{collections::HashMap, sync::Arc, time::Duration};

use fencelock_core::{Incarnation, ListenerId, Moment};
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
    connect::{Connection, Connector},
    executor::{
        inbox::Inbox,
        job::{self, Work},
    },
    sql::{
        notify,
        session::{self, Failure},
    },
};

/// The time limit for a statement on the second connection.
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
        payloads: mpsc::UnboundedSender<String>,
        done: oneshot::Sender<Result<(), StoreError>>,
    },
    Unsubscribe(ListenerId),
    Close,
}

pub(crate) struct Listener {
    inbox: Arc<Inbox>,
    /// Leads to the address for notifications, if there is one.
    own_address: Option<Connector>,
    /// The connection to that address, and the run of its server.
    connection: Option<(Connection, Incarnation)>,
    /// The subscriptions on the request connection. A broken one has no sender left.
    shared: HashMap<ListenerId, mpsc::WeakUnboundedSender<String>>,
    /// Whether the pooler has passed the test.
    keeps_sessions: bool,
    /// Until when notifications are assumed not to arrive.
    failed_until: Moment,
}

impl Listener {
    pub(crate) fn new(inbox: Arc<Inbox>) -> Self {
        Self {
            own_address: inbox.settings.connector.config().for_notifications().map(Connector::new),
            inbox,
            connection: None,
            shared: HashMap::new(),
            keeps_sessions: false,
            failed_until: Moment::START,
        }
    }

    pub(crate) async fn run(mut self, mut commands: mpsc::UnboundedReceiver<Command>) {
        let mut workers_server = self.inbox.server.subscribe();
        loop {
            let disconnected = async {
                match &mut self.connection {
                    Some((connection, _)) => while connection.messages.recv().await.is_some() {},
                    None => std::future::pending().await,
                }
            };

            rt::select! {
                () = disconnected => self.connection = None,
                // After a failover, a former primary that hangs can keep the connection open. Its
                // subscribers would receive nothing, and the new primary would skip their waiters.
                Ok(()) = workers_server.changed() => {
                    if let Some((_, server)) = &self.connection
                        && workers_server.borrow().as_ref() != Some(server)
                    {
                        self.connection = None;
                    }
                }
                command = commands.recv() => match command {
                    Some(Command::Subscribe { done, .. }) if done.is_closed() => {}
                    Some(Command::Subscribe { listener, payloads, done }) => {
                        let result = self.subscribe(listener, payloads).await;
                        let _ = done.send(result.map_err(|why| self.inbox.settings.error(why)));
                    }
                    Some(Command::Unsubscribe(listener)) => self.unsubscribe(listener).await,
                    Some(Command::Close) | None => break,
                },
            }
        }

        if let Some((connection, _)) = self.connection {
            connection.close().await;
        }
    }

    async fn subscribe(
        &mut self,
        listener: ListenerId,
        payloads: mpsc::UnboundedSender<String>,
    ) -> Result<(), Failure> {
        if self.own_address.is_none() {
            return self.subscribe_shared(listener, payloads).await;
        }

        let (connection, server) = match self.connection.take() {
            Some(open) => open,
            None => {
                let tested = self.open_tested().await?;
                unless_crowded(tested).await?
            }
        };

        bounded(notify::subscribe(&connection, listener, payloads)).await?;
        self.connection = Some((connection, server));
        Ok(())
    }

    async fn subscribe_shared(
        &mut self,
        listener: ListenerId,
        payloads: mpsc::UnboundedSender<String>,
    ) -> Result<(), Failure> {
        self.shared.insert(listener, payloads.downgrade());

        loop {
            let payloads = payloads.clone();
            let keeps_sessions = self.keeps_sessions;
            let subscribe = job::query(move |session| {
                let payloads = payloads.clone();
                Box::pin(async move {
                    let is_own = keeps_sessions || !session.settings.is_pooled();
                    if is_own {
                        notify::subscribe(&session.connection, listener, payloads).await?;
                    }
                    Ok(Reply::new(is_own))
                })
            });
            let is_subscribed = on_worker(&self.inbox, WORKER_TIMEOUT, subscribe).await?;
            if is_subscribed {
                return Ok(());
            }

            let (tested, _) = self.open_tested().await?;
            tested.close().await;
            self.keeps_sessions = true;
        }
    }

    async fn unsubscribe(&mut self, listener: ListenerId) {
        // A failure ends the connection, which has the same effect.
        if let Some((connection, _)) = &self.connection {
            let ended = bounded(notify::unsubscribe(connection, listener)).await;
            if ended.is_err() {
                self.connection = None;
            }
            return;
        }

        let is_active =
            self.shared.remove(&listener).is_some_and(|payloads| payloads.strong_count() > 0);
        if !is_active {
            return;
        }

        let unsubscribe = job::query(move |session| {
            Box::pin(async move {
                notify::unsubscribe(&session.connection, listener).await?;
                Ok(Reply::new(()))
            })
        });
        let _ = on_worker::<()>(&self.inbox, RETEST_AFTER, unsubscribe).await;
    }

    /// Opens a connection that receives notifications from the request connection.
    async fn open_tested(&mut self) -> Result<(Connection, Incarnation), Failure> {
        if rt::monotonic_now() >= self.failed_until {
            let connector = self.own_address.as_ref().unwrap_or(&self.inbox.settings.connector);
            let mut connection = connector.connect().await?;
            if bounded(receives_notifications(&self.inbox, &mut connection)).await? {
                let boot = bounded(connection.client.query_typed_one(BOOT, &[])).await?;
                let server = session::incarnation(&boot)?;
                return Ok((connection, server));
            }

            connection.close().await;
            self.failed_until = rt::monotonic_now().saturating_add(RETEST_AFTER);
        }

        let message = match self.own_address {
            Some(_) => "notify_host and notify_port do not lead directly to the same server",
            None => "notifications do not arrive through this connection pooler",
        };
        Err(StoreError::unsupported(message).into())
    }
}

/// Closes a connection for notifications that a holder may need. Waiters then poll.
async fn unless_crowded(
    (connection, server): (Connection, Incarnation),
) -> Result<(Connection, Incarnation), Failure> {
    let row = bounded(connection.client.query_typed_one(session::IS_AMONG_LAST, &[])).await?;
    let is_among_last: Option<bool> = row.try_get(0)?;
    if is_among_last != Some(true) {
        return Ok((connection, server));
    }

    connection.close().await;
    Err(StoreError::unsupported("the server has no connection to spare for notifications").into())
}

async fn receives_notifications(
    inbox: &Inbox,
    connection: &mut Connection,
) -> Result<bool, Failure> {
    // Two clients that share a backend, or one client with two, prove transaction pooling without
    // leaving any state behind.
    let own = backend_pid(&connection.client).await?;
    let read_pid = job::query(|session| {
        Box::pin(async { backend_pid(session.client()).await.map(Reply::new) })
    });
    let other: i32 = on_worker(inbox, WORKER_TIMEOUT, read_pid).await?;
    if own == other {
        return Ok(false);
    }
    let own_again = backend_pid(&connection.client).await?;
    if own_again != own {
        return Ok(false);
    }

    // A pooler delivers a client's own notification, so it must come from the other connection.
    let channel = notify::channel(rt::fresh_listener());
    connection.client.batch_execute(&format!("LISTEN {channel}")).await?;
    let channels = [channel.clone()];
    let notify = job::query(move |session| {
        let channels = channels.clone();
        Box::pin(async move {
            let is_sent = notify::send(session, &channels, &[String::new()]).await?;
            Ok(Reply::new(is_sent))
        })
    });
    let is_sent: bool = on_worker(inbox, WORKER_TIMEOUT, notify).await?;
    if !is_sent {
        return Err(StoreError::unavailable("another transaction blocks notifications").into());
    }

    let first = rt::timeout(TEST_TIMEOUT, connection.messages.recv()).await.flatten();
    // A slow server sends the notification before it replies to the next statement.
    connection.client.batch_execute(&format!("UNLISTEN {channel}")).await?;

    let later = std::iter::from_fn(|| connection.messages.try_recv().ok());
    for message in first.into_iter().chain(later) {
        if let AsyncMessage::Notification(notification) = message
            && notification.channel() == channel
        {
            return Ok(true);
        }
    }
    Ok(false)
}

async fn backend_pid(client: &Client) -> Result<i32, Failure> {
    let row = client.query_typed_one("SELECT pg_backend_pid()", &[]).await?;
    Ok(row.try_get(0)?)
}

async fn on_worker<A: 'static>(inbox: &Inbox, limit: Duration, query: Work) -> Result<A, Failure> {
    let by = inbox.settings.clock.now().saturating_add(limit);
    let reply = inbox.submit(Call::Read, by, query).await?;
    Ok(reply.answer)
}

async fn bounded<T, E: Into<Failure>>(
    work: impl Future<Output = Result<T, E>>,
) -> Result<T, Failure> {
    let Some(result) = rt::timeout(STATEMENT_TIMEOUT, work).await else {
        let message = "subscribing to PostgreSQL notifications timed out";
        return Err(StoreError::unavailable(message).into());
    };
    result.map_err(Into::into)
}
