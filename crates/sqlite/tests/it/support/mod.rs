//! Helpers for the SQLite integration tests.

pub(crate) mod child;

use std::{
    fs,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
    time::Duration,
};

use fencelock_core::{
    AcquireRequest, Acquired, EnqueueRequest, Grant, InspectRequest, Inspection, ListenerId,
    LockName, Moment, ReleaseRequest, Released, Token, Ttl,
};
use fencelock_sqlite::{SqliteStore, Surroundings};
pub(crate) use fencelock_store::conformance::Subscriber;
use fencelock_store::{
    Clock, ManualClock, Outcome, Store, StoreError, StoreErrorKind, Subscription, rt,
};

pub(crate) fn name(text: &str) -> LockName {
    LockName::new(text).unwrap()
}

pub(crate) fn ttl(millis: u64) -> Ttl {
    Ttl::from_millis(millis).unwrap()
}

/// Returns a generous deadline on the real clock.
pub(crate) fn soon() -> Moment {
    Clock::Monotonic.now().saturating_add(Duration::from_secs(20))
}

pub(crate) fn manual(path: &Path, clock: &ManualClock) -> SqliteStore {
    SqliteStore::builder(path).manual(clock.clone()).build().unwrap()
}

pub(crate) async fn acquire(
    store: &SqliteStore,
    request: &AcquireRequest,
) -> Result<Acquired, StoreError> {
    Ok(store.acquire(request, Moment::NEVER).await?.answer)
}

/// Acquires a lock that must be free.
pub(crate) async fn take(store: &SqliteStore, lock: &str, millis: u64) -> (Token, Grant) {
    let token = rt::fresh_token();
    match acquire(store, &AcquireRequest::new(name(lock), token, ttl(millis))).await.unwrap() {
        Acquired::Granted(grant) => (token, grant),
        other => panic!("{lock} was not free: {other:?}"),
    }
}

pub(crate) async fn is_free(store: &SqliteStore, lock: &str) -> bool {
    let token = rt::fresh_token();
    match acquire(store, &AcquireRequest::new(name(lock), token, ttl(1_000))).await.unwrap() {
        Acquired::Granted(_) => {
            let request = ReleaseRequest::new(name(lock), token);
            let reply = store.release(&request, Moment::NEVER).await.unwrap();
            assert_eq!(reply.answer, Released::Held);
            true
        }
        _ => false,
    }
}

pub(crate) fn open_raw(path: &Path) -> rusqlite::Connection {
    rusqlite::Connection::open(path).unwrap()
}

/// Returns a request that enqueues, with ten seconds to claim a hand-off.
pub(crate) fn queued_request(
    lock: &str,
    token: Token,
    listener: Option<ListenerId>,
) -> AcquireRequest {
    let mut request = AcquireRequest::new(name(lock), token, ttl(60_000));
    request.place = Some(EnqueueRequest::new(ttl(10_000), Duration::from_secs(60)));
    request.listener = listener;
    request
}

/// Joins the queue of a busy lock, and returns the position.
pub(crate) async fn queue(store: &SqliteStore, request: &AcquireRequest) -> u32 {
    match acquire(store, request).await.unwrap() {
        Acquired::Queued(queued) => queued.position,
        other => panic!("the request was not queued: {other:?}"),
    }
}

pub(crate) async fn release(store: &SqliteStore, lock: &str, token: Token) -> Released {
    let request = ReleaseRequest::new(name(lock), token);
    store.release(&request, Moment::NEVER).await.unwrap().answer
}

pub(crate) fn mode(path: &Path) -> u32 {
    fs::metadata(path).unwrap().permissions().mode() & 0o777
}

pub(crate) async fn open_error(path: &Path) -> (StoreErrorKind, String) {
    let error = SqliteStore::open(path).unwrap().connect(soon()).await.unwrap_err();
    assert_eq!(error.outcome(), Outcome::NotDone);
    (error.kind(), error.to_string())
}

pub(crate) fn here() -> Surroundings {
    Surroundings::simulated([1; 16])
}

pub(crate) fn store_in(
    path: &Path,
    clock: &ManualClock,
    surroundings: Surroundings,
) -> SqliteStore {
    SqliteStore::builder(path).manual(clock.clone()).surroundings(surroundings).build().unwrap()
}

pub(crate) struct Database {
    pub(crate) folder: tempfile::TempDir,
    pub(crate) clock: ManualClock,
}

impl Database {
    pub(crate) fn new() -> Self {
        // Tests open the sockets in this folder by their paths, for which `TMPDIR` may be too long.
        Self { folder: tempfile::tempdir_in("/tmp").unwrap(), clock: ManualClock::new() }
    }

    pub(crate) fn path(&self) -> PathBuf {
        self.folder.path().join("locks.db")
    }

    pub(crate) fn store(&self) -> SqliteStore {
        manual(&self.path(), &self.clock)
    }

    pub(crate) fn store_in(&self, surroundings: Surroundings) -> SqliteStore {
        let builder = SqliteStore::builder(self.path()).manual(self.clock.clone());
        builder.surroundings(surroundings).build().unwrap()
    }

    pub(crate) fn query_number(&self, sql: &str) -> i64 {
        open_raw(&self.path()).query_row(sql, [], |row| row.get(0)).unwrap()
    }
}

pub(crate) async fn is_held_by(store: &SqliteStore, lock: &str, token: Token) -> bool {
    let request = InspectRequest::new(name(lock));
    match store.inspect(&request, Moment::NEVER).await.unwrap().answer {
        Inspection::Held(holder) => holder.proof == Some(token.into()),
        _ => false,
    }
}

pub(crate) async fn queue_length(store: &SqliteStore, lock: &str) -> u32 {
    let request = InspectRequest::new(name(lock));
    match store.inspect(&request, Moment::NEVER).await.unwrap().answer {
        Inspection::Held(holder) => holder.waiting,
        other => panic!("{other:?}"),
    }
}

/// Returns a live listener whose wakeups the test ignores.
pub(crate) async fn idle_listener(store: &SqliteStore) -> (Subscription, ListenerId) {
    let (_, subscription) = Subscriber::listen(store).await;
    let listener = subscription.listener;
    (subscription, listener)
}
