//! Tests when the write-ahead log is copied into the database.

use std::fs;

use fencelock_core::{ReleaseRequest, Released};
use fencelock_sqlite::{Durability, SqliteStore};
use fencelock_store::Store;

use crate::support::{is_free, name, soon, take};

#[tokio::test]
async fn durability_modes_share_a_file_and_close_keeps_a_short_log() {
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
async fn log_size_is_bounded_under_constant_writes() {
    // Make 18,000 commits of at least one frame each, without a pause.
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
    assert!(log >= 500 * 1_024, "the test wrote too little to reach the limit: {log} bytes");
}

/// Short-lived programs must not leave a long log for the next one to read. Two stores write 60
/// frames each, and only the second close empties the log.
#[tokio::test]
async fn close_checkpoints_a_long_log() {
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
