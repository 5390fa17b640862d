//! Tests waiters behind a pooler, which poll.

use std::time::Duration;

use fencelock_core::{AcquireRequest, Acquired, EnqueueRequest, Released};
use fencelock_store::{ManualClock, Store};
use fencelock_testkit::{PgBouncer, Postgres};

use crate::support::{
    acquire, after, enqueue, locking_transactions, manual_store, release, request, store, take,
    wait_for, waiter,
};

const LIVE: Duration = Duration::from_secs(1);

fn poller() -> AcquireRequest {
    let mut request = waiter("job", None);
    request.place = Some(EnqueueRequest::new(request.ttl, LIVE));
    request
}

#[tokio::test]
#[ignore = "needs PgBouncer"]
async fn most_polls_only_read_and_no_entry_lapses_needs_extended_needs_pgbouncer() {
    let server = Postgres::builder().setting("log_statement", "all").start();
    let (pooler, clock) = (PgBouncer::start(&server), ManualClock::new());
    let store = manual_store(&pooler.url(), &clock);
    let (mut holder, _) = take(&store, "job").await;
    let waiters: Vec<_> = (0..20).map(|_| poller()).collect();
    let mut before = 0;
    for round in 0..=10 {
        for (position, request) in (1..).zip(&waiters) {
            assert_eq!(enqueue(&store, request).await, position);
        }
        if round == 0 {
            before = locking_transactions(&server);
        }
        clock.advance(LIVE / 4);
    }
    let writes = locking_transactions(&server) - before;
    assert!((1..=10).contains(&writes), "{writes} of 200 polls locked the row");

    // Each entry lasts for as long as its last poll asked.
    clock.advance(LIVE * 3 / 4 - Duration::from_millis(1));
    for request in &waiters {
        assert_eq!(release(&store, "job", holder).await, Released::Held);
        let Acquired::Granted(grant) = acquire(&store, request).await.unwrap() else {
            panic!("a waiter was passed over")
        };
        assert_eq!(grant.novelty, fencelock_core::Novelty::Repeated);
        holder = request.token;
    }
}

#[tokio::test]
#[ignore = "needs PgBouncer"]
async fn a_poll_takes_an_expired_lock_and_skips_a_dead_waiter_needs_pgbouncer() {
    let server = Postgres::start();
    let (pooler, clock) = (PgBouncer::start(&server), ManualClock::new());
    let store = manual_store(&pooler.url(), &clock);
    let _ = take(&store, "job").await;
    clock.advance(Duration::from_secs(598));
    enqueue(&store, &poller()).await;
    let next = poller();
    assert_eq!(enqueue(&store, &next).await, 2);
    clock.advance(Duration::from_secs(2));
    assert!(matches!(acquire(&store, &next).await.unwrap(), Acquired::Granted(_)));
    let other = manual_store(&server.url(), &clock);
    assert!(matches!(acquire(&other, &request("job")).await.unwrap(), Acquired::Busy(_)));
}

#[tokio::test]
#[ignore = "needs PgBouncer"]
async fn the_last_poll_of_a_wait_ends_its_entry_needs_pgbouncer() {
    let server = Postgres::start();
    let (pooler, clock) = (PgBouncer::start(&server), ManualClock::new());
    let store = manual_store(&pooler.url(), &clock);
    let ((holder, _), mut waiter) = (take(&store, "job").await, poller());
    enqueue(&store, &waiter).await;
    waiter.place.as_mut().unwrap().live = Duration::ZERO;
    enqueue(&store, &waiter).await;
    clock.advance(Duration::from_millis(1));
    assert_eq!(release(&store, "job", holder).await, Released::Held);
    assert!(matches!(acquire(&store, &request("job")).await.unwrap(), Acquired::Granted(_)));
}

#[tokio::test]
#[ignore = "needs PgBouncer"]
async fn a_full_pool_is_named_and_keeps_waiters_waiting_needs_pgbouncer() {
    let server = Postgres::start();
    let pooler = PgBouncer::start_with(&server, &["default_pool_size = 1"]);
    let connected = store(&pooler.url());
    let _ = take(&connected, "first").await;
    let mut psql = std::process::Command::new(server.psql().get_program());
    psql.args(["-X", "-d", &pooler.url(), "-c", "SELECT pg_sleep(60)"]);
    let _application = fencelock_testkit::Process::spawn(psql);
    wait_for(&server, "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'", "1");
    for store in [connected, store(&pooler.url())] {
        let error = store.acquire(&request("job"), after(LIVE / 2)).await.unwrap_err();
        assert!(error.to_string().contains("pool may be full") && error.is_partial(), "{error}");
    }
    let impatient = store(&format!("{}?connect_timeout=2", pooler.url()));
    let error = acquire(&impatient, &request("job")).await.unwrap_err();
    assert!(error.is_transient() && error.is_partial(), "{error}");
}

#[tokio::test]
#[ignore = "needs PgBouncer"]
async fn a_poolers_own_timeout_keeps_waiters_waiting_needs_pgbouncer() {
    let server = Postgres::start();
    let pooler =
        PgBouncer::start_with(&server, &["default_pool_size = 1", "query_wait_timeout = 1"]);
    let mut psql = std::process::Command::new(server.psql().get_program());
    psql.args(["-X", "-d", &pooler.url(), "-c", "SELECT pg_sleep(60)"]);
    let _application = fencelock_testkit::Process::spawn(psql);
    wait_for(&server, "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'", "1");
    let store = store(&pooler.url());
    // The second request shows that the first did not start the pause for a crowded server.
    for _ in 0..2 {
        let error = acquire(&store, &poller()).await.unwrap_err();
        assert!(error.is_partial() && error.to_string().contains("can't serve"), "{error}");
    }
}
