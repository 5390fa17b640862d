//! Tests recovery after holders and waiters are killed.

use std::{
    fs,
    time::{Duration, Instant},
};

use fencelock_core::{ListRequest, Released};
use fencelock_sqlite::{SqliteStore, process};
use fencelock_store::{Clock, Store, rt};

use crate::support::{
    Subscriber,
    child::{
        bound_request, file, has_signalled, integrity, kill, release_held, start, start_waiters,
        times, wait_for_lock, wait_until,
    },
    is_free, name, open_raw, queue, queued_request, release, soon, take,
};

/// The first, second and fourth of five waiters are killed. One is detected by its process, and the
/// others by their sockets. The ttls are much longer than the test's timeout.
#[tokio::test]
async fn release_skips_killed_waiters() {
    let folder = tempfile::tempdir().unwrap();
    let store = SqliteStore::open(file(folder.path())).unwrap();
    let (token, _) = take(&store, "x", 600_000).await;
    let roles = ["wait", "wait-unbound", "wait", "wait-unbound", "wait"];
    let mut waiters = start_waiters(folder.path(), &roles);
    for index in [0, 1, 3] {
        kill(&mut waiters[index]);
    }
    release_held(&store, name("x").into(), token).await.unwrap();
    wait_until(|| has_signalled(folder.path(), "holds", &waiters[2]));
    let sockets = || fs::read_dir(folder.path().join("new/locks.db.wake")).unwrap().count();
    assert_eq!(sockets(), 2, "only live waiters have sockets");
    // The next request detects a killed holder.
    kill(&mut waiters[2]);
    let next = queued_request("x", rt::fresh_token(), None);
    assert_eq!(queue(&store, &next).await, 1);
    wait_until(|| has_signalled(folder.path(), "holds", &waiters[4]));
    kill(&mut waiters[4]);
    assert_eq!(release(&store, "x", next.token).await, Released::Withdrawn);
    assert!(is_free(&store, "x").await);
}

#[test]
fn randomly_killed_waiters_leave_file_intact_and_locks_free() {
    let folder = tempfile::tempdir().unwrap();
    let mut children: Vec<_> = (0..6).map(|_| start("churn-queued", folder.path())).collect();
    let end = Instant::now() + Duration::from_secs(times(3, 120) as u64);
    let mut kills = 0;
    while Instant::now() < end {
        let pause = Duration::from_micros(u64::from(rt::chance() % 30_000));
        std::thread::sleep(pause);
        let index = rt::chance() as usize % children.len();
        kill(&mut children[index]);
        children[index] = start("churn-queued", folder.path());
        kills += 1;
    }
    children.iter_mut().for_each(kill);
    assert!(kills > 20, "{kills}");
    let path = file(folder.path());
    rt::block_on(async {
        let store = SqliteStore::open(&path).unwrap();
        let (subscriber, subscription) = Subscriber::listen(&store).await;
        for lock in ["shared", "other"] {
            // All remaining leases and queue entries are bound to processes that have exited.
            let mut request = bound_request(lock, Some(subscription.listener));
            wait_for_lock(&store, &subscriber, &mut request).await;
            release_held(&store, request.names, request.token).await.unwrap();
        }
    });
    assert_eq!(integrity(&path), "ok");
    let count =
        |sql: &str| -> i64 { open_raw(&path).query_row(sql, [], |row| row.get(0)).unwrap() };
    assert_eq!(count("SELECT count(*) FROM place"), 0);
    assert_eq!(count("SELECT sum(waiting) FROM lock"), 0);
    assert!(
        count("SELECT count(*) FROM lock WHERE fencing_token NOTNULL") > 0,
        "the children acquired at least one lock"
    );
}

#[test]
fn randomly_killed_holders_leave_file_intact_and_locks_free() {
    let folder = tempfile::tempdir().unwrap();
    let mut children: Vec<_> = (0..6).map(|_| start("churn", folder.path())).collect();
    let end = Instant::now() + Duration::from_secs(times(3, 120) as u64);
    let mut kills = 0;
    while Instant::now() < end {
        // A random pause varies the point at which the child is killed.
        let pause = Duration::from_micros(u64::from(rt::chance() % 30_000));
        std::thread::sleep(pause);
        let index = rt::chance() as usize % children.len();
        children[index].kill().unwrap();
        children[index].wait().unwrap();
        children[index] = start("churn", folder.path());
        kills += 1;
    }
    for child in &mut children {
        child.kill().unwrap();
        child.wait().unwrap();
    }
    assert!(kills > 20, "{kills}");
    let path = file(folder.path());
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let store = SqliteStore::open(&path).unwrap();
        assert!(is_free(&store, "shared").await);
        let page = store.list(&ListRequest::new(""), soon()).await.unwrap();
        assert_eq!(page.answer.locks, [], "all were bound to processes that are gone");
    });
    assert_eq!(integrity(&path), "ok");
}

#[tokio::test]
async fn on_linux_killed_holder_loses_bound_lease_at_once_and_unbound_after_ttl() {
    let folder = tempfile::tempdir().unwrap();
    let mut child = start("hold", folder.path());
    let deadline = Instant::now() + Duration::from_secs(20);
    while !folder.path().join("held").exists() {
        assert!(Instant::now() < deadline);
        rt::sleep(Duration::from_millis(2)).await;
    }
    let store = SqliteStore::open(file(folder.path())).unwrap();
    assert!(!is_free(&store, "bound").await, "the holder is still running");
    child.kill().unwrap();
    // The child is not reaped, because a zombie must also count as exited.
    while process::presence(process::find(child.id()).unwrap()) != process::Presence::Gone {
        assert!(Instant::now() < deadline);
        rt::sleep(Duration::from_millis(1)).await;
    }
    assert!(is_free(&store, "bound").await);
    let killed = Clock::Monotonic.now();
    while !is_free(&store, "unbound").await {
        assert!(Instant::now() < deadline);
        rt::sleep(Duration::from_millis(10)).await;
    }
    assert!(Clock::Monotonic.now().saturating_since(killed) < Duration::from_millis(1_200));
    child.wait().unwrap();
}
