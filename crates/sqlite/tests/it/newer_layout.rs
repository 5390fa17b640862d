//! Tests opening a file with a newer layout.

use fencelock_sqlite::SqliteStore;
use fencelock_store::{Store, StoreErrorKind};

use crate::support::{open_error, open_raw, soon};

#[tokio::test]
async fn newer_layout_is_rejected_with_both_versions() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("locks.db");
    let _ = SqliteStore::open(&path).unwrap().connect(soon()).await.unwrap();
    open_raw(&path).execute_batch("PRAGMA user_version = 7").unwrap();
    let (kind, message) = open_error(&path).await;
    assert_eq!(kind, StoreErrorKind::Config);
    assert!(message.contains("layout version 7, but this program supports version 3"), "{message}");
    let layout: i64 =
        open_raw(&path).query_row("PRAGMA user_version", [], |row| row.get(0)).unwrap();
    assert_eq!(layout, 7, "the file is unchanged");
}
