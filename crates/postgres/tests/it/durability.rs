//! Tests which grants survive a crash or a failover, and that no other grant is reported.

use std::{sync::Arc, time::Duration};

use fencelock_core::{
    Acquired, InspectRequest, Inspection, Moment, NotHeld, Novelty, ReleaseRequest, Released,
    Renewed, Ttl,
};
use fencelock_postgres::PostgresStore;
use fencelock_store::{
    BoxFuture, Outcome, Store, StoreError, StoreResult, conformance::Subscriber, rt,
};
use fencelock_testkit::{PgBouncer, Postgres, Process, eventually};

use crate::support::{
    PATIENCE, Path, acquire, after, enqueue, inspect, locking_request, name, release, renewal,
    request, soon, store, take, take_by, wait_for, waiter,
};

const WAITING_COMMITS: &str = "FROM pg_stat_activity WHERE wait_event = 'SyncRep'";

/// Returns a server whose own settings would lose recent commits in a crash, and hide warnings.
fn careless_server() -> Postgres {
    Postgres::builder()
        .setting("synchronous_commit", "off")
        .setting("wal_writer_delay", "10s")
        .setting("client_min_messages", "error")
        .setting("log_statement", "all")
        .start()
}

fn require_replica(server: &Postgres, name: &str) {
    server.sql(&format!("ALTER SYSTEM SET synchronous_standby_names = '{name}'"));
    // The setting takes effect once the checkpointer has read it, and a restart waits for that.
    server.restart();
}

fn synchronous_pair() -> (Postgres, Postgres) {
    let primary = careless_server();
    let replica = primary.standby("replica");
    require_replica(&primary, "replica");
    wait_for(&primary, "SELECT sync_state FROM pg_stat_replication", "sync");
    (primary, replica)
}

/// Runs `call` until its commit waits for a replica, cancels that wait, and returns the error.
async fn cancelled<A: std::fmt::Debug>(
    server: &Postgres,
    mut call: BoxFuture<'_, StoreResult<A>>,
) -> StoreError {
    assert!(rt::once(std::pin::Pin::new(&mut call)).await.is_none());
    wait_for(server, &format!("SELECT count(pg_cancel_backend(pid)) {WAITING_COMMITS}"), "1");
    let error = call.await.unwrap_err();
    assert_eq!(error.outcome(), Outcome::Unknown);
    assert!(error.to_string().contains("durable"), "{error}");
    error
}

fn both(first: &Postgres, second: &Postgres) -> PostgresStore {
    store(&format!(
        "postgres://postgres@127.0.0.1:{},127.0.0.1:{}/postgres",
        first.port(),
        second.port()
    ))
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_grant_survives_a_crash_needs_postgres() {
    for path in Path::BOTH {
        survives_a_crash(path).await;
    }
}

async fn survives_a_crash(path: Path) {
    let server = careless_server();
    let store = store(&server.url());
    let (token, grant) = take_by(path, &server, &store, "job").await;
    server.kill();
    let failovers = store.failovers().unwrap();
    eventually(PATIENCE, "holders are asked to renew", || failovers.latest() > Moment::START);
    server.restart();

    let Acquired::Busy(busy) = acquire(&store, &request("job")).await.unwrap() else {
        panic!("the lock was granted twice")
    };
    assert_eq!(busy.holder.fencing_token, grant.fence.token());
    let renewed = store.renew(&[renewal("job", token)], soon(&store)).await.unwrap().answer;
    assert!(renewed[0].remaining().is_some());
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_created_table_survives_a_crash_needs_postgres() {
    let server = careless_server();
    let store = store(&server.url());
    assert!(store.create_table(soon(&store)).await.unwrap());
    server.kill();
    server.restart();
    assert_eq!(server.sql("SELECT to_regclass('fencelock_locks') IS NOT NULL"), "t");
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_table_whose_replica_wait_was_cancelled_is_not_reported_needs_postgres() {
    let server = Postgres::start();
    require_replica(&server, "absent");
    let store = store(&server.url());
    let creation = std::thread::spawn(move || rt::block_on(store.create_table(soon(&store))));
    wait_for(&server, &format!("SELECT count(pg_cancel_backend(pid)) {WAITING_COMMITS}"), "1");
    assert_eq!(creation.join().unwrap().unwrap_err().outcome(), Outcome::Unknown);
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_grant_survives_the_promotion_of_a_synchronous_replica_needs_extended_needs_postgres() {
    for path in Path::BOTH {
        survives_a_promotion(path).await;
    }
}

async fn survives_a_promotion(path: Path) {
    let (primary, replica) = synchronous_pair();
    let store = both(&replica, &primary);
    let (token, grant) = take_by(path, &primary, &store, "job").await;
    primary.kill();
    let error = acquire(&store, &request("job")).await.unwrap_err();
    assert!(error.is_transient(), "a standby is rejected until it is promoted: {error}");
    replica.promote();

    let Acquired::Busy(busy) = acquire(&store, &request("job")).await.unwrap() else {
        panic!("the lock was granted twice")
    };
    assert_eq!(busy.holder.fencing_token, grant.fence.token());
    let renewed = store.renew(&[renewal("job", token)], soon(&store)).await.unwrap().answer;
    assert!(renewed[0].remaining().is_some());
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_subscription_to_a_former_primary_breaks_needs_extended_needs_postgres() {
    let primary = Postgres::start();
    let replica = primary.standby("replica");
    let hosts = format!("127.0.0.1:{},127.0.0.1:{}", primary.port(), replica.port());
    let url = format!("postgres://postgres@{hosts}/postgres?notify_port={}", primary.port());
    let store = store(&url);
    let _ = take(&store, "job").await;
    let (subscriber, _subscription) = Subscriber::listen(&store).await;
    replica.promote();
    // A frozen server's kernel keeps the listening connection open.
    primary.freeze();
    store.connect(after(Duration::from_secs(1))).await.unwrap_err();
    let _ = take(&store, "other").await;
    subscriber.until("the subscription broke", |it| it.breaks() == 1).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn another_applications_notification_does_not_block_replies_needs_postgres() {
    let server = Postgres::start();
    let store = store(&server.url());
    let holder = waiter("job", Some(rt::fresh_listener()));
    assert!(matches!(acquire(&store, &holder).await.unwrap(), Acquired::Granted(_)));
    require_replica(&server, "absent");
    // This commit keeps the server's notification lock while it waits for the replica.
    let mut psql = server.psql();
    psql.args(["-c", "CREATE TABLE orders (); NOTIFY orders"]);
    let _application = Process::spawn(psql);
    wait_for(&server, &format!("SELECT count(*) {WAITING_COMMITS}"), "1");
    assert_eq!(enqueue(&store, &waiter("job", None)).await, 1);
    assert!(server.log().contains("lock timeout"), "the holder's wakeup was dropped");

    // The test of a second connection also notifies, on the connection that carries renewals.
    let fresh = crate::support::store(&format!("{}?notify_port={}", server.url(), server.port()));
    let error = fresh.listen(Arc::new(Subscriber::default()), soon(&fresh)).await.unwrap_err();
    assert!(error.to_string().contains("blocks notifications"), "{error}");
    assert_eq!(server.sql("SELECT count(*) FROM pg_locks WHERE NOT granted"), "0");
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn an_asynchronous_failover_can_lose_a_grant_but_fencing_tokens_grow_needs_postgres() {
    let primary = Postgres::start();
    let replica = primary.standby("replica");
    replica.stop();
    let store = both(&primary, &replica);
    let (token, lost) = take(&store, "job").await;
    primary.kill();
    replica.restart();
    replica.promote();

    let (_, second) = take(&both(&primary, &replica), "job").await;
    assert!(second.fence.token() > lost.fence.token());
    let renewed = store.renew(&[renewal("job", token)], soon(&store)).await.unwrap().answer;
    assert_eq!(renewed, [Renewed::NotHeld(NotHeld::Taken)]);
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_grant_whose_replica_wait_was_cancelled_is_not_trusted_needs_postgres() {
    let server = careless_server();
    require_replica(&server, "absent");
    let store = store(&server.url());
    let request = request("job");
    let (path, _) =
        Path::of(&server, cancelled(&server, store.acquire(&request, soon(&store)))).await;
    assert_eq!(path, Path::Transaction);
    assert!(matches!(inspect(&store, "job").await, Inspection::Held(_)), "the row is visible");

    // None of these requests changes the row, but each must wait for the replica.
    cancelled(&server, store.acquire(&request, soon(&store))).await;
    let mut unchanged = renewal("job", request.token);
    unchanged.ttl = Ttl::MIN;
    cancelled(&server, store.renew(&[unchanged], soon(&store))).await;
    let mut inspection = InspectRequest::new(name("job"));
    inspection.confirm = true;
    cancelled(&server, store.inspect(&inspection, soon(&store))).await;

    require_replica(&server, "");
    let Acquired::Granted(grant) = acquire(&store, &request).await.unwrap() else {
        panic!("the resent request was not granted")
    };
    assert_eq!(grant.novelty, Novelty::Repeated);
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn one_statement_whose_replica_wait_was_cancelled_is_not_trusted_needs_extended_needs_postgres()
 {
    let (primary, replica) = synchronous_pair();
    let store = store(&primary.url());
    for call in ["insert", "acquire", "renew", "release"] {
        let attempt = async |number| {
            let lock = format!("{call}:{number}");
            let (token, _) = take(&store, &lock).await;
            let release = ReleaseRequest::new(name(&lock), token);
            if call == "acquire" {
                let _ = store.release(&release, soon(&store)).await.unwrap();
            }
            replica.freeze();
            let new = request(&format!("{lock}:new"));
            let (request, renewal, by) = (request(&lock), [renewal(&lock, token)], soon(&store));
            let cancel = async {
                match call {
                    "insert" => cancelled(&primary, store.acquire(&new, by)).await,
                    "acquire" => cancelled(&primary, store.acquire(&request, by)).await,
                    "renew" => cancelled(&primary, store.renew(&renewal, by)).await,
                    _ => cancelled(&primary, store.release(&release, by)).await,
                }
            };
            let result = Path::of(&primary, cancel).await;
            replica.thaw();
            result
        };
        Path::OneStatement.reach(attempt).await;
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_hand_off_whose_replica_wait_was_cancelled_is_not_announced_needs_postgres() {
    let server = careless_server();
    let store = store(&server.url());
    let (holder, _) = take(&store, "job").await;
    require_replica(&server, "absent");
    let waiting = crate::support::store(&server.url());
    let (subscriber, subscription) = Subscriber::listen(&waiting).await;
    let next = waiter("job", Some(subscription.listener));
    enqueue(&store, &next).await;
    let release = ReleaseRequest::new(name("job"), holder);
    cancelled(&server, store.release(&release, soon(&store))).await;

    // Notifications arrive in order, so a hand-off would precede this one.
    enqueue(&store, &waiter("job", None)).await;
    subscriber.assert_receives(&[fencelock_core::Wakeup::Waiting(next.token)]).await;
}

/// The waiter must not use the lock before a durable commit of its own, but one is enough.
#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_poller_can_leave_the_confirmation_of_a_hand_off_to_its_renewal_needs_postgres() {
    let server = careless_server();
    let (store, mut holder) = (store(&server.url()), request("job"));
    holder.ttl = Ttl::from_millis(60_000).unwrap();
    assert!(matches!(acquire(&store, &holder).await.unwrap(), Acquired::Granted(_)));
    require_replica(&server, "absent");
    let _ = inspect(&store, "job").await;
    let mut poll = waiter("job", None);
    enqueue(&store, &poll).await;

    let hand_off = ReleaseRequest::new(name("job"), holder.token);
    cancelled(&server, store.release(&hand_off, soon(&store))).await;

    poll.renews_repeat = true;
    let Acquired::Granted(grant) = acquire(&store, &poll).await.unwrap() else {
        panic!("the lock was not handed over")
    };
    assert_eq!(grant.novelty, Novelty::Repeated);
    cancelled(&server, store.renew(&[renewal("job", poll.token)], soon(&store))).await;

    // A poll that promises no renewal must confirm the hand-off itself.
    poll.renews_repeat = false;
    cancelled(&server, store.acquire(&poll, soon(&store))).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn an_extension_does_not_confirm_a_hand_off_that_a_failover_has_undone_needs_postgres() {
    let server = Postgres::start();
    let store = store(&server.url());
    let (holder, _) = take(&store, "job").await;
    let mut poll = waiter("job", None);
    poll.renews_repeat = true;
    enqueue(&store, &poll).await;
    server.sql("CREATE TABLE earlier AS TABLE fencelock_locks");
    let extension_of_hand_off = async || {
        assert_eq!(release(&store, "job", holder).await, Released::Held);
        let Acquired::Granted(grant) = acquire(&store, &poll).await.unwrap() else {
            panic!("the lock was not handed over")
        };

        let mut extension = renewal("job", poll.token);
        extension.completes_grant = true;
        extension.fencing_token = grant.fence.token();
        extension
    };

    // Restoring the row does what a failover can do to a commit that no replica has confirmed.
    let undone = extension_of_hand_off().await;
    server.sql("DELETE FROM fencelock_locks; INSERT INTO fencelock_locks TABLE earlier");
    let current = extension_of_hand_off().await;

    let refused = store.renew(&[undone], soon(&store)).await.unwrap().answer;
    assert_eq!(refused, [Renewed::NotHeld(NotHeld::Expired)]);

    let accepted = store.renew(&[current], soon(&store)).await.unwrap().answer;
    assert!(accepted[0].remaining().is_some());
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_poll_that_takes_a_free_lock_waits_for_the_replica_needs_postgres() {
    let server = careless_server();
    require_replica(&server, "absent");
    let store = store(&server.url());
    let mut poll = waiter("job", None);
    poll.renews_repeat = true;

    cancelled(&server, store.acquire(&poll, soon(&store))).await;
}

#[tokio::test]
#[ignore = "needs PgBouncer"]
async fn commits_that_wait_for_a_missing_replica_do_not_pile_up_needs_extended_needs_pgbouncer() {
    let server = Postgres::start();
    require_replica(&server, "absent");
    let pooler = PgBouncer::start(&server);
    for (index, url) in [server.url(), pooler.url()].iter().enumerate() {
        let store = store(url);
        for round in 0..2 {
            let request = request(&format!("job:{index}:{round}"));
            let error = store.acquire(&request, after(Duration::from_secs(4))).await.unwrap_err();
            assert!(error.to_string().contains("synchronous replicas"), "{error}");
        }
        let _ = inspect(&store, "job").await;
        wait_for(&server, &format!("SELECT count(*) {WAITING_COMMITS}"), "0");
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_timeout_after_a_stuck_commit_names_the_replica_needs_postgres() {
    let server = Postgres::start();
    require_replica(&server, "absent");
    let store = store(&server.url());
    let _ = store.connect(soon(&store)).await.unwrap();
    store.acquire(&request("first"), after(Duration::from_secs(4))).await.unwrap_err();
    server.freeze();
    let error = store.connect(after(Duration::from_millis(100))).await.unwrap_err();
    assert_eq!(error.outcome(), Outcome::NotDone);
    assert!(error.to_string().contains("synchronous replicas"), "{error}");
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn remote_apply_is_not_weakened_needs_postgres() {
    let server = Postgres::builder()
        .setting("synchronous_commit", "remote_apply")
        .setting("log_statement", "all")
        .start();
    let _ = take(&store(&server.url()), "job").await;
    assert!(server.log().contains("SET LOCAL synchronous_commit = remote_apply; COMMIT"));
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_frozen_server_fails_a_request_at_its_deadline_needs_postgres() {
    let server = Postgres::start();
    let store = store(&server.url());
    let _ = take(&store, "first").await;
    server.freeze();
    let error = store
        .acquire(&locking_request("job"), after(Duration::from_millis(200)))
        .await
        .unwrap_err();
    assert_eq!(error.outcome(), Outcome::NotDone);
    server.thaw();
    let _ = take(&store, "job").await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn only_the_release_of_a_short_lease_skips_the_replica_needs_postgres() {
    let server = Postgres::start();
    let (store, mut short) = (store(&server.url()), request("short"));
    short.ttl = Ttl::from_millis(60_000).unwrap();
    assert!(matches!(acquire(&store, &short).await.unwrap(), Acquired::Granted(_)));
    let (long, _) = take(&store, "long").await;
    require_replica(&server, "absent");
    let _ = inspect(&store, "short").await;
    let released = release(&store, "short", short.token).await;
    assert_eq!(released, Released::Held);
    cancelled(&server, store.release(&ReleaseRequest::new(name("long"), long), soon(&store))).await;
    cancelled(&server, store.acquire(&request("short"), soon(&store))).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_slow_commit_has_until_the_deadline_needs_extended_needs_postgres() {
    let server = Postgres::start();
    let store = store(&server.url());
    let (token, _) = take(&store, "job").await;
    server.sql(
        "CREATE FUNCTION slow() RETURNS trigger LANGUAGE plpgsql
             AS 'BEGIN PERFORM pg_sleep(5); RETURN NULL; END';
         CREATE CONSTRAINT TRIGGER slow AFTER UPDATE ON fencelock_locks
             INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION slow()",
    );
    let renewed = store.renew(&[renewal("job", token)], after(Duration::from_secs(9))).await;
    assert!(renewed.unwrap().answer[0].remaining().is_some());
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_silent_connection_is_replaced_before_the_deadline_needs_extended_needs_postgres() {
    let server = Postgres::start();
    let store = store(&server.url());
    crate::support::warm_up(&store).await;
    // The holder knows its row, so it renews with the single statement.
    let (token, _) = take(&store, "job").await;
    let pid = server.sql("SELECT pid FROM pg_stat_activity WHERE application_name = 'fencelock'");
    let pid = rustix::process::Pid::from_raw(pid.parse().unwrap()).unwrap();
    rustix::process::kill_process(pid, rustix::process::Signal::STOP).unwrap();
    let renewed = store.renew(&[renewal("job", token)], after(Duration::from_secs(8))).await;
    rustix::process::kill_process(pid, rustix::process::Signal::CONT).unwrap();
    assert!(renewed.unwrap().answer[0].remaining().is_some());
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_hanging_commit_gives_way_to_an_urgent_renewal_needs_extended_needs_postgres() {
    let server = Postgres::start();
    let store = store(&server.url());
    let (long, short) = (take(&store, "long").await.0, take(&store, "short").await.0);
    server.sql(
        "CREATE SEQUENCE commits;
         CREATE FUNCTION hang() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN
             IF nextval('commits') = 1 THEN PERFORM pg_sleep(600); END IF; RETURN NULL; END$$;
         CREATE CONSTRAINT TRIGGER hang AFTER UPDATE ON fencelock_locks
             INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION hang()",
    );
    let (long, mut short) = ([renewal("long", long)], [renewal("short", short)]);
    short[0].ttl = Ttl::from_millis(12_000).unwrap();
    let mut hanging = store.renew(&long, after(Duration::from_secs(400)));
    assert!(rt::once(std::pin::Pin::new(&mut hanging)).await.is_none());
    wait_for(&server, "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'", "1");
    let urgent = store.renew(&short, after(Duration::from_secs(8))).await;
    assert!(urgent.unwrap().answer[0].remaining().is_some());
    assert!(hanging.await.unwrap().answer[0].remaining().is_some());
}
