//! Helpers for the SQLite integration tests.

use std::{path::Path, time::Duration};

use fencelock_core::{
    AcquireRequest, Acquired, Grant, ListenerId, LockName, Moment, PlaceRequest, ReleaseRequest,
    Released, Token, Ttl,
};
use fencelock_sqlite::SqliteStore;
pub(crate) use fencelock_store::conformance::Subscriber;
use fencelock_store::{Clock, ManualClock, Store, StoreError, rt};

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

/// Takes a lock that is free.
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
    request.place = Some(PlaceRequest::new(ttl(10_000), Duration::from_secs(60)));
    request.listener = listener;
    request
}

/// Joins the queue of a busy lock, and returns the position.
pub(crate) async fn queue(store: &SqliteStore, request: &AcquireRequest) -> u32 {
    match acquire(store, request).await.unwrap() {
        Acquired::Queued(queued) => queued.position,
        other => panic!("there was no place: {other:?}"),
    }
}

pub(crate) async fn release(store: &SqliteStore, lock: &str, token: Token) -> Released {
    let request = ReleaseRequest::new(name(lock), token);
    store.release(&request, Moment::NEVER).await.unwrap().answer
}
