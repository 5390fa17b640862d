//! Tests requests that take long to reach their row.

use std::time::Duration;

use fencelock_core::{Acquired, Inspection, Released};
use fencelock_store::{ManualClock, Store, conformance::Subscriber};
use fencelock_testkit::{Postgres, Proxy};

use crate::support::{
    inspect, locking_transactions, manual_store, release, renewal, soon, store_behind, take, waiter,
};

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn an_entry_lasts_from_the_submission_of_its_request_needs_postgres() {
    let (server, clock) = (Postgres::start(), ManualClock::new());
    let store = manual_store(&server.url(), &clock);
    let (_subscriber, subscription) = Subscriber::listen(&store).await;
    for (lock, later, is_skipped) in [("a", 5, false), ("b", 7, true)] {
        let (holder, _) = take(&store, lock).await;
        let mut request = waiter(lock, Some(subscription.listener));
        request.place.as_mut().unwrap().live = Duration::from_secs(9);
        let call = store.acquire(&request, soon(&store));
        clock.advance(Duration::from_secs(3));
        assert!(matches!(call.await.unwrap().answer, Acquired::Queued(_)));
        clock.advance(Duration::from_secs(later));
        assert_eq!(release(&store, lock, holder).await, Released::Held);
        assert_eq!(matches!(inspect(&store, lock).await, Inspection::Free { .. }), is_skipped);
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn renewals_return_to_one_statement_on_a_slower_route_needs_postgres() {
    let server = Postgres::builder().setting("log_statement", "all").start();
    let proxy = Proxy::before_stream(server.port());
    let store = store_behind(&proxy);
    let mut batch = [renewal("job", take(&store, "job").await.0)];
    batch[0].mode = Some(fencelock_core::Mode::Exclusive);
    proxy.delay_replies(Duration::from_millis(150));
    // The first renewal still has the server's time from a prompt reply.
    for round in 0..10 {
        let before = locking_transactions(&server);
        let _ = store.renew(&batch, soon(&store)).await.unwrap();
        if round > 0 && locking_transactions(&server) == before {
            return;
        }
    }
    panic!("every renewal locked its row");
}
