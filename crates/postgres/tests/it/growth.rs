//! Tests that the table stays small, and that work stays bounded when it does not.

use std::time::Duration;

use fencelock_core::{Acquired, Inspection, ListRequest, Refusal, Retain};
use fencelock_store::{ManualClock, Store};
use fencelock_testkit::Postgres;
use futures_util::future::join_all;

use crate::support::{acquire, enqueue, inspect, manual_store, release, soon, store, take, waiter};

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn unused_names_are_deleted_and_held_ones_are_kept_needs_extended_needs_postgres() {
    let (server, clock) = (Postgres::start(), ManualClock::new());
    let store = manual_store(&server.url(), &clock);
    let mut held = waiter("held", None);
    held.ttl = fencelock_core::Ttl::MAX;
    assert!(matches!(acquire(&store, &held).await.unwrap(), Acquired::Granted(_)));
    server.sql("INSERT INTO fencelock_locks (name, record) VALUES ('foreign', '\\x09')");
    for round in 0..30 {
        let cycle = async |index| {
            let lock = format!("invoice:{round}:{index}");
            release(&store, &lock, take(&store, &lock).await.0).await
        };
        join_all((0..100).map(cycle)).await;
        clock.advance(Retain::DEFAULT.as_duration() + Duration::from_secs(2));
    }
    let rows: u32 = server.sql("SELECT count(*) FROM fencelock_locks").trim().parse().unwrap();
    assert!(rows < 600, "{rows} of 3,000 rows remain");
    assert!(matches!(inspect(&store, "held").await, Inspection::Held(_)));
    assert!(matches!(inspect(&store, "foreign").await, Inspection::Foreign(_)));
}

/// Consecutive requests share no transaction, so single statements insert these rows.
#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn rows_that_are_inserted_one_by_one_count_towards_the_sweep_needs_extended_needs_postgres() {
    let names = if std::env::var_os("FENCELOCK_SOAK").is_some() { 100_000 } else { 1_500 };
    let server = Postgres::start();
    let clock = ManualClock::new();
    let store = manual_store(&server.url(), &clock);

    for index in 1..=names {
        // Without a release, the transactions alone would start a sweep only every 256 names.
        let _ = take(&store, &format!("order:{index}")).await;
        clock.advance(Duration::from_secs(3_600));

        if index % 100 == 0 {
            let rows: u32 = server.sql("SELECT count(*) FROM fencelock_locks").parse().unwrap();
            assert!(rows < 50, "{rows} of {index} rows remain");

            // Autovacuum does not follow the manual clock. Without it, new rows would not reuse
            // the emptied pages, and each sweep would sample a smaller share of the table.
            server.sql("VACUUM fencelock_locks");
            let size = server.sql("SELECT pg_total_relation_size('fencelock_locks')");
            let bytes: u32 = size.parse().unwrap();
            assert!(bytes < 256 * 1_024, "the table takes {bytes} bytes after {index} names");
        }
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_listing_pages_through_free_rows_needs_postgres() {
    let server = Postgres::start();
    let store = store(&server.url());
    for lock in ["a", "z"] {
        let _ = take(&store, lock).await;
    }
    server.sql(
        "INSERT INTO fencelock_locks (name, delete_after)
         SELECT ('m' || n)::bytea, 'infinity' FROM generate_series(1, 12000) n",
    );
    let (mut request, mut pages) = (ListRequest::new(""), Vec::new());
    loop {
        let page = store.list(&request, soon(&store)).await.unwrap().answer;
        pages.push(page.locks.len());
        request.cursor = page.next;
        if request.cursor.is_none() {
            break;
        }
    }
    assert_eq!(pages, [1, 0, 1]);
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_queue_holds_2048_waiters_needs_postgres() {
    let server = Postgres::start();
    let store = store(&server.url());
    let _ = take(&store, "job").await;
    let waiters: Vec<_> = (0..2_048).map(|_| waiter("job", None)).collect();
    let positions = join_all(waiters.iter().map(|it| enqueue(&store, it))).await;
    assert_eq!(positions.into_iter().max(), Some(2_048));
    let refused = acquire(&store, &waiter("job", None)).await.unwrap();
    assert_eq!(refused, Acquired::Refused(Refusal::QueueFull));
}
