//! Tests the requests that are written in one round trip, from a remembered row.

use std::time::Duration;

use fencelock_core::{Acquired, ForceReleaseRequest, Inspection, NotHeld, Released, Renewed, Ttl};
use fencelock_postgres::PostgresStore;
use fencelock_store::{ManualClock, Store, rt};
use fencelock_testkit::{PgBouncer, Postgres};

use crate::support::{
    Path, acquire, enqueue, inspect, locking_transactions, logged_problems, manual_store, name,
    release, renewal, request, soon, store, take, take_by, waiter,
};

async fn renew(store: &PostgresStore, token: fencelock_core::Token) -> Renewed {
    store.renew(&[renewal("job", token)], soon(store)).await.unwrap().answer.remove(0)
}

#[tokio::test]
#[ignore = "needs PgBouncer"]
async fn an_uncontended_lock_takes_one_round_trip_for_each_request_needs_extended_needs_pgbouncer()
{
    let server = Postgres::builder().setting("log_statement", "all").start();
    let pooler = PgBouncer::start(&server);
    for url in [server.url(), pooler.url()] {
        let store = store(&url);
        // A request that the machine delays falls back, so look for one whole cycle.
        let mut counts = Vec::new();
        for _ in 0..20 {
            let before = locking_transactions(&server);
            let (token, _) = take(&store, "job").await;
            assert!(renew(&store, token).await.remaining().is_some());
            assert_eq!(release(&store, "job", token).await, Released::Held);
            counts.push(locking_transactions(&server) - before);
        }
        assert!(counts[0] > 0 && counts[10..].contains(&0), "{counts:?}");
    }
    assert_eq!(logged_problems(&server), [""; 0]);
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_wraparound_warning_is_no_cancelled_commit_needs_postgres() {
    let server =
        Postgres::builder().setting("wal_level", "logical").setting("log_statement", "all").start();
    let store = store(&server.url());
    assert!(store.create_table(soon(&store)).await.unwrap());
    // An unused slot keeps vacuum from curing the server.
    server.sql("SELECT pg_create_logical_replication_slot('unused', 'pgoutput')");
    server.approach_wraparound();
    let _ = take_by(Path::OneStatement, &server, &store, "job").await;
    assert!(server.log().contains("must be vacuumed"));
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn the_reported_time_is_what_remains_in_the_table_needs_extended_needs_postgres() {
    let server = Postgres::start();
    let store = store(&server.url());
    let assert_ends = |at: Option<fencelock_core::StoreTime>, remaining: Duration| {
        let end = server
            .sql("SELECT (extract(epoch FROM expires_at) * 1e6)::bigint FROM fencelock_locks");
        assert_eq!(at.unwrap().saturating_add(remaining).as_micros().to_string(), end);
    };
    for _ in 0..4 {
        let request = request("job");
        let reply = store.acquire(&request, soon(&store)).await.unwrap();
        let Acquired::Granted(grant) = reply.answer else { panic!("the lock is busy") };
        assert_ends(reply.at, grant.remaining);
        let reply = store.renew(&[renewal("job", request.token)], soon(&store)).await.unwrap();
        assert_ends(reply.at, reply.answer[0].remaining().unwrap());
        assert_eq!(release(&store, "job", request.token).await, Released::Held);
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_changed_or_deleted_row_is_read_again_needs_postgres() {
    let server = Postgres::start();
    let (store, other) = (store(&server.url()), store(&server.url()));
    let (token, _) = take(&store, "job").await;
    let _ =
        other.force_release(&ForceReleaseRequest::new(name("job")), soon(&other)).await.unwrap();
    let (thief, _) = take(&other, "job").await;
    assert_eq!(renew(&store, token).await, Renewed::NotHeld(NotHeld::Taken));

    assert_eq!(release(&other, "job", thief).await, Released::Held);
    let (token, _) = take(&store, "job").await;
    assert!(matches!(acquire(&other, &request("job")).await.unwrap(), Acquired::Busy(_)));

    let next = waiter("job", None);
    enqueue(&other, &next).await;
    assert_eq!(release(&store, "job", token).await, Released::Held);
    assert!(matches!(inspect(&store, "job").await, Inspection::Held(_)), "the waiter has it");

    assert!(renew(&other, next.token).await.remaining().is_some());
    server.sql("DELETE FROM fencelock_locks");
    assert!(matches!(renew(&other, next.token).await, Renewed::NotHeld(_)));
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_clock_step_neither_revives_nor_ends_a_lease_needs_postgres() {
    let server = Postgres::builder().clock().start();
    let store = store(&server.url());
    let (token, _) = take(&store, "job").await;
    server.clock().advance(Duration::from_secs(3_600));
    assert!(matches!(renew(&store, token).await, Renewed::NotHeld(_)));

    let mut brief = request("job");
    brief.ttl = Ttl::from_millis(100).unwrap();
    assert!(matches!(acquire(&store, &brief).await.unwrap(), Acquired::Granted(_)));
    server.clock().step_back(Duration::from_secs(3_600));
    rt::sleep(Duration::from_millis(200)).await;
    assert!(matches!(acquire(&store, &request("job")).await.unwrap(), Acquired::Busy(_)));
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_last_renewal_gets_its_whole_ttl_needs_postgres() {
    let server = Postgres::start();
    let store = store(&server.url());
    let (token, _) = take(&store, "job").await;
    let mut last = [renewal("job", token)];
    last[0].unattended = true;
    for _ in 0..5 {
        let reply = store.renew(&last, soon(&store)).await.unwrap();
        assert_eq!(reply.answer[0].remaining(), Some(last[0].ttl.as_duration()));
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn an_acquire_near_its_deadline_reads_the_time_needs_postgres() {
    let server = Postgres::builder().setting("log_statement", "all").start();
    let store = manual_store(&server.url(), &ManualClock::new());
    let now = store.connect(soon(&store)).await.unwrap().at.unwrap();
    for _ in 0..5 {
        let (mut request, before) = (request("job"), locking_transactions(&server));
        request.deadline = Some(now.saturating_add(Duration::from_millis(1)));
        assert!(matches!(acquire(&store, &request).await.unwrap(), Acquired::Granted(_)));
        assert!(locking_transactions(&server) > before);
        assert_eq!(release(&store, "job", request.token).await, Released::Held);
    }
}
