//! Tests the resources that an operation needs when a name has many holders or waiters.

use std::{
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering::Relaxed},
    },
};

use fencelock_core::{
    AcquireRequest, Acquired, Binding, Mode, Moment, ProcessId, Released, RenewRequest, Renewed,
    Token,
};
use fencelock_sqlite::{SqliteStore, Surroundings, process::Presence};
use fencelock_store::{ManualClock, Store, rt};

use crate::support::{
    Subscriber, acquire, name, open_raw, queue, queued_request, release, take, ttl,
};

/// Simulated processes, of which one can exit.
#[derive(Default)]
struct Processes {
    checks: AtomicU32,
    exited: AtomicU32,
}

fn open(path: &Path) -> (SqliteStore, Arc<Processes>) {
    let processes = Arc::new(Processes::default());
    let view = Arc::clone(&processes);
    let here = Surroundings::simulated([1; 16]).processes(move |process| {
        view.checks.fetch_add(1, Relaxed);
        if process.pid == view.exited.load(Relaxed) {
            Presence::Gone
        } else {
            Presence::PerhapsAlive
        }
    });
    let builder = SqliteStore::builder(path).manual(ManualClock::new()).surroundings(here);
    (builder.build().unwrap(), processes)
}

/// Requests a share for a process. A higher `pid` gets a longer lease.
async fn join(store: &SqliteStore, mode: &Mode, pid: u32) -> Option<Token> {
    let mut request =
        AcquireRequest::new(name("x"), rt::fresh_token(), ttl(u64::from(pid) * 1_000));
    request.mode = mode.clone();
    request.binding = Binding::Processes([ProcessId { pid, started: 1 }].into());
    matches!(acquire(store, &request).await.unwrap(), Acquired::Granted(_)).then_some(request.token)
}

#[tokio::test]
async fn a_shared_holder_does_not_check_every_other_process() {
    for mode in [Mode::Shared, Mode::Permits { permits: 1, limit: 100 }] {
        let folder = tempfile::tempdir().unwrap();
        let (store, processes) = open(&folder.path().join("locks.db"));
        for pid in 2..=100 {
            join(&store, &mode, pid).await.unwrap();
        }
        processes.checks.store(0, Relaxed);
        let token = join(&store, &mode, 1).await.unwrap();
        let batch = [RenewRequest::new(name("x"), token, ttl(1_500))];
        let renewed = store.renew(&batch, Moment::NEVER).await.unwrap().answer;
        assert!(matches!(renewed[..], [Renewed::Extended { .. }]));
        assert_eq!(release(&store, "x", token).await, Released::Held);
        assert!(processes.checks.load(Relaxed) <= 12, "four for each operation");

        let covered = "SELECT count(*) FROM share, lock WHERE share.end_us <= lock.end_us";
        assert_eq!(open_raw(store.path()).query_row(covered, [], |row| row.get(0)), Ok(99));
    }
}

#[tokio::test]
async fn a_full_semaphore_reclaims_only_the_permits_of_an_exited_process() {
    let folder = tempfile::tempdir().unwrap();
    let (store, processes) = open(&folder.path().join("locks.db"));
    let mode = Mode::Permits { permits: 2, limit: 21 };
    for pid in 1..=10 {
        join(&store, &mode, pid).await.unwrap();
    }
    assert!(join(&store, &mode, 11).await.is_none());
    processes.exited.store(5, Relaxed);
    assert!(join(&store, &mode, 11).await.is_some());
    assert!(join(&store, &mode, 12).await.is_none());
}

/// Adds a share without a tally, as stored files can have them.
#[tokio::test]
async fn share_without_a_tally_counts_towards_the_limit() {
    let folder = tempfile::tempdir().unwrap();
    let (store, _) = open(&folder.path().join("locks.db"));
    let mode = Mode::Permits { permits: 1, limit: 42 };
    for pid in 1..=40 {
        join(&store, &mode, pid).await.unwrap();
    }
    let file = open_raw(store.path());
    let mut crowd: Vec<u8> =
        file.query_row("SELECT crowd FROM lock", [], |row| row.get(0)).unwrap();
    crowd[6..70].fill(0);
    file.execute("UPDATE lock SET crowd = ?1", [crowd]).unwrap();
    let copy = "CREATE TEMP TABLE copy AS SELECT * FROM share LIMIT 1; \
        UPDATE copy SET number = NULL, token = randomblob(16); INSERT INTO share SELECT * FROM copy";
    file.execute_batch(copy).unwrap();
    assert!(join(&store, &mode, 41).await.is_some());
    assert!(join(&store, &mode, 42).await.is_none());
}

#[tokio::test]
async fn first_waiter_reclaims_the_permit_of_an_exited_process() {
    let folder = tempfile::tempdir().unwrap();
    let (store, processes) = open(&folder.path().join("locks.db"));
    let mode = Mode::Permits { permits: 1, limit: 40 };
    for pid in 1..=40 {
        join(&store, &mode, pid).await.unwrap();
    }
    let mut request = queued_request("x", rt::fresh_token(), None);
    request.mode = mode;
    queue(&store, &request).await;
    processes.exited.store(20, Relaxed);
    assert!(matches!(acquire(&store, &request).await.unwrap(), Acquired::Granted(_)));
}

#[tokio::test]
async fn a_burst_of_grants_reaches_every_listener() {
    let folder = tempfile::tempdir().unwrap();
    let (store, _) = open(&folder.path().join("locks.db"));
    let (writer, _) = take(&store, "x", 60_000).await;
    let mut listeners = Vec::new();
    // There are more listeners than sockets in an outbox.
    for readers in [2; 20] {
        let (sink, subscription) = Subscriber::listen(&store).await;
        for _ in 0..readers {
            let mut request = queued_request("x", rt::fresh_token(), Some(subscription.listener));
            request.mode = Mode::Shared;
            queue(&store, &request).await;
        }
        listeners.push((sink, subscription, readers));
    }
    assert_eq!(release(&store, "x", writer).await, Released::Held);
    for (sink, _, readers) in &listeners {
        sink.until("all wakeups arrive", |sink| sink.received().len() == *readers).await;
    }
}
