//! Tests when the write-ahead log is copied into the database.

use std::fs;

use fencelock_core::{ReleaseRequest, Released};
use fencelock_sqlite::{Durability, SqliteStore};
use fencelock_store::Store;

use crate::support::{is_free, name, soon, take};

#[tokio::test]
async fn both_durabilities_share_a_file_and_the_log_survives_the_close() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("locks.db");
    let store = SqliteStore::builder(&path).durability(Durability::Power).build().unwrap();
    let (token, _) = take(&store, "x", 60_000).await;
    store.close().await;
    assert!(fs::metadata(folder.path().join("locks.db-wal")).unwrap().len() > 0);
    let store = SqliteStore::open(&path).unwrap();
    assert!(!is_free(&store, "x").await);
    let request = ReleaseRequest::new(name("x"), token);
    assert_eq!(store.release(&request, soon()).await.unwrap().answer, Released::Held);
}

#[tokio::test]
async fn the_log_does_not_grow_for_ever() {
    // 18,000 commits of a frame or more, without a break in which nobody writes.
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("locks.db");
    let store = SqliteStore::open(&path).unwrap();
    for _ in 0..9_000 {
        let (token, _) = take(&store, "x", 10_000).await;
        let request = ReleaseRequest::new(name("x"), token);
        let _ = store.release(&request, soon()).await.unwrap();
    }
    let log = fs::metadata(folder.path().join("locks.db-wal")).unwrap().len();
    assert!(log < 16_500 * 1_060, "{log} bytes");
    assert!(log >= 500 * 1_024, "the test wrote too little to see it: {log} bytes");
}

/// Goal: programs that live for one lock do not leave a log that each of them has to read from its
/// beginning. Method: 60 frames by one store, 60 more by the next; only the second close empties
/// the log.
#[tokio::test]
async fn a_long_log_is_brought_into_the_file_at_a_clean_close() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("locks.db");
    let log = || fs::metadata(folder.path().join("locks.db-wal")).unwrap().len();
    for process in 0..2 {
        let store = SqliteStore::open(&path).unwrap();
        for _ in 0..30 {
            let (token, _) = take(&store, "x", 10_000).await;
            let request = ReleaseRequest::new(name("x"), token);
            let _ = store.release(&request, soon()).await.unwrap();
        }
        store.close().await;
        assert_eq!(log() == 0, process == 1, "store {process}");
    }
}
