//! Tests requests that share a transaction, and transactions that wait for each other.

use std::{
    sync::{Arc, Mutex, mpsc},
    time::Duration,
};

use fencelock_core::{
    Acquired, InspectRequest, Inspection, ListRequest, Names, ReleaseRequest, Released, Renewed,
};
use fencelock_store::{Outcome, Store, rt};
use fencelock_testkit::{Postgres, eventually};
use futures_util::{
    FutureExt as _,
    future::{join, join_all},
};

use crate::support::{
    OpenTransaction, PATIENCE, acquire, after, inspect, locking_transactions, logged_problems,
    name, relay, release, renewal, request, soon, store, take, wait_for, waiter,
};

const LOCK_ROW: &str = "SELECT FROM fencelock_locks WHERE name = 'stuck' FOR UPDATE";

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn waiting_requests_share_a_commit_needs_postgres() {
    let server = Postgres::start();
    let store = store(&server.url());
    let _ = take(&store, "first").await;
    let requests: Vec<_> = (0..100).map(|index| request(&format!("job:{index}"))).collect();
    let mut calls: Vec<_> = requests.iter().map(|it| store.acquire(it, soon(&store))).collect();
    // The worker takes some requests at once, and finds all the others waiting when it returns.
    server.freeze();
    for call in &mut calls {
        assert!(rt::once(std::pin::Pin::new(call)).await.is_none());
    }
    server.thaw();
    for reply in join_all(calls).await {
        assert!(matches!(reply.unwrap().answer, Acquired::Granted(_)));
    }
    let commits = "SELECT count(DISTINCT xmin::text) FROM fencelock_locks WHERE name <> 'first'";
    assert!(matches!(server.sql(commits).trim(), "1" | "2"));
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn overlapping_sets_neither_deadlock_nor_log_errors_needs_postgres() {
    // A role's stricter isolation level would turn contention into serialisation failures.
    let server =
        Postgres::builder().setting("default_transaction_isolation", "serializable").start();
    let client = async |offset: usize| {
        let store = store(&server.url());
        let mut granted = 0;
        for round in 0..40 {
            let mut request = request("unused");
            let names = [3, 2, 0].map(|step| name(&format!("n{}", (offset + round + step) % 9)));
            request.names = Names::new(names).unwrap();
            if let Acquired::Granted(_) = acquire(&store, &request).await.unwrap() {
                let release = ReleaseRequest::new(request.names, request.token);
                let released = store.release(&release, soon(&store)).await.unwrap();
                assert_eq!(released.answer, Released::Held);
                granted += 1;
            }
        }
        store.close().await;
        granted
    };
    assert!(join_all((0..4).map(client)).await.into_iter().sum::<u32>() > 0);
    assert_eq!(logged_problems(&server), [""; 0]);
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_stuck_row_does_not_fail_the_other_renewals_of_its_batch_needs_postgres() {
    let server = Postgres::start();
    let store = store(&server.url());
    let mut batch = Vec::new();
    for lock in ["before", "stuck", "two after"] {
        batch.push(renewal(lock, take(&store, lock).await.0));
    }
    let renew = async || store.renew(&batch, soon(&store)).await.unwrap().answer;
    let blocker = OpenTransaction::after(&server, LOCK_ROW);
    for _ in 0..5 {
        let answers = renew().await;
        let extended: Vec<_> = answers.iter().map(|it| it.remaining().is_some()).collect();
        assert_eq!((extended, &answers[1]), (vec![true, false, true], &Renewed::Unknown));
        rt::sleep(Duration::from_millis(30)).await;
    }
    assert_eq!(server.log().matches("lock timeout").count(), 1, "the batch waited only once");
    drop(blocker);
    assert_eq!(release(&store, "stuck", batch[1].token).await, Released::Held);
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn requests_for_a_stuck_row_wait_in_order_while_others_proceed_needs_extended_needs_postgres()
{
    let server = Postgres::start();
    let store = store(&server.url());
    assert_eq!(release(&store, "stuck", take(&store, "stuck").await.0).await, Released::Held);
    let blocker = OpenTransaction::after(&server, LOCK_ROW);

    let late = request("stuck");
    let error = store.acquire(&late, after(Duration::from_secs(3))).await.unwrap_err();
    assert_eq!(error.outcome(), Outcome::NotDone);
    assert!(error.to_string().contains("another transaction"), "{error}");

    let patient = request("stuck");
    let cycle = join(acquire(&store, &patient), release(&store, "stuck", patient.token));
    let bystander = async {
        let _ = take(&store, "other").await;
        assert!(matches!(inspect(&store, "stuck").await, Inspection::Free { .. }));
        drop(blocker);
    };
    let ((granted, released), ()) = join(cycle, bystander).await;
    assert!(matches!(granted.unwrap(), Acquired::Granted(_)));
    assert_eq!(released, Released::Held);
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn an_uncommitted_insert_does_not_stop_renewals_needs_postgres() {
    let server = Postgres::start();
    let store = store(&server.url());
    let batch = [renewal("held", take(&store, "held").await.0)];
    let blocker = OpenTransaction::after(&server, "INSERT INTO fencelock_locks VALUES ('stuck')");
    let bystander = async {
        for _ in 0..3 {
            let renewed = store.renew(&batch, soon(&store)).await.unwrap().answer;
            assert!(renewed[0].remaining().is_some(), "{renewed:?}");
        }
        drop(blocker);
    };
    let _ = join(take(&store, "stuck"), bystander).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn an_uncommitted_insert_does_not_starve_new_names_needs_postgres() {
    let server = Postgres::start();
    let store = store(&server.url());
    let _ = take(&store, "first").await;
    let blocker = OpenTransaction::after(&server, "INSERT INTO fencelock_locks VALUES ('stuck')");
    let requests = ["before", "stuck", "after"].map(request);
    let mut calls = requests.each_ref().map(|it| store.acquire(it, soon(&store)));
    // The requests form at most two batches, so the stuck one shares its batch.
    server.freeze();
    for call in &mut calls {
        assert!(rt::once(std::pin::Pin::new(call)).await.is_none());
    }
    server.thaw();
    let [before, stuck, after] = calls;
    for reply in join_all([before, after]).await {
        assert!(matches!(reply.unwrap().answer, Acquired::Granted(_)));
    }
    drop(blocker);
    assert!(matches!(stuck.await.unwrap().answer, Acquired::Granted(_)));
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_lease_starts_after_the_wait_for_its_row_needs_postgres() {
    let server = Postgres::start();
    let store = store(&server.url());
    assert_eq!(release(&store, "stuck", take(&store, "stuck").await.0).await, Released::Held);
    let blocker = OpenTransaction::after(&server, LOCK_ROW);
    let request = request("stuck");
    let mut call = store.acquire(&request, soon(&store));
    assert!(rt::once(std::pin::Pin::new(&mut call)).await.is_none());
    // After its lock timeout, the request waits in the client instead.
    eventually(PATIENCE, "the request waits", || {
        server.sql("SELECT count(*) FROM pg_locks WHERE NOT granted") == "1"
            || server.log().contains("lock timeout")
    });
    let unblocked = rt::wall_now();
    drop(blocker);
    assert!(call.await.unwrap().at.unwrap() >= unblocked);
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn reads_of_a_locked_table_leave_no_backend_waiting_needs_extended_needs_postgres() {
    let server = Postgres::start();
    let store = store(&server.url());
    let _ = take(&store, "job").await;
    let blocker = OpenTransaction::after(&server, "LOCK TABLE fencelock_locks");
    let by = || after(Duration::from_secs(1));
    store.inspect(&InspectRequest::new(name("job")), by()).await.unwrap_err();
    store.list(&ListRequest::new(""), by()).await.unwrap_err();
    wait_for(&server, "SELECT count(*) FROM pg_locks WHERE NOT granted", "0");
    drop(blocker);
    assert!(matches!(inspect(&store, "job").await, Inspection::Held(_)));
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn only_a_release_joins_a_transaction_that_has_begun_needs_postgres() {
    let server = Postgres::builder().setting("log_statement", "all").start();
    let (gate, (sent, was_sent)) = (Arc::new(Mutex::new(())), mpsc::channel());
    let relays_gate = Arc::clone(&gate);
    let store = store(&relay(server.port(), move |_| {
        if relays_gate.try_lock().is_err() {
            let _ = sent.send(());
            drop(relays_gate.lock());
        }
    }));
    let (holder, _) = take(&store, "job").await;
    // This follows any housekeeping after the acquire.
    let _ = inspect(&store, "job").await;
    let (before, by) = (locking_transactions(&server), soon(&store));
    let (first, second) = (waiter("job", None), waiter("job", None));
    let request = ReleaseRequest::new(name("job"), holder);
    let mut early = store.acquire(&first, by);
    let mut late = join(store.acquire(&second, by), store.release(&request, by));
    {
        let _closed = gate.lock().unwrap();
        assert!((&mut early).now_or_never().is_none());
        was_sent.recv_timeout(PATIENCE).unwrap();
        assert!((&mut late).now_or_never().is_none());
    }
    let (early, (late, released)) = join(early, late).await;
    let released = released.unwrap();
    assert_eq!((released.answer, released.at), (Released::Held, None));
    assert!(early.unwrap().at < late.unwrap().at);
    assert_eq!(locking_transactions(&server) - before, 2);
    assert!(matches!(acquire(&store, &first).await.unwrap(), Acquired::Granted(_)));
}
