//! Tests leases and queue entries from another boot or time namespace.

use std::time::Duration;

use fencelock_core::{InspectRequest, Inspection, Moment, Released, RenewRequest, Renewed};
use fencelock_store::{ManualClock, Store, rt};

use crate::support::{
    Database, here, idle_listener, is_free, is_held_by, name, open_raw, queue, queued_request,
    release, store_in, take, ttl,
};

#[tokio::test]
async fn lease_from_another_boot_or_time_namespace_expires_by_wall_clock() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("locks.db");
    let clock = ManualClock::new();
    let before = store_in(&path, &clock, here());
    for elsewhere in [here().boot([2; 16]), here().time_namespace(9)] {
        let (token, _) = take(&before, "x", 10_000).await;
        // Simulate an unrelated lease clock.
        let shift = "UPDATE lock SET end_us = CASE WHEN end_us = 0 THEN 1 ELSE 0 END";
        open_raw(&path).execute(shift, []).unwrap();
        let after = store_in(&path, &clock, elsewhere);
        clock.advance(Duration::from_micros(9_999_999));
        let inspect = InspectRequest::new(name("x"));
        match after.inspect(&inspect, Moment::NEVER).await.unwrap().answer {
            Inspection::Held(holder) => {
                assert_eq!(holder.remaining, Some(Duration::from_micros(1)));
            }
            other => panic!("{other:?}"),
        }
        assert!(!is_free(&after, "x").await);
        // The token is still valid, and a renewal moves the lease to the new clock.
        let batch = [RenewRequest::new(name("x"), token, ttl(1_000))];
        let answer = after.renew(&batch, Moment::NEVER).await.unwrap().answer;
        assert_eq!(answer, [Renewed::extended(Duration::from_secs(1))]);
        clock.advance(Duration::from_micros(999_999));
        assert!(!is_free(&after, "x").await);
        clock.advance(Duration::from_micros(1));
        assert!(is_free(&after, "x").await);
    }
}

#[tokio::test]
async fn waiter_is_dropped_after_reboot_but_kept_across_time_namespaces() {
    let db = Database::new();
    let (idle, _) = idle_listener(&db.store()).await;
    for (elsewhere, gone) in [(here().boot([2; 16]), true), (here().time_namespace(2), false)] {
        let (first, _) = take(&db.store_in(here()), "x", 60_000).await;
        let mut request = queued_request("x", rt::fresh_token(), Some(idle.listener));
        request.place.as_mut().unwrap().live = Duration::from_secs(10);
        queue(&db.store_in(here()), &request).await;
        // Simulate an unrelated lease clock.
        let shift = "UPDATE place SET seen_us = CASE WHEN seen_us = 0 THEN 1 ELSE 0 END";
        open_raw(&db.path()).execute(shift, []).unwrap();
        db.clock.advance(Duration::from_secs(10));
        let after = db.store_in(elsewhere);
        assert_eq!(release(&after, "x", first).await, Released::Held);
        assert_eq!(is_held_by(&after, "x", request.token).await, !gone);
        assert_eq!(db.query_number("SELECT count(*) FROM place"), 0);
        let _ = release(&after, "x", request.token).await;
    }
}
