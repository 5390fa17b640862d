//! A memory store that a test can share between clients, and disturb.

use std::{
    fmt, ptr,
    sync::{Arc, Mutex, MutexGuard, Weak},
    task::{self, Poll, Waker},
};

use fencelock_core::{ForceReleaseRequest, Forced, LockName, LossReason, Moment};
use fencelock_store::{Fault, FaultyStore, MemoryStore, Store, StoreErrorKind, rt::IgnorePoison};

use crate::{
    client::{Client, parse_name},
    engine::Context,
};

/// An in-memory store for tests that need several clients, a lost lock or an outage.
///
/// Like `memory:`, it follows Tokio's clock when a test pauses it. Clones share the same locks and
/// clients.
///
/// # Examples
///
/// ```
/// use fencelock::testing::TestStore;
///
/// # #[tokio::main(flavor = "current_thread", start_paused = true)]
/// # async fn main() -> Result<(), fencelock::Error> {
/// let store = TestStore::new();
/// let (first, second) = (store.client(), store.client());
/// let guard = first.mutex("export").lock().await?;
/// assert!(second.mutex("export").try_lock().await.is_err_and(|error| error.is_busy()));
///
/// store.lose("export");
/// assert!(!guard.is_valid());
/// assert!(second.mutex("export").try_lock().await.is_ok());
///
/// store.disconnect(&first);
/// assert!(first.mutex("import").try_lock().await.is_err_and(|error| error.is_unavailable()));
/// store.reconnect(&first);
/// assert!(first.mutex("import").try_lock().await.is_ok());
/// # Ok(()) }
/// ```
#[derive(Clone, Debug, Default)]
pub struct TestStore {
    memory: MemoryStore,
    connections: Arc<Mutex<Vec<Connection>>>,
}

/// One client, and the wrapper through which it reaches the store.
#[derive(Debug)]
struct Connection {
    context: Weak<Context>,
    faults: FaultyStore<MemoryStore>,
}

impl TestStore {
    /// Creates an empty store.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Creates a client that competes with the store's other clients, as another process would.
    #[must_use]
    pub fn client(&self) -> Client {
        let faults = FaultyStore::new(self.memory.new_client());
        let client = Client::with_store(Arc::new(faults.clone()));

        let mut connections = self.connections();
        connections.retain(|connection| connection.context.strong_count() > 0);
        connections.push(Connection { context: Arc::downgrade(client.context()), faults });
        client
    }

    /// Makes every holder of `name` lose it now. Returns `false` if the name was not held.
    ///
    /// When this returns, the guards are invalid with the reason [`LossReason::ExpiredAtStore`], and
    /// the lock is free or granted to its first waiter. Scoped work is cancelled when its task next
    /// runs. This works for every primitive, and also while the holder is disconnected.
    ///
    /// # Panics
    ///
    /// Panics if `name` is not a valid lock name.
    #[track_caller]
    pub fn lose(&self, name: impl TryInto<LockName, Error: fmt::Display>) -> bool {
        let name = match parse_name(name) {
            Ok(name) => name,
            Err(error) => panic!("cannot lose this lock: {error}"),
        };
        let contexts: Vec<_> = self
            .connections()
            .iter()
            .filter_map(|connection| connection.context.upgrade())
            .collect();

        // List the leases first, because the release may grant the lock to a waiter.
        let mut leases = Vec::new();
        for context in &contexts {
            for cell in context.keeper.leases() {
                if cell.info.names.as_slice().contains(&name) {
                    leases.push((context, cell));
                }
            }
        }

        let was_held = self.force_release(name);
        for (context, cell) in leases {
            context.lose(&cell, LossReason::ExpiredAtStore);
        }
        was_held
    }

    /// Starts an outage for `client` and its clones: their requests fail with
    /// [`Unavailable`](crate::ErrorKind::Unavailable).
    ///
    /// Their leases stay valid until their deadlines, but are not renewed. Other clients are not
    /// affected.
    ///
    /// # Panics
    ///
    /// Panics if `client` was not created by this store.
    #[track_caller]
    pub fn disconnect(&self, client: &Client) {
        self.faults(client).inject_all(Some(Fault::Fail(StoreErrorKind::Unavailable)));
        // Otherwise a notification could still hand a lock to one of its waiters.
        client.context().subscriptions.close();
    }

    /// Ends the outage that [`TestStore::disconnect`] started.
    ///
    /// # Panics
    ///
    /// Panics if `client` was not created by this store.
    #[track_caller]
    pub fn reconnect(&self, client: &Client) {
        self.faults(client).inject_all(None);
    }

    fn connections(&self) -> MutexGuard<'_, Vec<Connection>> {
        self.connections.lock().ignore_poison()
    }

    #[track_caller]
    fn faults(&self, client: &Client) -> FaultyStore<MemoryStore> {
        let context = Arc::as_ptr(client.context());
        for connection in self.connections().iter() {
            if ptr::eq(connection.context.as_ptr(), context) {
                return connection.faults.clone();
            }
        }

        panic!("the client must come from `client` on this `TestStore`")
    }

    fn force_release(&self, name: LockName) -> bool {
        let request = ForceReleaseRequest::new(name);
        let mut forced = self.memory.force_release(&request, Moment::NEVER);

        // The memory store replies at the first poll.
        let reply = forced.as_mut().poll(&mut task::Context::from_waker(Waker::noop()));
        matches!(reply, Poll::Ready(Ok(reply)) if matches!(reply.answer, Forced::Removed(_)))
    }
}
