//! Tests notifications, directly and through PgBouncer in transaction mode.

use fencelock_core::{Acquired, Inspection, Novelty, Released};
use fencelock_store::{Store, StoreErrorKind, conformance::Subscriber, rt};
use fencelock_testkit::{PgBouncer, Postgres};
use futures_util::future::join_all;

use crate::support::{
    acquire, enqueue, inspect, logged_problems, release, soon, store, take, wait_for, waiter,
};

const CONNECTIONS: &str =
    "SELECT count(*) FROM pg_stat_activity WHERE application_name = 'fencelock'";
const ADVISORY_LOCKS: &str = "SELECT count(*) FROM pg_locks WHERE locktype = 'advisory'";

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_client_uses_one_connection_for_any_number_of_waiters_needs_postgres() {
    let server = Postgres::start();
    let store = store(&server.url());
    let _ = take(&store, "job").await;
    let subscriptions = join_all((0..10).map(|_| Subscriber::listen(&store))).await;
    let listeners = subscriptions.iter().map(|(_, it)| it.listener).cycle();
    let waiters: Vec<_> = listeners.take(300).map(|it| waiter("job", Some(it))).collect();
    join_all(waiters.iter().map(|it| enqueue(&store, it))).await;
    assert_eq!(server.sql(CONNECTIONS).trim(), "1");
    drop(subscriptions);
    wait_for(&server, ADVISORY_LOCKS, "0");
    drop(store);
    wait_for(&server, CONNECTIONS, "0");
    assert_eq!(logged_problems(&server), [""; 0]);
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_lost_connection_breaks_its_subscription_and_skips_its_waiter_needs_extended_needs_postgres()
 {
    let server = Postgres::start();
    let store = store(&server.url());
    let (holder, _) = take(&store, "job").await;
    let (subscriber, lost) = Subscriber::listen(&store).await;
    enqueue(&store, &waiter("job", Some(lost.listener))).await;
    server.sql("SELECT pg_terminate_backend(pid) FROM pg_locks WHERE locktype = 'advisory'");
    subscriber.until("the subscription broke", |it| it.breaks() == 1).await;
    wait_for(&server, ADVISORY_LOCKS, "0");

    let (subscriber, subscription) = Subscriber::listen(&store).await;
    let next = waiter("job", Some(subscription.listener));
    assert_eq!(enqueue(&store, &next).await, 2);
    assert_eq!(release(&store, "job", holder).await, Released::Held);
    assert_eq!(subscriber.wait_for_grant(next.token).await.waiting, 0);
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_subscription_ends_with_its_runtime_needs_postgres() {
    let server = Postgres::start();
    let store = store(&server.url());
    let (subscriber, _subscription) = rt::block_on(Subscriber::listen(&store));
    assert_eq!(subscriber.breaks(), 1);
    wait_for(&server, ADVISORY_LOCKS, "0");
}

#[tokio::test]
#[ignore = "needs PgBouncer"]
async fn a_pooler_is_detected_and_keeps_no_session_state_needs_extended_needs_pgbouncer() {
    let server = Postgres::builder().setting("log_statement", "all").start();
    for round_robin in ["server_round_robin = 0", "server_round_robin = 1"] {
        let pooler = PgBouncer::start_with(&server, &[round_robin]);
        let store = store(&pooler.url());
        let error = store.listen(std::sync::Arc::new(Subscriber::default()), soon(&store)).await;
        assert_eq!(error.unwrap_err().kind(), StoreErrorKind::Unsupported);
        assert_eq!(server.sql(ADVISORY_LOCKS).trim(), "0");
    }
    assert!(!server.log().contains("LISTEN"));
}

#[tokio::test]
#[ignore = "needs PgBouncer"]
async fn a_pooler_in_session_mode_delivers_wakeups_needs_pgbouncer() {
    let server = Postgres::start();
    let pooler = PgBouncer::start_with(&server, &["pool_mode = session"]);
    let store = store(&pooler.url());
    let (holder, _) = take(&store, "job").await;
    let (subscriber, subscription) = Subscriber::listen(&store).await;
    let next = waiter("job", Some(subscription.listener));
    enqueue(&store, &next).await;
    assert_eq!(release(&store, "job", holder).await, Released::Held);
    subscriber.wait_for_grant(next.token).await;
}

#[tokio::test]
#[ignore = "needs PgBouncer"]
async fn pooled_and_direct_waiters_are_served_in_order_needs_pgbouncer() {
    let server = Postgres::start();
    let pooler =
        PgBouncer::start_with(&server, &["default_pool_size = 2", "server_round_robin = 1"]);
    let pooled: Vec<_> = (0..6).map(|_| store(&pooler.url())).collect();
    let direct = store(&server.url());
    let (subscriber, subscription) = Subscriber::listen(&direct).await;
    let (holder, first) = take(&pooled[0], "job").await;
    let waiters: Vec<_> = pooled.iter().map(|it| (it, waiter("job", None))).collect();
    for (position, (store, request)) in (1..).zip(&waiters) {
        assert_eq!(enqueue(store, request).await, position);
    }
    let last = waiter("job", Some(subscription.listener));
    enqueue(&direct, &last).await;
    assert_eq!(release(&pooled[0], "job", holder).await, Released::Held);

    let mut fencing_token = first.fence.token();
    for turn in 0..waiters.len() {
        let polls = join_all(waiters[turn..].iter().map(|(store, it)| acquire(store, it))).await;
        let mut polls = polls.into_iter().map(Result::unwrap);
        let Some(Acquired::Granted(grant)) = polls.next() else { panic!("{turn} was passed over") };
        assert!(polls.all(|it| matches!(it, Acquired::Queued(_))));
        assert!(grant.novelty == Novelty::Repeated && grant.fence.token() > fencing_token);
        fencing_token = grant.fence.token();
        assert_eq!(release(waiters[turn].0, "job", waiters[turn].1.token).await, Released::Held);
    }
    assert!(subscriber.wait_for_grant(last.token).await.fencing_token > fencing_token);
    assert!(matches!(inspect(&pooled[0], "job").await, Inspection::Held(_)));
    assert_eq!(logged_problems(&server), [""; 0]);
}

#[tokio::test]
#[ignore = "needs PgBouncer"]
async fn notifications_can_bypass_a_pooler_needs_extended_needs_pgbouncer() {
    let (server, stranger) = (Postgres::start(), Postgres::start());
    let pooler = PgBouncer::start(&server);
    let notified_by =
        |port| store(&format!("{}?notify_host=127.0.0.1&notify_port={port}", pooler.url()));
    let store = notified_by(server.port());
    let (holder, _) = take(&store, "job").await;
    let (subscriber, subscription) = Subscriber::listen(&store).await;
    let next = waiter("job", Some(subscription.listener));
    enqueue(&store, &next).await;
    assert_eq!(release(&store, "job", holder).await, Released::Held);
    subscriber.wait_for_grant(next.token).await;

    for store in [stranger.port(), pooler.port()].map(notified_by) {
        let error = store.listen(std::sync::Arc::new(Subscriber::default()), soon(&store)).await;
        assert!(error.unwrap_err().to_string().contains("notify_host"));
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn notifications_leave_the_last_connection_to_a_holder_needs_postgres() {
    let server = Postgres::start();
    server.sql("CREATE ROLE app LOGIN CONNECTION LIMIT 2");
    server.sql("CREATE DATABASE shop OWNER app");
    let url = format!("{}?user=app&dbname=shop", server.url());
    let listener = store(&format!("{url}&notify_port={}", server.port()));
    let _ = take(&listener, "job").await;
    let sink = std::sync::Arc::new(Subscriber::default());
    let error = listener.listen(sink, soon(&listener)).await.unwrap_err();
    assert!(error.to_string().contains("no connection to spare"), "{error}");
    wait_for(&server, "SELECT count(*) FROM pg_stat_activity WHERE usename = 'app'", "1");
    let _ = take(&store(&url), "other").await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn only_the_waiters_of_other_clients_need_a_notification_needs_postgres() {
    let server = Postgres::builder().setting("log_statement", "all").start();
    let (own, other) = (store(&server.url()), store(&server.url()));
    for (lock, waiting, is_notified) in [("a", &own, false), ("b", &other, true)] {
        let (holder, _) = take(&own, lock).await;
        let (subscriber, subscription) = Subscriber::listen(waiting).await;
        let next = waiter(lock, Some(subscription.listener));
        enqueue(waiting, &next).await;
        assert_eq!(release(&own, lock, holder).await, Released::Held);
        subscriber.wait_for_grant(next.token).await;
        assert_eq!(server.log().contains("pg_notify"), is_notified);
    }
}
