//! Tests the statement that inserts the row of a name which the client has not seen.

use std::{pin::Pin, time::Duration};

use fencelock_core::{Acquired, Inspection, Novelty, ReleaseRequest, Released, Retain};
use fencelock_store::{ManualClock, Outcome, Store, rt};
use fencelock_testkit::{PgBouncer, Postgres, Proxy, eventually};
use futures_util::future::join_all;

use crate::support::{
    OpenTransaction, PATIENCE, Path, acquire, after, inspect, manual_store, name, ready, release,
    request, soon, store, store_behind, take, wait_for,
};

const BLOCKED: &str = "SELECT count(*) FROM pg_stat_activity WHERE wait_event_type = 'Lock'";

fn logging_server() -> Postgres {
    Postgres::builder().setting("log_statement", "all").start()
}

#[tokio::test]
#[ignore = "needs PgBouncer"]
async fn one_of_several_simultaneous_inserts_is_granted_needs_extended_needs_pgbouncer() {
    let server = Postgres::start();
    let pooler = PgBouncer::start(&server);
    let mut stores = Vec::new();
    for url in [server.url(), server.url(), pooler.url(), pooler.url()] {
        stores.push(ready(store(&url)).await);
    }

    for round in 0..200 {
        let lock = format!("order:{round}");
        let calls = stores.iter().map(async |store| acquire(store, &request(&lock)).await.unwrap());
        let answers = join_all(calls).await;

        let granted = answers.iter().filter(|it| matches!(it, Acquired::Granted(_))).count();
        let busy = answers.iter().filter(|it| matches!(it, Acquired::Busy(_))).count();
        assert_eq!((granted, busy), (1, 3), "{answers:?}");
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn an_insert_does_not_overwrite_a_row_that_it_waited_for_needs_postgres() {
    let server = Postgres::start();
    let store = ready(store(&server.url())).await;
    let (winner, _) = take(&store, "template").await;
    let insert = OpenTransaction::after(
        &server,
        "INSERT INTO fencelock_locks (name, record, delete_after) \
         SELECT 'job', record, delete_after FROM fencelock_locks WHERE name = 'template'",
    );

    let request = request("job");
    let mut call = store.acquire(&request, soon(&store));
    assert!(rt::once(Pin::new(&mut call)).await.is_none());
    wait_until_blocked(&server);
    insert.commit();

    assert!(matches!(call.await.unwrap().answer, Acquired::Busy(_)));
    assert_eq!(release(&store, "job", winner).await, Released::Held);
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_grant_outlives_the_sweep_of_its_old_row_needs_postgres() {
    let server = Postgres::start();
    let clock = ManualClock::new();
    let other = manual_store(&server.url(), &clock);
    let store = ready(manual_store(&server.url(), &clock)).await;
    let (_, old) = take(&other, "job").await;
    let sweep = OpenTransaction::after(&server, "DELETE FROM fencelock_locks WHERE name = 'job'");
    clock.advance(Duration::from_secs(3_600));

    let wanted = request("job");
    let mut call = store.acquire(&wanted, soon(&store));
    assert!(rt::once(Pin::new(&mut call)).await.is_none());
    wait_until_blocked(&server);
    sweep.commit();

    let Acquired::Granted(new) = call.await.unwrap().answer else { panic!("the lock is busy") };
    assert!(new.fence.token() > old.fence.token());
    assert!(matches!(acquire(&other, &request("job")).await.unwrap(), Acquired::Busy(_)));
}

/// Waits until a statement is waiting for a row, or has given that up.
fn wait_until_blocked(server: &Postgres) {
    let is_blocked = || server.sql(BLOCKED) == "1" || server.log().contains("lock timeout");
    eventually(PATIENCE, "a statement waits", is_blocked);
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_row_without_retention_outlives_any_estimate_of_the_time_needs_postgres() {
    let server = logging_server();
    let store = ready(store(&server.url())).await;
    let mut request = request("job");
    request.retain = Retain::NOTHING;

    let (path, answer) = Path::of(&server, acquire(&store, &request)).await;
    assert!(matches!(answer, Ok(Acquired::Granted(_))), "{answer:?}");
    assert_eq!(path, Path::OneStatement);

    let mut release = ReleaseRequest::new(name("job"), request.token);
    release.retain = Retain::NOTHING;
    assert_eq!(store.release(&release, soon(&store)).await.unwrap().answer, Released::Held);

    let is_kept = "SELECT extract(epoch FROM delete_after) - fencing_token / 1e6 >= 1 \
         FROM fencelock_locks WHERE name = 'job'";
    assert_eq!(server.sql(is_kept), "t");
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn an_insert_needs_no_reply_and_can_be_repeated_needs_postgres() {
    let server = logging_server();
    let proxy = Proxy::before_stream(server.port());
    let observer = store(&server.url());

    let attempt = async |number| {
        let lock = format!("job:{number}");
        let store = ready(store_behind(&proxy)).await;
        // This reply shows that no sweep is under way.
        let _ = inspect(&store, &lock).await;

        let wanted = request(&lock);
        let before = server.log().len();
        let has_logged = |text| server.log()[before..].contains(text);
        proxy.drop_replies();
        let mut call = store.acquire(&wanted, soon(&store));
        assert!(rt::once(Pin::new(&mut call)).await.is_none());
        eventually(PATIENCE, "the request has run", || {
            has_logged("synchronous_commit = on; COMMIT") || has_logged("WHERE false")
        });
        let is_single = !has_logged("WHERE false");
        wait_for(&server, "SELECT count(*) FROM pg_stat_activity WHERE state = 'active'", "1");

        proxy.cut();
        proxy.heal();
        if !is_single {
            return (Path::Transaction, ());
        }
        assert_eq!(call.await.unwrap_err().outcome(), Outcome::Unknown);

        let is_written = matches!(inspect(&observer, &lock).await, Inspection::Held(_));
        let Acquired::Granted(grant) = acquire(&store, &wanted).await.unwrap() else {
            panic!("the resent request was not granted")
        };
        assert_eq!(grant.novelty == Novelty::Repeated, is_written);

        let path = if is_written { Path::OneStatement } else { Path::Transaction };
        (path, ())
    };
    Path::OneStatement.reach(attempt).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn an_insert_after_a_clock_step_uses_the_new_time_needs_postgres() {
    let server = Postgres::builder().clock().start();
    let store = ready(store(&server.url())).await;
    server.clock().advance(Duration::from_secs(3_600));

    let _ = take(&store, "job").await;
    assert!(matches!(inspect(&store, "job").await, Inspection::Held(_)));
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn an_insert_that_a_frozen_server_runs_late_has_no_effect_needs_postgres() {
    let server = Postgres::start();
    let store = ready(store(&server.url())).await;

    let attempt = async |number| {
        let lock = format!("job:{number}");
        let _ = inspect(&store, &lock).await;

        server.freeze();
        let by = after(Duration::from_millis(1_500));
        let error = store.acquire(&request(&lock), by).await.unwrap_err();
        assert!(error.to_string().contains("before the server answered"), "{error}");

        server.thaw();
        let _ = take(&store, &lock).await;
        match error.outcome() {
            Outcome::Unknown => (Path::OneStatement, ()),
            _ => (Path::Transaction, ()),
        }
    };
    Path::OneStatement.reach(attempt).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn an_insert_that_stalls_after_its_check_gets_a_new_token_needs_postgres() {
    let server = Postgres::start();
    let store = ready(store(&server.url())).await;
    server.sql(
        "CREATE SEQUENCE resumed;
         CREATE FUNCTION stall() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN
             IF nextval('resumed') = 1 THEN
                 PERFORM pg_sleep(1.2);
                 PERFORM setval('resumed', (extract(epoch FROM clock_timestamp()) * 1e6)::bigint);
             END IF; RETURN NEW; END$$;
         CREATE TRIGGER stall BEFORE INSERT ON fencelock_locks FOR EACH ROW EXECUTE FUNCTION stall()",
    );

    let (_, grant) = take(&store, "job").await;
    let resumed: u64 = server.sql("SELECT last_value FROM resumed").parse().unwrap();
    assert!(grant.fence.token().unwrap().as_u64() > resumed);
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_try_that_loses_the_race_for_a_free_row_needs_no_transaction_needs_postgres() {
    let server = logging_server();
    let other = store(&server.url());
    let store = ready(store(&server.url())).await;
    let _ = take(&store, "template").await;

    let attempt = async |number| {
        let lock = format!("job:{number}");
        let (token, _) = take(&other, &lock).await;
        assert_eq!(release(&other, &lock, token).await, Released::Held);
        let grant = format!(
            "UPDATE fencelock_locks SET record = \
             (SELECT record FROM fencelock_locks WHERE name = 'template') WHERE name = '{lock}'"
        );
        let winner = OpenTransaction::after(&server, &grant);
        // An earlier attempt's wait for its row would otherwise count as a slow route.
        let _ = inspect(&store, "template").await;

        let race = async {
            let request = request(&lock);
            let mut call = store.acquire(&request, soon(&store));
            assert!(rt::once(Pin::new(&mut call)).await.is_none());
            wait_until_blocked(&server);
            winner.commit();
            assert!(matches!(call.await.unwrap().answer, Acquired::Busy(_)));
        };
        Path::of(&server, race).await
    };
    Path::OneStatement.reach(attempt).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn an_unknown_name_takes_a_transaction_while_the_route_is_slow_needs_postgres() {
    let server = logging_server();
    let proxy = Proxy::before_stream(server.port());
    let store = ready(store_behind(&proxy)).await;

    proxy.delay_replies(Duration::from_millis(50));
    let _ = inspect(&store, "job").await;
    let (path, _) = Path::of(&server, take(&store, "job")).await;
    assert_eq!(path, Path::Transaction);

    proxy.heal();
    let attempt = async |number| Path::of(&server, take(&store, &format!("job:{number}"))).await;
    let _ = Path::OneStatement.reach(attempt).await;
}

/// A delay in front of the pooler stands in for its queue, whose length a test cannot control.
#[tokio::test]
#[ignore = "needs PgBouncer"]
async fn a_changed_row_gets_no_second_statement_while_the_pool_is_full_needs_pgbouncer() {
    let server = logging_server();
    let pooler = PgBouncer::start(&server);
    let proxy = Proxy::before_stream(pooler.port());
    let ours = ready(store_behind(&proxy)).await;
    for client in [&ours, &store(&server.url())] {
        let (token, _) = take(client, "job").await;
        assert_eq!(release(client, "job", token).await, Released::Held);
    }

    proxy.delay_replies(Duration::from_millis(300));
    let (path, _) = Path::of(&server, take(&ours, "job")).await;
    assert_eq!(path, Path::Transaction);
}
