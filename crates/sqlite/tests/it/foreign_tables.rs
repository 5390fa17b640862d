//! Tests a lock file that also has an application's tables.

use std::{fs, path::Path};

use fencelock_core::{
    AcquireRequest, InspectRequest, Inspection, ReleaseRequest, RenewRequest, Token,
};
use fencelock_sqlite::SqliteStore;
use fencelock_store::{Outcome, Store, StoreError, StoreErrorKind, rt};
use tempfile::TempDir;

use crate::support::{acquire, is_free, name, open_raw, soon, take, ttl};

/// Takes the lock `migration` in a new file, and then runs `statements` there.
async fn migrated(statements: &str) -> (TempDir, SqliteStore, Token) {
    let folder = tempfile::tempdir().unwrap();
    let store = SqliteStore::open(folder.path().join("app.db")).unwrap();
    let (token, _) = take(&store, "migration", 60_000).await;

    open_raw(store.path()).execute_batch(statements).unwrap();
    (folder, store, token)
}

async fn failed_acquire(store: &SqliteStore) -> StoreError {
    let request = AcquireRequest::new(name("job"), rt::fresh_token(), ttl(60_000));
    acquire(store, &request).await.unwrap_err()
}

#[tokio::test]
async fn every_write_is_refused_once_a_table_appears() {
    let (_folder, store, token) = migrated("CREATE TABLE orders (body)").await;
    let later = SqliteStore::open(store.path()).unwrap();
    let renewal = [RenewRequest::new(name("migration"), token, ttl(60_000))];
    let release = ReleaseRequest::new(name("migration"), token);

    let errors = [
        store.renew(&renewal, soon()).await.unwrap_err(),
        store.release(&release, soon()).await.unwrap_err(),
        failed_acquire(&store).await,
        failed_acquire(&later).await,
    ];

    for error in errors {
        assert_eq!(error.kind(), StoreErrorKind::Config);
        assert_eq!(error.outcome(), Outcome::NotDone);
        assert!(error.to_string().contains("\"orders\""), "{error}");
    }
}

#[tokio::test]
async fn remaining_locks_can_be_inspected() {
    let (_folder, store, _) = migrated("CREATE TABLE orders (body)").await;
    failed_acquire(&store).await;

    let reply = store.inspect(&InspectRequest::new(name("migration")), soon()).await.unwrap();

    assert!(matches!(reply.answer, Inspection::Held(_)), "{reply:?}");
}

#[tokio::test]
async fn table_whose_name_is_not_utf_8_is_refused() {
    let (_folder, store, _) = migrated(
        "CREATE TABLE latin (body);
         PRAGMA writable_schema = ON;
         UPDATE sqlite_schema
         SET name = 'caf' || x'e9', tbl_name = 'caf' || x'e9',
             sql = 'CREATE TABLE caf' || x'e9' || ' (body)'
         WHERE name = 'latin'",
    )
    .await;

    let error = failed_acquire(&store).await;

    assert!(error.to_string().contains("the table \"caf"), "{error}");
}

#[tokio::test]
async fn statistics_indexes_views_and_the_tables_of_litestream_are_accepted() {
    let (_folder, store, _) = migrated(
        "CREATE INDEX kinds ON lock (kind);
         CREATE VIEW names AS SELECT name FROM lock;
         CREATE TABLE _litestream_seq (id, seq);
         CREATE TABLE _litestream_lock (id);
         ANALYZE",
    )
    .await;

    assert!(is_free(&store, "job").await);
}

#[tokio::test]
async fn files_of_earlier_releases_are_accepted() {
    let fixtures = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../testing/fixtures");
    let releases: Vec<_> = fs::read_dir(fixtures).unwrap().map(Result::unwrap).collect();
    assert!(!releases.is_empty());

    for release in releases {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("locks.db");
        fs::copy(release.path().join("sqlite/locks.db"), &file).unwrap();

        let store = SqliteStore::open(&file).unwrap();

        assert!(is_free(&store, "a new name").await, "{release:?}");
    }
}
