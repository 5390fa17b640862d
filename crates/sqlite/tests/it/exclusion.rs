//! Tests mutual exclusion between threads and between processes.

use std::{
    fs,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};

use fencelock_core::{AcquireRequest, Acquired, ReleaseRequest, Released};
use fencelock_sqlite::SqliteStore;
use fencelock_store::{Store, rt};

use crate::support::{
    child::{assert_all_succeed, start, times},
    name, soon, ttl,
};

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn tasks_on_several_threads_exclude_each_other() {
    let folder = tempfile::tempdir().unwrap();
    let store = SqliteStore::open(folder.path().join("locks.db")).unwrap();
    let inside = Arc::new(AtomicUsize::new(0));
    let tasks: Vec<_> = (0..8)
        .map(|_| {
            let (store, inside) = (store.clone(), Arc::clone(&inside));
            tokio::spawn(async move {
                let mut done = 0;
                while done < 50 {
                    let token = rt::fresh_token();
                    let request = AcquireRequest::new(name("x"), token, ttl(60_000));
                    let answer = store.acquire(&request, soon()).await.unwrap().answer;
                    if !matches!(answer, Acquired::Granted(_)) {
                        rt::yield_now().await;
                        continue;
                    }
                    assert_eq!(inside.fetch_add(1, Ordering::SeqCst), 0);
                    rt::yield_now().await;
                    assert_eq!(inside.fetch_sub(1, Ordering::SeqCst), 1);
                    let request = ReleaseRequest::new(name("x"), token);
                    let answer = store.release(&request, soon()).await.unwrap().answer;
                    assert_eq!(answer, Released::Held);
                    done += 1;
                }
            })
        })
        .collect();
    for task in tasks {
        task.await.unwrap();
    }
}

#[test]
fn polling_processes_lose_no_update() {
    let folder = tempfile::tempdir().unwrap();
    fs::write(folder.path().join("number"), "0").unwrap();
    assert_all_succeed((0..8).map(|_| start("count", folder.path())).collect());
    let number = fs::read_to_string(folder.path().join("number")).unwrap();
    assert_eq!(number, (8 * times(40, 2_000)).to_string());
}

#[test]
fn queued_processes_lose_no_update() {
    let folder = tempfile::tempdir().unwrap();
    fs::write(folder.path().join("number"), "0").unwrap();
    assert_all_succeed((0..8).map(|_| start("turns", folder.path())).collect());
    let number = fs::read_to_string(folder.path().join("number")).unwrap();
    assert_eq!(number, (8 * times(40, 2_000)).to_string());
    let sockets = fs::read_dir(folder.path().join("new/locks.db.wake")).unwrap();
    assert_eq!(sockets.count(), 0, "the subscriptions removed their sockets");
}
