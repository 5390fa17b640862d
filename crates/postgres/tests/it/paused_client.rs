//! Tests a client that stops between the two round trips of a transaction.

use std::{
    sync::{Arc, Mutex, mpsc},
    time::Duration,
};

use fencelock_core::{Inspection, Released, Renewed};
use fencelock_store::{Store, rt};
use fencelock_testkit::{PgBouncer, Postgres, Proxy, eventually};

use crate::support::{
    OpenTransaction, PATIENCE, after, find, inspect, locking_request, relay, release, renewal,
    request, soon, store, store_behind, take, warm_up,
};

/// Returns a URL whose first write of rows is held until the sender is dropped, and a receiver that
/// reports that write. To the server, this is a client that was paused after it had read its rows.
fn pausing_url(port: u16, change: fn(&mut [u8])) -> (String, mpsc::Receiver<()>, mpsc::Sender<()>) {
    let ((paused, is_paused), (resume, resumed)) = (mpsc::channel(), mpsc::channel());
    let resumed = Arc::new(Mutex::new(resumed));
    let url = relay(port, move |bytes| {
        change(bytes);
        if find(bytes, "excluded.holder").is_some() {
            let _ = paused.send(());
            let _ = resumed.lock().unwrap().recv();
        }
    });
    (url, is_paused, resume)
}

/// This stands in for YugabyteDB, which takes no row lock if the update's condition is false.
#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn exclusion_holds_without_row_locks_needs_postgres() {
    let server = Postgres::start();
    let other = store(&server.url());
    for lock in ["a", "b"] {
        assert_eq!(release(&other, lock, take(&other, lock).await.0).await, Released::Held);
    }
    let (url, is_paused, resume) = pausing_url(server.port(), |bytes| {
        for (old, new) in [
            ("DO UPDATE SET holder = NULL WHERE false", "DO NOTHING"),
            ("idle_in_transaction_session_timeout", "fencelock.unused"),
        ] {
            while let Some(start) = find(bytes, old) {
                bytes[start..][..old.len()]
                    .copy_from_slice(format!("{new:0$}", old.len()).as_bytes());
            }
        }
    });
    let (slow, mut both) = (store(&url), request("a"));
    both.names = fencelock_core::Names::new(["a", "b"].map(crate::support::name)).unwrap();
    let mut call = slow.acquire(&both, soon(&slow));
    assert!(rt::once(std::pin::Pin::new(&mut call)).await.is_none());
    is_paused.recv_timeout(PATIENCE).unwrap();
    let (_, grant) = take(&other, "b").await;
    drop(resume);

    let error = call.await.unwrap_err();
    assert!(error.to_string().contains("did not see, lock or write"), "{error}");
    assert!(matches!(inspect(&other, "a").await, Inspection::Free { .. }));
    let Inspection::Held(holder) = inspect(&other, "b").await else { panic!("the lock is free") };
    assert_eq!(holder.fencing_token, grant.fence.token());
}

async fn assert_overtaken(server: &Postgres, port: u16) {
    let other = store(&server.url());
    assert_eq!(release(&other, "job", take(&other, "job").await.0).await, Released::Held);
    let (url, is_paused, resume) = pausing_url(port, |_| ());
    let slow = store(&url);
    let request = request("job");
    let mut call = slow.acquire(&request, soon(&slow));
    assert!(rt::once(std::pin::Pin::new(&mut call)).await.is_none());
    is_paused.recv_timeout(PATIENCE).unwrap();

    let (_, grant) = take(&other, "job").await;
    assert!(server.log().contains("idle-in-transaction timeout"));
    drop(resume);
    assert!(call.await.unwrap_err().is_transient());
    let Inspection::Held(holder) = inspect(&other, "job").await else { panic!("the lock is free") };
    assert_eq!(holder.fencing_token, grant.fence.token());
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn its_rows_are_freed_and_its_write_is_lost_needs_postgres() {
    let server = Postgres::start();
    assert_overtaken(&server, server.port()).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_slow_start_does_not_prolong_the_idle_timeout_needs_postgres() {
    let server = Postgres::builder().setting("log_statement", "all").start();
    let _ = take(&store(&server.url()), "first").await;
    let proxy = Proxy::before_stream(server.port());
    proxy.delay_replies(Duration::from_millis(200));
    let query = "sslmode=disable&connect_timeout=60";
    let store = store(&format!("postgres://postgres@{}/postgres?{query}", proxy.addr()));
    let _ = inspect(&store, "job").await;
    proxy.heal();
    warm_up(&store).await;
    let log = server.log();
    let (_, last) = log.rsplit_once("idle_in_transaction_session_timeout = ").unwrap();
    assert_eq!(last.split([';', '\n']).next(), Some("500"));
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_slower_route_does_not_end_the_connection_of_a_holder_needs_postgres() {
    let server = Postgres::start();
    let proxy = Proxy::before_stream(server.port());
    let store = store_behind(&proxy);
    let mut renewals = Vec::new();
    for lock in ["a", "b"] {
        let (token, _) = take(&store, lock).await;
        renewals.push(renewal(lock, token));
    }
    proxy.delay_replies(Duration::from_millis(800));
    let _ = store.renew(&renewals, soon(&store)).await.unwrap();
    let _ = take(&store, "c").await;
    assert_eq!(proxy.connections(), 1);
}

#[tokio::test]
#[ignore = "needs PgBouncer"]
async fn its_rows_are_freed_and_its_write_is_lost_needs_pgbouncer() {
    let server = Postgres::start();
    assert_overtaken(&server, PgBouncer::start(&server).port()).await;
}

async fn assert_connection_outlasts_a_timeout(port: u16) {
    let proxy = Proxy::before_stream(port);
    let store = store_behind(&proxy);
    let (holder, _) = take(&store, "held").await;
    // This follows any housekeeping after the acquire.
    let _ = inspect(&store, "held").await;
    proxy.delay_replies(Duration::from_millis(1_100));
    store.acquire(&locking_request("new"), after(Duration::from_secs(1))).await.unwrap_err();
    assert_eq!(release(&store, "held", holder).await, Released::Held);
    assert_eq!(proxy.connections(), 1);
}

#[tokio::test]
#[ignore = "needs PgBouncer"]
async fn an_acquire_that_meets_a_slower_route_keeps_its_connection_needs_pgbouncer() {
    let server = Postgres::start();
    assert_connection_outlasts_a_timeout(server.port()).await;
    assert_connection_outlasts_a_timeout(PgBouncer::start(&server).port()).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_client_without_replies_soon_stops_keeping_its_rows_needs_postgres() {
    let server = Postgres::builder().setting("log_statement", "all").start();
    let proxy = Proxy::before_stream(server.port());
    let store = store_behind(&proxy);
    warm_up(&store).await;
    let _ = inspect(&store, "job").await;
    let (before, request) = (server.log().len(), locking_request("job"));
    proxy.delay_replies(PATIENCE);
    let mut call = store.acquire(&request, soon(&store));
    assert!(rt::once(std::pin::Pin::new(&mut call)).await.is_none());
    let log = || server.log().split_off(before);
    eventually(PATIENCE, "the server ends it", || log().contains("idle-in-transaction timeout"));
    assert!(log().matches("statement: \n").count() <= 6, "{}", log());
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_locked_row_on_a_slower_route_does_not_end_the_connection_needs_postgres() {
    let server = Postgres::start();
    let _ = take(&store(&server.url()), "stuck").await;
    let proxy = Proxy::before_stream(server.port());
    let store = store_behind(&proxy);
    let _ = inspect(&store, "job").await;
    let _locker = OpenTransaction::after(&server, "SELECT FROM fencelock_locks FOR UPDATE");
    proxy.delay_replies(Duration::from_millis(1_050));
    store.acquire(&request("stuck"), after(Duration::from_secs(1))).await.unwrap_err();
    let _ = inspect(&store, "job").await;
    assert_eq!(proxy.connections(), 1);
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_renewal_on_a_slower_route_succeeds_once_its_row_is_unlocked_needs_extended_needs_postgres()
 {
    let server = Postgres::builder().setting("log_statement", "all").start();
    let proxy = Proxy::before_stream(server.port());
    let store = store_behind(&proxy);
    warm_up(&store).await;
    let (token, _) = take(&store, "job").await;
    let renewals = [renewal("job", token)];
    let _ = inspect(&store, "job").await;
    let locker = OpenTransaction::after(&server, "SELECT FROM fencelock_locks FOR UPDATE");
    proxy.delay_replies(Duration::from_millis(1_600));
    let mut call = store.renew(&renewals, soon(&store));
    assert!(rt::once(std::pin::Pin::new(&mut call)).await.is_none());
    eventually(PATIENCE, "the client finds the row locked", || {
        server.log().split_once("AS locker").is_some_and(|(_, later)| later.contains("COMMIT"))
    });
    drop(locker);
    let answer = call.await.unwrap().answer;
    assert!(matches!(answer[..], [Renewed::Extended { .. }]), "{answer:?}");
    assert_eq!(proxy.connections(), 1);
}
