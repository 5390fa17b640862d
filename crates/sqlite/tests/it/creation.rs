//! Tests creating and opening the file, and rejecting paths that cannot hold locks.

use std::{fs, path::Path};

use fencelock_core::AcquireRequest;
use fencelock_sqlite::SqliteStore;
use fencelock_store::{Outcome, Store, StoreErrorKind, rt};

use crate::support::{
    child::{assert_all_succeed, file, integrity, start, times},
    is_free, mode, name, open_error, open_raw, soon, take, ttl,
};

#[tokio::test]
async fn first_call_creates_private_folder_and_files() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("a/b/locks.db");
    let store = SqliteStore::open(&path).unwrap();
    assert!(!folder.path().join("a").exists(), "opening a store creates no files");
    assert_eq!(store.to_string(), format!("sqlite:{}", path.display()));
    let _ = store.connect(soon()).await.unwrap();
    assert_eq!(mode(path.parent().unwrap()), 0o700);
    let _ = take(&store, "x", 1_000).await;
    for file in ["locks.db", "locks.db-wal", "locks.db-shm"] {
        assert_eq!(mode(&folder.path().join("a/b").join(file)), 0o600, "{file}");
    }
    let mut left: Vec<_> = fs::read_dir(folder.path().join("a/b"))
        .unwrap()
        .map(|entry| entry.unwrap().file_name())
        .collect();
    left.sort();
    assert_eq!(left, ["locks.db", "locks.db-shm", "locks.db-wal"]);
}

#[tokio::test]
async fn leftovers_of_killed_creator_are_removed() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("locks.db");
    let new = folder.path().join("locks.db.new");
    fs::write(&new, "half of a file").unwrap();
    fs::write(folder.path().join("locks.db.new-wal"), "half of a log").unwrap();
    let store = SqliteStore::open(&path).unwrap();
    let _ = take(&store, "x", 1_000).await;
    assert!(!new.exists());
    fs::hard_link(&path, &new).unwrap();
    let _ = take(&SqliteStore::open(&path).unwrap(), "y", 1_000).await;
    assert!(!new.exists());
    fs::write(&new, "unrelated").unwrap();
    let _ = take(&SqliteStore::open(&path).unwrap(), "z", 1_000).await;
    assert!(new.exists(), "an unrelated file is kept");
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "uses /proc")]
async fn unsupported_file_system_is_rejected() {
    let (kind, message) = open_error(Path::new("/proc/fencelock/locks.db")).await;
    assert_eq!(kind, StoreErrorKind::Config);
    assert!(message.contains("a proc file system may not support file locks"), "{message}");
}

#[tokio::test]
async fn other_files_are_rejected_and_unchanged() {
    let folder = tempfile::tempdir().unwrap();
    let text = folder.path().join("text");
    fs::write(&text, "not a database, but long enough to be looked at as one".repeat(40)).unwrap();
    let before = fs::read(&text).unwrap();
    let (kind, message) = open_error(&text).await;
    assert_eq!(kind, StoreErrorKind::Config);
    assert!(message.contains("not a lock file created by fencelock"), "{message}");
    assert!(message.contains("the same for every client"), "{message}");
    assert_eq!(fs::read(&text).unwrap(), before);

    let other = folder.path().join("other.db");
    open_raw(&other).execute_batch("CREATE TABLE users (id)").unwrap();
    let before = fs::read(&other).unwrap();
    let (kind, message) = open_error(&other).await;
    assert_eq!(kind, StoreErrorKind::Config);
    assert!(message.contains("belongs to another program"), "{message}");
    assert!(message.contains("the same for every client"), "{message}");
    assert_eq!(fs::read(&other).unwrap(), before);

    let (kind, message) = open_error(folder.path()).await;
    assert_eq!(kind, StoreErrorKind::Config);
    assert!(message.contains("this is not a file"), "{message}");

    let (kind, message) = open_error(&text.join("locks.db")).await;
    assert_eq!(kind, StoreErrorKind::Config, "{message}");

    let link = folder.path().join("link");
    std::os::unix::fs::symlink("nowhere", &link).unwrap();
    let (kind, message) = open_error(&link).await;
    assert_eq!(kind, StoreErrorKind::Config);
    assert!(message.contains("dangling symbolic link"), "{message}");
}

#[tokio::test]
async fn empty_file_is_initialized() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("locks.db");
    fs::write(&path, "").unwrap();
    let store = SqliteStore::open(&path).unwrap();
    let _ = take(&store, "x", 1_000).await;
    let mode: String =
        open_raw(&path).query_row("PRAGMA journal_mode", [], |row| row.get(0)).unwrap();
    assert_eq!(mode, "wal");
}

#[tokio::test]
async fn damaged_file_is_reported() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("locks.db");
    let _ = SqliteStore::open(&path).unwrap().connect(soon()).await.unwrap();
    let mut bytes = fs::read(&path).unwrap();
    bytes[1024..].fill(0xff);
    fs::write(&path, bytes).unwrap();
    let store = SqliteStore::open(&path).unwrap();
    let request = AcquireRequest::new(name("x"), rt::fresh_token(), ttl(1_000));
    let error = store.acquire(&request, soon()).await.unwrap_err();
    assert_eq!((error.kind(), error.outcome()), (StoreErrorKind::Protocol, Outcome::NotDone));
    assert!(error.to_string().contains("damaged"), "{error}");
}

#[tokio::test]
async fn replaced_file_is_reopened() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("locks.db");
    let store = SqliteStore::open(&path).unwrap();
    let _ = take(&store, "x", 60_000).await;
    let before = store.connect(soon()).await.unwrap().incarnation;
    // The log stays behind, as `rm locks.db` leaves it.
    fs::remove_file(&path).unwrap();
    let other = SqliteStore::open(&path).unwrap();
    assert!(!before.eq(&other.connect(soon()).await.unwrap().incarnation));
    let _ = take(&other, "x", 60_000).await;
    assert!(!is_free(&store, "x").await, "both stores use the new file");
    assert_eq!(
        store.connect(soon()).await.unwrap().incarnation,
        other.connect(soon()).await.unwrap().incarnation
    );
}

#[test]
fn concurrent_creators_all_succeed() {
    for round in 0..times(6, 300) {
        let folder = tempfile::tempdir().unwrap();
        if round % 2 == 1 {
            // An empty file is initialized in place.
            fs::create_dir(folder.path().join("new")).unwrap();
            fs::write(file(folder.path()), "").unwrap();
        }
        let mut children: Vec<_> = (0..8).map(|_| start("open", folder.path())).collect();
        for child in &mut children {
            drop(child.stdin.take());
        }
        assert_all_succeed(children);
        let path = file(folder.path());
        assert_eq!(integrity(&path), "ok");
        let held: i64 = open_raw(&path)
            .query_row("SELECT count(*) FROM lock WHERE held", [], |row| row.get(0))
            .unwrap();
        assert_eq!(held, 1);
    }
}
