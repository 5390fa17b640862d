//! Tests the deletion of rows that are past their retention time.

use std::time::Duration;

use fencelock_core::{
    AcquireRequest, Acquired, Moment, ReleaseRequest, Released, RenewRequest, Renewed, Retain,
};
use fencelock_sqlite::SqliteStore;
use fencelock_store::{ManualClock, Store, rt};

use crate::support::{
    Database, acquire, manual, name, open_raw, queue, queued_request, release, take, ttl,
};

#[tokio::test]
async fn expired_rows_are_swept_by_new_grants() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("locks.db");
    let clock = ManualClock::new();
    let store = manual(&path, &clock);
    let (kept, _) = take(&store, "kept", 86_400_000).await;
    for number in 0..3_000 {
        let lock = name(&format!("once-{number}"));
        let token = rt::fresh_token();
        let mut request = AcquireRequest::new(lock.clone(), token, ttl(1_000));
        request.retain = Retain::new(Duration::from_secs(2));
        let _ = acquire(&store, &request).await.unwrap();
        let mut request = ReleaseRequest::new(lock, token);
        request.retain = Retain::new(Duration::from_secs(2));
        let _ = store.release(&request, Moment::NEVER).await.unwrap();
        clock.advance(Duration::from_millis(100));
    }
    let rows: i64 =
        open_raw(&path).query_row("SELECT count(*) FROM lock", [], |row| row.get(0)).unwrap();
    assert!(rows < 100, "{rows} rows are left");
    let renew = [RenewRequest::new(name("kept"), kept, ttl(1_000))];
    let answer = store.renew(&renew, Moment::NEVER).await.unwrap().answer;
    assert!(matches!(answer[..], [Renewed::Extended { .. }]));
}

/// A store with an earlier manual clock stands in for a step back of the machine's wall clock.
#[tokio::test]
async fn backward_clock_step_lowers_only_the_token_of_a_forgotten_name() {
    let folder = tempfile::tempdir().unwrap();
    let (path, ahead) = (folder.path().join("locks.db"), ManualClock::new());
    let token = async |store: &SqliteStore, lock| {
        let (token, grant) = take(store, lock, 1_000).await;
        assert_eq!(release(store, lock, token).await, Released::Held);
        grant.fence.token().unwrap()
    };
    ahead.advance(Duration::from_secs(3_600));
    let (before, after) = (manual(&path, &ahead), manual(&path, &ManualClock::new()));
    let idle = token(&before, "idle").await;
    ahead.advance(Duration::from_secs(660));
    // This grant also sweeps the idle name.
    let recent = token(&before, "recent").await;
    assert!(token(&after, "recent").await > recent);
    assert!(token(&after, "idle").await < idle);
}

#[tokio::test]
async fn expired_queues_are_swept_and_live_ones_kept() {
    let db = Database::new();
    let store = db.store();
    for lock in ["dead", "waited-for"] {
        let mut request = queued_request(lock, rt::fresh_token(), None);
        request.retain = Retain::NOTHING;
        request.ttl = ttl(1_000);
        assert!(matches!(acquire(&store, &request).await.unwrap(), Acquired::Granted(_)));
        let mut request = queued_request(lock, rt::fresh_token(), None);
        let live = if lock == "dead" { 1 } else { 86_400 };
        request.place.as_mut().unwrap().live = Duration::from_secs(live);
        queue(&store, &request).await;
    }
    for number in 0..40 {
        db.clock.advance(Duration::from_secs(60));
        let _ = take(&store, &format!("other-{number}"), 1_000).await;
    }
    let left = |table: &str, lock: &str| {
        db.query_number(&format!(
            "SELECT count(*) FROM {table} WHERE name = CAST('{lock}' AS BLOB)"
        ))
    };
    assert_eq!((left("place", "dead"), left("lock", "dead")), (0, 0));
    assert_eq!((left("place", "waited-for"), left("lock", "waited-for")), (1, 1));
}
