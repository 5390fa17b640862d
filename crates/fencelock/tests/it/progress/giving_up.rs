//! A call that gives up wastes no grant, and does not change the order of the others.

use std::{sync::Arc, time::Duration};

use fencelock::{
    Client,
    config::Renew,
    store::Clock,
    testing::{Fault, ManualClock, MemoryStore, Operation},
};
use fencelock_postgres::PostgresStore;
use fencelock_sqlite::SqliteStore;
use fencelock_testkit::{Postgres, RedisServer};

use crate::support::{
    LONG_TIMEOUT, Simulation, TestStore, secs, started, take, until, until_async, waiting, within,
};

/// `advance` moves the store's clock.
async fn entry_ends_with_its_wait(connect: impl Fn() -> Client, advance: impl Fn(Duration)) {
    let (holder, client) = (connect(), connect());
    let held = take(holder.mutex("job").ttl(LONG_TIMEOUT)).await;
    // This subscribes, so that the next entry would otherwise last for 30 s.
    drop(client.mutex("job").enqueue().await.unwrap());
    until_async("the queue is empty", async || waiting(&holder, "job").await == 0).await;
    let mutex = client.mutex("job").wait(secs(15));
    let mut waiter = Box::pin(mutex.lock());
    tokio::select! {
        result = &mut waiter => panic!("{result:?}"),
        () = until_async("it is queued", async || waiting(&holder, "job").await == 1) => {}
    }
    // The waiter does not run, so its withdrawal comes after the release.
    advance(Duration::from_millis(15_100));
    held.release().await;
    drop(
        holder.mutex("job").try_lock().await.unwrap_or_else(|error| panic!("{client:?}: {error}")),
    );
}

#[tokio::test]
async fn release_skips_a_waiter_whose_wait_has_ended() {
    let (clock, folder) = (ManualClock::new(), tempfile::tempdir().unwrap());
    let memory = MemoryStore::manual(clock.clone());
    let connect = || Client::with_store(Arc::new(memory.new_client()));
    entry_ends_with_its_wait(connect, |span| clock.advance(span)).await;

    let file = || SqliteStore::builder(folder.path().join("locks.db")).manual(clock.clone());
    let connect = || Client::with_store(Arc::new(file().build().unwrap()));
    entry_ends_with_its_wait(connect, |span| clock.advance(span)).await;

    let redis = TestStore::Redis(RedisServer::builder().clock().start(), "native");
    let advance = |span| redis.redis_servers()[0].clock().advance(span);
    entry_ends_with_its_wait(|| redis.tolerant_client(), advance).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn release_skips_a_waiter_whose_wait_has_ended_needs_postgres() {
    let (server, clock) = (Postgres::start(), ManualClock::new());
    let store =
        || PostgresStore::builder(&server.url()).unwrap().clock(Clock::Manual(clock.clone()));
    let connect = || Client::with_store(Arc::new(store().build().unwrap()));
    entry_ends_with_its_wait(connect, |span| clock.advance(span)).await;
}

#[tokio::test]
async fn cancelled_request_does_not_let_a_later_task_overtake() {
    let sim = Simulation::connected().await;
    let mutex = sim.mutex("job");
    sim.faulty.inject(Operation::Acquire, Fault::HoldRequest);
    let (cancelled, _next) = (started(mutex.lock()).await, started(mutex.lock()).await);
    drop(cancelled);
    let _later = started(mutex.lock()).await;
    assert_eq!(sim.faulty.calls(Operation::Acquire), 1);
}

#[tokio::test]
async fn next_task_inherits_a_claim_that_was_being_extended() {
    let sim = Simulation::connected().await;
    let other = sim.other();
    let held = take(other.mutex("job")).await;
    let mutex = sim.mutex("job").renewal(Renew::Manual);
    let spawn = |mutex: fencelock::Mutex| tokio::spawn(async move { mutex.lock().await });
    let (cancelled, next) = (spawn(mutex.clone()), spawn(mutex));
    until("the first task waits", || sim.is_subscribed("job")).await;
    sim.faulty.inject(Operation::Renew, Fault::HoldRequest);
    held.release().await;
    until("it extends its claim", || sim.faulty.calls(Operation::Renew) == 1).await;
    let token = sim.holder_token("job");
    cancelled.abort();
    let guard = within(next).await.unwrap().unwrap();
    assert!(guard.validity_left() > secs(20), "{guard:?}");
    assert_eq!(sim.holder_token("job"), token);
}
