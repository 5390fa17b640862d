//! Tests opening a file with an older or newer layout.

use std::{fs, path::Path, time::Duration};

use fencelock_core::{FencingToken, InspectRequest, Inspection, Moment, Released, Token};
use fencelock_sqlite::{SqliteStore, process::Presence};
use fencelock_store::{ManualClock, Outcome, Store, StoreErrorKind, rt};

use crate::support::{
    here, is_free, manual, name, open_error, open_raw, queue, queued_request, release, soon,
    store_in, take,
};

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

/// A file written by the program that used layout 1, in boot `[1; 16]` with all clocks at
/// 1,003,600 s. Tokens 1 and 2 hold "held" and "bound" for a minute. Token 3 has released "free".
const LAYOUT_1: &[u8] = include_bytes!("../fixtures/layout-1.db");

fn layout_1(folder: &Path) -> (std::path::PathBuf, ManualClock) {
    let path = folder.join("locks.db");
    fs::write(&path, LAYOUT_1).unwrap();
    let clock = ManualClock::new();
    clock.advance(Duration::from_secs(1_000_000));
    (path, clock)
}

/// The migration from layout 1 to layout 2, followed by one waiter.
const TO_LAYOUT_2: &str = "
    ALTER TABLE lock ADD COLUMN first_fence INTEGER;
    ALTER TABLE lock ADD COLUMN listener    INTEGER;
    ALTER TABLE lock ADD COLUMN revoked     INTEGER NOT NULL DEFAULT 0;
    ALTER TABLE lock ADD COLUMN unattended  INTEGER NOT NULL DEFAULT 0;
    ALTER TABLE lock ADD COLUMN waiting     INTEGER NOT NULL DEFAULT 0;
    CREATE TABLE place (
      number INTEGER PRIMARY KEY, name BLOB NOT NULL, token BLOB NOT NULL,
      is_set INTEGER NOT NULL, barging INTEGER NOT NULL, listener INTEGER,
      seen_us INTEGER NOT NULL, wall_seen_us INTEGER NOT NULL, boot_id BLOB NOT NULL,
      time_namespace INTEGER NOT NULL, live_us INTEGER NOT NULL, claim_ms INTEGER NOT NULL,
      retain_ms INTEGER NOT NULL, floor INTEGER, reserve INTEGER NOT NULL,
      metadata BLOB NOT NULL, processes BLOB, pid_namespace INTEGER
    ) STRICT;
    CREATE INDEX place_line ON place (name);
    CREATE INDEX place_token ON place (token);
    INSERT INTO place VALUES (1, CAST('held' AS BLOB), zeroblob(16), 0, 0, NULL, 1003600000000, 1003600000000,
      x'01010101010101010101010101010101', 0, 60000000, 5000, 0, NULL, 0, x'', NULL, NULL);
    UPDATE lock SET waiting = 1 WHERE name = CAST('held' AS BLOB);
    PRAGMA user_version = 2;";

#[tokio::test]
async fn layout_2_keeps_locks_and_queues() {
    let folder = tempfile::tempdir().unwrap();
    let (path, clock) = layout_1(folder.path());
    open_raw(&path).execute_batch(TO_LAYOUT_2).unwrap();
    let store = store_in(&path, &clock, here());
    let inspect = InspectRequest::new(name("held"));
    let seen = store.inspect(&inspect, Moment::NEVER).await.unwrap().answer;
    assert!(matches!(&seen, Inspection::Held(holder) if holder.waiting == 1), "{seen:?}");
    let token = |number| Token::from_bytes([number; 16]);
    assert_eq!(release(&store, "held", token(1)).await, Released::Held);
    assert_eq!(release(&store, "held", token(0)).await, Released::Held);
    let fresh = folder.path().join("fresh.db");
    let _ = take(&manual(&fresh, &clock), "x", 1_000).await;
    assert_eq!(columns(&path), columns(&fresh));
}

fn columns(path: &Path) -> Vec<String> {
    let sql = open_raw(path);
    let mut select = sql
        .prepare(
            "SELECT concat_ws(' ', m.name, i.cid, i.name, i.type, i.\"notnull\", i.dflt_value, i.pk)
             FROM sqlite_schema m LEFT JOIN pragma_table_info(m.name) i ORDER BY m.name, i.cid",
        )
        .unwrap();
    let rows = select.query_map([], |row| row.get(0)).unwrap();
    rows.map(Result::unwrap).collect()
}

#[tokio::test]
async fn layout_1_keeps_all_records() {
    let folder = tempfile::tempdir().unwrap();
    let (path, clock) = layout_1(folder.path());
    let gone = here().processes(|process| {
        assert_eq!((process.pid, process.started), (10, 5));
        Presence::Gone
    });
    let store = store_in(&path, &clock, gone);
    let inspect = InspectRequest::new(name("held"));
    match store.inspect(&inspect, Moment::NEVER).await.unwrap().answer {
        Inspection::Held(holder) => {
            assert_eq!(holder.remaining, Some(Duration::from_secs(60)));
            assert_eq!(holder.fencing_token, FencingToken::new(1_003_600_000_000).ok());
            assert_eq!(holder.metadata.as_bytes(), b"who");
            assert_eq!((holder.waiting, holder.revoked, holder.unattended), (0, false, false));
        }
        other => panic!("{other:?}"),
    }
    assert!(is_free(&store, "bound").await, "its process is gone");
    let token = |number| Token::from_bytes([number; 16]);
    assert_eq!(release(&store, "free", token(3)).await, Released::Held);
    // Queues work on the migrated file.
    let request = queued_request("held", rt::fresh_token(), None);
    assert_eq!(queue(&store, &request).await, 1);
    assert_eq!(release(&store, "held", token(1)).await, Released::Held);
    assert!(!is_free(&store, "held").await);
    let fresh = folder.path().join("fresh.db");
    let _ = take(&manual(&fresh, &clock), "x", 1_000).await;
    assert_eq!(columns(&path), columns(&fresh));
}

#[test]
fn concurrent_openers_all_succeed() {
    for _ in 0..5 {
        let folder = tempfile::tempdir().unwrap();
        let (path, clock) = layout_1(folder.path());
        std::thread::scope(|scope| {
            for number in 0..6 {
                let store = store_in(&path, &clock, here());
                scope.spawn(move || {
                    rt::block_on(async {
                        let _ = take(&store, &format!("mine-{number}"), 1_000).await;
                        assert!(!is_free(&store, "held").await);
                    });
                });
            }
        });
        assert_eq!(columns(&path).len(), 21 + 19 + 15 + 4);
    }
}

/// The last step of the migration, which creates the `place` table, is made to fail.
#[tokio::test]
async fn failed_migration_is_rolled_back() {
    let folder = tempfile::tempdir().unwrap();
    let (path, clock) = layout_1(folder.path());
    open_raw(&path).execute_batch("CREATE TABLE place (mine)").unwrap();
    let before = columns(&path);
    let error = store_in(&path, &clock, here()).connect(Moment::NEVER).await.unwrap_err();
    assert_eq!(error.outcome(), Outcome::NotDone);
    let layout = || -> i64 {
        open_raw(&path).query_row("PRAGMA user_version", [], |row| row.get(0)).unwrap()
    };
    assert_eq!((layout(), columns(&path)), (1, before));
    open_raw(&path).execute_batch("DROP TABLE place").unwrap();
    assert!(!is_free(&store_in(&path, &clock, here()), "held").await);
    assert_eq!(layout(), 3);
}
