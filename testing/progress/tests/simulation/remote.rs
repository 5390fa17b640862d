//! A client's connection to one simulated server, as a `Store`.

use std::{
    fmt,
    sync::{
        Arc, LazyLock,
        atomic::{AtomicBool, Ordering},
    },
};

use fencelock::Client;
use fencelock_core::{ListenerId, Moment, StoreNow};
use fencelock_quorum::QuorumStore;
use fencelock_store::{
    BoxFuture, Capabilities, Clock, Hints, Modes, Outcome, Reply, Store, StoreError,
    StoreErrorKind, StoreResult, Subscription, WakeupSink, rt,
};
use rand::RngExt as _;
use tokio::sync::oneshot;

use crate::{
    network::{Connection, Direction, Network, State, store_now},
    scenario::StoreKind,
    server::Server,
};

static IS_TRACED: LazyLock<bool> = LazyLock::new(|| std::env::var("TEST_FENCELOCK_TRACE").is_ok());

pub(crate) struct Remote {
    network: Arc<Network>,
    connection: Connection,
    kind: StoreKind,
    is_closed: AtomicBool,
}

/// Returns the client with this number, which has yet to connect.
pub(crate) fn client(network: &Arc<Network>, client: usize, kind: StoreKind) -> Client {
    let remote = |server| {
        let remote = Remote::new(network, Connection { client, server }, kind);
        Arc::new(remote) as Arc<dyn Store>
    };
    let store = match kind {
        StoreKind::Quorum => {
            Arc::new(QuorumStore::builder((0..3).map(remote)).build().expect("a quorum"))
        }
        _ => remote(0),
    };
    Client::with_store(store)
}

impl Remote {
    pub(crate) fn new(network: &Arc<Network>, connection: Connection, kind: StoreKind) -> Self {
        Self { network: Arc::clone(network), connection, kind, is_closed: AtomicBool::new(false) }
    }

    /// Sends a request, which the server executes even if the caller stops waiting.
    fn call<A: fmt::Debug + Send + 'static>(
        &self,
        by: Moment,
        execute: impl FnOnce(&mut Server, StoreNow) -> A + Send + 'static,
    ) -> BoxFuture<'_, StoreResult<A>> {
        let (connection, (sender, reply)) = (self.connection, oneshot::channel());
        let (start, sent) = (self.network.start, self.network.clock.now());
        let arrive = move |state: &mut State, now| {
            let due = state.servers[connection.server].accept(state.link.service, now);
            state.schedule(due, move |state, now| {
                let server = &mut state.servers[connection.server];
                let answer = Reply::new(execute(server, store_now(now))).at(store_now(now).lease);
                if *IS_TRACED {
                    let [sent, now] = [sent, now].map(|at| at.saturating_since(start).as_millis());
                    println!("{now} ms, sent at {sent}: {connection:?} {:?}", answer.answer);
                }
                notify(state, connection.server, now);
                let is_lost = state.loses_replies && state.random.random_bool(0.5);
                let deliver = move || _ = sender.send((!is_lost).then(|| answer.once(true)));
                state.reply(connection, now, Box::new(deliver));
                None
            });
            None
        };
        Box::pin(async move {
            self.network.change(|state, now| {
                if state.is_over || self.is_closed.load(Ordering::Relaxed) {
                    return Err(StoreError::new(
                        StoreErrorKind::Closed,
                        Outcome::NotDone,
                        "closed",
                    ));
                }
                if state.is_refusing || now >= by {
                    return Err(StoreError::unavailable("the request was not sent"));
                }
                state.requests += u64::from(connection.server == 0);
                state.last_sent = now;
                state.transmit((connection, Direction::ToServer), now, arrive);
                Ok(())
            })?;
            match self.network.clock.timeout_at(by, reply).await {
                Some(Ok(Some(reply))) => Ok(reply),
                _ => {
                    self.network.clock.sleep_until(by).await;
                    Err(StoreError::unknown("the request timed out"))
                }
            }
        })
    }
}

/// Sends the wakeups of the last request.
fn notify(state: &mut State, server: usize, now: Moment) {
    for ((client, sink), wakeup) in state.servers[server].take_wakeups() {
        let route = (Connection { client, server }, Direction::ToClient);
        state.transmit(route, now, move |_, _| Some(Box::new(move || sink.wake(wakeup))));
    }
}

/// Sends a request to the server, or straight to its table.
macro_rules! forward {
    // A simulated server never restarts.
    ($this:ident.restart_state($by:ident)) => {{
        let _ = $by;
        Box::pin(async { Ok(Reply::new(None)) })
    }};
    ($this:ident.$method:ident($by:ident)) => { $this.call($by, |_, _| ()) };
    ($this:ident.$method:ident($request:ident, $by:ident)) => {{
        let request = $request.to_owned();
        $this.call($by, move |server, now| forward!(server.$method(request) at now))
    }};
    ($server:ident.acquire($it:ident) at $now:ident) => { $server.acquire($it, $now) };
    ($server:ident.release($it:ident) at $now:ident) => { $server.release(&$it, $now) };
    ($server:ident.if_held($it:ident) at $now:ident) => { $it.apply_to(&mut $server.table, $now) };
    ($server:ident.if_shared($it:ident) at $now:ident) => { $it.apply_to(&mut $server.table, $now) };
    ($server:ident.$method:ident($it:ident) at $now:ident) => { $server.table.$method(&$it, $now) };
}

impl Store for Remote {
    fn capabilities(&self) -> Capabilities {
        let mut can = Capabilities::full("native");
        can.modes = Modes::ALL;
        can.queue = !matches!(self.kind, StoreKind::Hints | StoreKind::Polled);
        can.wakeups = self.kind != StoreKind::Polled;
        if self.kind == StoreKind::Hints {
            can.hints = Hints::All;
        }
        can
    }

    fn clock(&self) -> Clock {
        self.network.clock.clone()
    }

    fencelock_store::forward_requests!(forward);

    fn listen(
        &self,
        sink: Arc<dyn WakeupSink>,
        by: Moment,
    ) -> BoxFuture<'_, Result<Subscription, StoreError>> {
        Box::pin(async move {
            if self.kind == StoreKind::PolledQueue {
                return Err(StoreError::unsupported("notifications do not arrive"));
            }
            let _ = self.connect(by).await?;
            let (listener, Connection { client, server }) = (rt::fresh_listener(), self.connection);
            self.network.state().servers[server].subscribers.insert(listener, (client, sink));
            let network = Arc::clone(&self.network);
            Ok(Subscription::new(listener, Unsubscribe { network, server, listener }))
        })
    }

    fn close(&self) -> BoxFuture<'_, ()> {
        self.is_closed.store(true, Ordering::Relaxed);
        Box::pin(async {})
    }
}

struct Unsubscribe {
    network: Arc<Network>,
    server: usize,
    listener: ListenerId,
}

impl Drop for Unsubscribe {
    fn drop(&mut self) {
        let mut state = self.network.state();
        let server = &mut state.servers[self.server];
        server.table.set_gone(self.listener);
        let subscriber = server.subscribers.remove(&self.listener);
        // Dropping a receiver may end other subscriptions.
        drop(state);
        drop(subscriber);
    }
}

impl fmt::Display for Remote {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "server{}:", self.connection.server)
    }
}

impl fmt::Debug for Remote {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.connection.fmt(f)
    }
}
