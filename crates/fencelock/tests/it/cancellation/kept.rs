//! On real stores, waiters get a cancelled holder's lock when its `hold_after_cancel` ends.

use std::{
    future::pending,
    time::{Duration, Instant},
};

use fencelock::{Client, Error};
use fencelock_testkit::RedisServer;
use tokio::{sync::oneshot, task::JoinHandle, time::sleep};

use crate::support::{TestStore, millis, secs, tolerant_builder};

/// A waiter that is not told of the shorter lease asks again after more than four seconds.
const BEFORE_THE_NEXT_POLL: Duration = secs(3);

/// Runs `work` under the kind of lock that the client's dialect has, with one holder.
async fn run(client: &Client, work: impl Future<Output = ()>) -> Result<(), Error> {
    if client.capabilities().modes.exclusive {
        client.mutex("job").run(|_| work).await
    } else {
        client.semaphore("job", 1).run(|_| work).await
    }
}

async fn start_endless_work(client: &Client) -> JoinHandle<Result<(), Error>> {
    let (begin, begun) = oneshot::channel();
    let work = async {
        begin.send(()).unwrap();
        pending::<()>().await;
    };

    let client = client.clone();
    let holder = tokio::spawn(async move { run(&client, work).await });
    begun.await.unwrap();
    holder
}

/// The holder's client closes, as at an exit, so the store alone must end the lease.
async fn check_waiter_follows(own: Client, other: Client, case: &str) {
    let holder = start_endless_work(&own).await;
    let waiter = tokio::spawn(async move { run(&other, async {}).await });
    // The waiter must have set its timer by the old expiry.
    sleep(millis(300)).await;

    let cancelled = Instant::now();
    holder.abort();
    holder.await.unwrap_err();
    own.close().await;
    waiter.await.unwrap().unwrap();

    let delay = cancelled.elapsed();
    assert!(delay >= millis(990), "{case}: {delay:?}");
    assert!(delay < BEFORE_THE_NEXT_POLL, "{case}: {delay:?}");
}

async fn check_store(store: TestStore) {
    let own = store.tolerant_client();
    let case = own.store_display();

    check_waiter_follows(own, store.tolerant_client(), &case).await;
}

fn client_of(server: &RedisServer, dialect: &str) -> Client {
    let builder = tolerant_builder(server.url()).dialect(dialect);
    let builder = if dialect == "spring" { builder.key_prefix("registry") } else { builder };
    builder.build().unwrap()
}

#[tokio::test]
async fn waiter_follows_on_every_store() {
    let quorum = TestStore::quorum().await;

    tokio::join!(
        check_store(TestStore::sqlite()),
        check_store(TestStore::redis("native")),
        check_store(quorum),
    );
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn waiter_follows_needs_postgres() {
    check_store(TestStore::postgres()).await;
}

#[tokio::test]
async fn waiter_follows_in_every_dialect_with_notifications() {
    let dialects = [
        "python-redis-lock",
        "spring",
        "redisson",
        "redisson-fenced",
        "redisson-fair",
        "redisson-rw",
        "redisson-permits",
        "redisson-semaphore",
    ];
    let servers = dialects.map(|_| RedisServer::start());

    let checks = dialects.iter().zip(&servers).map(|(dialect, server)| {
        check_waiter_follows(client_of(server, dialect), client_of(server, dialect), dialect)
    });
    futures_util::future::join_all(checks).await;
}

/// python-redis-lock's waiters repeat these two commands, and never notice an expiry.
#[tokio::test]
async fn python_redis_lock_waiter_is_signalled_when_the_lease_ends() {
    let server = RedisServer::start();
    let own = client_of(&server, "python-redis-lock");
    let holder = start_endless_work(&own).await;

    let mut connection = server.connect();
    let waiter = tokio::task::spawn_blocking(move || {
        while !redis::cmd("SETNX").arg(("lock:job", "id")).query::<bool>(&mut connection).unwrap() {
            let signal: Option<(String, String)> =
                redis::cmd("BLPOP").arg(("lock-signal:job", 10)).query(&mut connection).unwrap();
            assert!(signal.is_some(), "no signal came");
        }
    });
    holder.abort();

    waiter.await.unwrap();
}
