//! Tests renewals whose commits outlast their deadlines, as those of retries do on a slow disk.

use std::{pin::Pin, time::Duration};

use fencelock_store::{ManualClock, Store, rt};
use fencelock_testkit::{Postgres, Proxy};

use crate::support::{inspect, manual_store, renewal, soon, take, url_behind, wait_for};

/// Lets a renewal of `locks` time out during a commit of `seconds`, and then renews them again.
/// Returns how many connections the store opened meanwhile.
async fn reconnections(locks: &[&str], seconds: u32) -> u64 {
    let server = Postgres::start();
    let proxy = Proxy::before_stream(server.port());
    let clock = ManualClock::new();
    let store = manual_store(&url_behind(&proxy), &clock);

    let mut batch = Vec::new();
    for lock in locks {
        let (token, _) = take(&store, lock).await;
        batch.push(renewal(lock, token));
    }
    let connections = proxy.connections();

    server.sql(&format!(
        "CREATE SEQUENCE commits;
         CREATE FUNCTION slow() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN
             IF nextval('commits') = 1 THEN PERFORM pg_sleep({seconds}); END IF;
             RETURN NULL; END$$;
         CREATE CONSTRAINT TRIGGER slow AFTER UPDATE ON fencelock_locks
             INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION slow()"
    ));

    // The clock stands still until the commit has begun, so the renewal cannot time out earlier.
    let timeout = Duration::from_secs(1);
    let mut retry = store.renew(&batch, store.clock().now().saturating_add(timeout));
    assert!(rt::once(Pin::new(&mut retry)).await.is_none());
    wait_for(&server, "SELECT is_called FROM commits", "t");
    clock.advance(timeout);
    let _ = retry.await;

    // A read does not shorten the limit. The bound is below the 30 s that a long deadline allows.
    let read = rt::timeout(Duration::from_secs(20), inspect(&store, locks[0])).await;
    assert!(read.is_some(), "the store is still waiting for the commit");

    let renewed = store.renew(&batch, soon(&store)).await.unwrap().answer;
    assert!(renewed.iter().all(|lease| lease.remaining().is_some()), "{renewed:?}");

    proxy.connections() - connections
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_slow_commit_of_one_renewal_keeps_its_connection_needs_postgres() {
    assert_eq!(reconnections(&["job"], 3).await, 0);
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_slow_commit_of_several_renewals_keeps_its_connection_needs_postgres() {
    assert_eq!(reconnections(&["a", "b"], 3).await, 0);
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_hanging_commit_of_a_renewal_loses_its_connection_needs_extended_needs_postgres() {
    assert_ne!(reconnections(&["job"], 600).await, 0);
}
