//! Tests the order and progress of requests that have to wait for the file.

use std::{path::Path, task::Poll, time::Duration};

use fencelock_core::{
    AcquireRequest, Acquired, InspectRequest, Inspection, Moment, ReleaseRequest, Released,
    RenewRequest, Renewed,
};
use fencelock_sqlite::SqliteStore;
use fencelock_store::{BoxFuture, Clock, ManualClock, Outcome, Store, StoreErrorKind, rt};

use crate::support::{is_free, name, open_raw, soon, take, ttl};

fn request(lock: &str) -> AcquireRequest {
    AcquireRequest::new(name(lock), rt::fresh_token(), ttl(600_000))
}

/// Polls a request once, which queues it.
async fn start<T>(mut call: BoxFuture<'_, T>) -> BoxFuture<'_, T> {
    let polled = std::future::poll_fn(|context| Poll::Ready(call.as_mut().poll(context))).await;
    assert!(polled.is_pending());
    call
}

/// Keeps the file busy until the result is dropped.
fn block(path: &Path) -> rusqlite::Connection {
    let blocker = open_raw(path);
    blocker.execute_batch("BEGIN IMMEDIATE").unwrap();
    blocker
}

#[tokio::test]
async fn renewal_and_release_overtake_waiting_acquires() {
    let folder = tempfile::tempdir().unwrap();
    let store = SqliteStore::open(folder.path().join("db")).unwrap();
    let (renewed, released) =
        (take(&store, "a", 60_000).await.0, take(&store, "b", 60_000).await.0);
    let blocker = block(store.path());
    let burst: Vec<_> = ["a", "b"].into_iter().cycle().take(2_000).map(request).collect();
    let mut acquires = Vec::new();
    for request in &burst {
        acquires.push(start(store.acquire(request, Moment::NEVER)).await);
    }
    let batch = [RenewRequest::new(name("a"), renewed, ttl(600_000))];
    let release = ReleaseRequest::new(name("b"), released);
    let renewal = start(store.renew(&batch, Moment::NEVER)).await;
    let release = start(store.release(&release, Moment::NEVER)).await;
    drop(blocker);

    let Acquired::Busy(busy) = acquires.remove(0).await.unwrap().answer else { panic!("granted") };
    assert!(busy.holder.remaining > Some(Duration::from_secs(60)), "{busy:?}");
    assert!(matches!(acquires.remove(0).await.unwrap().answer, Acquired::Granted(_)));
    assert!(matches!(renewal.await.unwrap().answer[..], [Renewed::Extended { .. }]));
    assert_eq!(release.await.unwrap().answer, Released::Held);
}

#[tokio::test]
async fn unpolled_requests_do_not_delay_later_ones() {
    let folder = tempfile::tempdir().unwrap();
    let store = SqliteStore::open(folder.path().join("db")).unwrap();
    let (first, second) = (request("a"), request("b"));
    let _creating_the_file = start(store.acquire(&first, Moment::NEVER)).await;
    let _ = store.connect(soon()).await.unwrap();

    let blocker = block(store.path());
    let _waiting_for_the_file = start(store.acquire(&second, Moment::NEVER)).await;
    drop(blocker);
    assert!(matches!(
        store.acquire(&request("c"), soon()).await.unwrap().answer,
        Acquired::Granted(_)
    ));
}

#[tokio::test]
async fn dropped_acquire_is_withdrawn_and_dropped_release_is_executed() {
    let folder = tempfile::tempdir().unwrap();
    let store = SqliteStore::open(folder.path().join("db")).unwrap();
    let release = ReleaseRequest::new(name("held"), take(&store, "held", 600_000).await.0);
    let blocker = block(store.path());
    drop(start(store.acquire(&request("cancelled"), Moment::NEVER)).await);
    drop(start(store.release(&release, Moment::NEVER)).await);
    drop(blocker);
    assert!(is_free(&store, "cancelled").await && is_free(&store, "held").await);
}

#[tokio::test]
async fn request_that_timed_out_in_the_queue_is_never_executed() {
    let folder = tempfile::tempdir().unwrap();
    let store = SqliteStore::open(folder.path().join("db")).unwrap();
    let _ = store.connect(soon()).await.unwrap();
    let blocker = block(store.path());
    let (first, late) = (request("first"), request("late"));
    let first = start(store.acquire(&first, Moment::NEVER)).await;
    let by = Clock::Monotonic.now().saturating_add(Duration::from_millis(20));
    store.acquire(&late, by).await.unwrap_err();
    drop(blocker);
    assert!(matches!(first.await.unwrap().answer, Acquired::Granted(_)));
    assert!(is_free(&store, "late").await);
}

#[tokio::test]
async fn close_fails_waiting_requests() {
    let folder = tempfile::tempdir().unwrap();
    let store = SqliteStore::open(folder.path().join("db")).unwrap();
    let _ = store.connect(soon()).await.unwrap();
    let (_blocker, request) = (block(store.path()), request("a"));
    let waiting = start(store.acquire(&request, Moment::NEVER)).await;
    store.close().await;
    assert_eq!(waiting.await.unwrap_err().kind(), StoreErrorKind::Closed);
}

#[tokio::test]
async fn busy_file_counts_as_reached_also_when_opening() {
    for (exists, lock) in [
        (true, "BEGIN IMMEDIATE"),
        (true, "PRAGMA locking_mode = EXCLUSIVE; BEGIN EXCLUSIVE"),
        (false, "BEGIN EXCLUSIVE"),
    ] {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("db");
        if exists {
            let creator = SqliteStore::open(&path).unwrap();
            let _ = creator.connect(soon()).await.unwrap();
            creator.close().await;
        }
        let blocker = open_raw(&path);
        blocker.execute_batch(lock).unwrap();
        let (store, request) = (SqliteStore::open(&path).unwrap(), request("a"));
        let by = Clock::Monotonic.now().saturating_add(Duration::from_millis(300));
        let error = store.acquire(&request, by).await.unwrap_err();
        assert!(error.is_partial() && error.is_transient(), "{lock}: {error}");
        for part in ["the file is busy: it was locked", "disk", "stopped", "--connect-timeout"] {
            assert!(error.to_string().contains(part), "{lock}: {error}");
        }
        drop(blocker);
        assert!(is_free(&store, "a").await);
    }
}

#[tokio::test]
async fn timeout_behind_own_requests_does_not_blame_other_processes() {
    let (folder, clock) = (tempfile::tempdir().unwrap(), ManualClock::new());
    let store =
        SqliteStore::builder(folder.path().join("db")).manual(clock.clone()).build().unwrap();
    let _ = store.connect(Moment::NEVER).await.unwrap();
    let blocker = block(store.path());
    let (first, late, timeout) = (request("first"), request("late"), Duration::from_secs(1));
    let first = start(store.acquire(&first, Moment::NEVER)).await;
    let late = start(store.acquire(&late, clock.now().saturating_add(timeout))).await;
    rt::yield_now().await;
    drop(blocker);
    clock.advance(timeout);
    assert!(matches!(first.await.unwrap().answer, Acquired::Granted(_)));
    let error = late.await.unwrap_err();
    assert!(error.to_string().contains("behind other requests of this process"), "{error}");
}

#[tokio::test]
async fn busy_file_is_retried_until_the_deadline() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("locks.db");
    let store = SqliteStore::open(&path).unwrap();
    let _ = store.connect(soon()).await.unwrap();
    let blocker = open_raw(&path);
    blocker.execute_batch("BEGIN IMMEDIATE").unwrap();
    let request = AcquireRequest::new(name("x"), rt::fresh_token(), ttl(10_000));
    let start = Clock::Monotonic.now();
    let by = start.saturating_add(Duration::from_millis(50));
    let error = store.acquire(&request, by).await.unwrap_err();
    assert_eq!((error.kind(), error.outcome()), (StoreErrorKind::Unavailable, Outcome::NotDone));
    assert!(error.to_string().contains("the file is busy"), "{error}");
    assert!(Clock::Monotonic.now() >= by);
    // A read does not need the write lock.
    let inspect = InspectRequest::new(name("x"));
    assert!(matches!(
        store.inspect(&inspect, soon()).await.unwrap().answer,
        Inspection::Free { .. }
    ));
    let waiting = store.acquire(&request, soon());
    tokio::pin!(waiting);
    assert!(rt::timeout(Duration::from_millis(5), &mut waiting).await.is_none());
    blocker.execute_batch("COMMIT").unwrap();
    assert!(matches!(waiting.await.unwrap().answer, Acquired::Granted(_)));
}

#[tokio::test]
async fn requests_of_one_runtime_keep_their_order() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("locks.db");
    let store = SqliteStore::open(&path).unwrap();
    let _ = store.connect(soon()).await.unwrap();
    let blocker = open_raw(&path);
    blocker.execute_batch("BEGIN IMMEDIATE").unwrap();
    let first = AcquireRequest::new(name("x"), rt::fresh_token(), ttl(10_000));
    let release = ReleaseRequest::new(name("x"), first.token);
    let second = AcquireRequest::new(name("x"), rt::fresh_token(), ttl(10_000));
    let unblock = async {
        rt::sleep(Duration::from_millis(30)).await;
        blocker.execute_batch("COMMIT").unwrap();
    };
    let (a, b, c, ()) = tokio::join!(
        store.acquire(&first, soon()),
        store.release(&release, soon()),
        store.acquire(&second, soon()),
        unblock,
    );
    assert!(matches!(a.unwrap().answer, Acquired::Granted(_)));
    assert_eq!(b.unwrap().answer, Released::Held);
    assert!(matches!(c.unwrap().answer, Acquired::Granted(_)));
}

#[test]
fn stalled_runtime_does_not_block_another() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("locks.db");
    let store = SqliteStore::open(&path).unwrap();
    let runtime = || tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let (stuck, other) = (runtime(), runtime());
    let _ = other.block_on(store.connect(soon())).unwrap();
    let blocker = open_raw(&path);
    blocker.execute_batch("BEGIN IMMEDIATE").unwrap();
    let request = AcquireRequest::new(name("x"), rt::fresh_token(), ttl(10_000));
    let mut waiting = store.acquire(&request, soon());
    let short = Duration::from_millis(5);
    assert!(stuck.block_on(async { rt::timeout(short, &mut waiting).await }).is_none());
    blocker.execute_batch("COMMIT").unwrap();
    assert!(other.block_on(is_free(&store, "y")));
    assert!(matches!(stuck.block_on(waiting).unwrap().answer, Acquired::Granted(_)));
}

#[tokio::test]
async fn expired_deadline_and_closed_store_fail_without_executing() {
    let folder = tempfile::tempdir().unwrap();
    let store = SqliteStore::open(folder.path().join("locks.db")).unwrap();
    let error = store.connect(Moment::START).await.unwrap_err();
    assert_eq!((error.kind(), error.outcome()), (StoreErrorKind::Unavailable, Outcome::NotDone));
    assert!(!folder.path().join("locks.db").exists());
    let _ = take(&store, "x", 1_000).await;
    store.close().await;
    let error = store.clone().connect(soon()).await.unwrap_err();
    assert_eq!((error.kind(), error.outcome()), (StoreErrorKind::Closed, Outcome::NotDone));
}

#[test]
fn call_outside_a_runtime_is_a_config_error() {
    let folder = tempfile::tempdir().unwrap();
    let store = SqliteStore::open(folder.path().join("locks.db")).unwrap();
    let request = AcquireRequest::new(name("k"), rt::fresh_token(), ttl(1_000));
    let mut future = store.acquire(&request, soon());
    let mut context = std::task::Context::from_waker(std::task::Waker::noop());
    match future.as_mut().poll(&mut context) {
        Poll::Ready(Err(error)) => assert_eq!(error.kind(), StoreErrorKind::Config),
        other => panic!("{other:?}"),
    }
}
