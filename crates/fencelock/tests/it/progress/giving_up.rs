//! A call that gives up wastes no grant, and does not change the order of the others.

use fencelock::{
    config::Renew,
    testing::{Fault, Operation},
};
use futures_util::future::join_all;
use tokio::time::sleep;

use crate::support::{
    LONG_TIMEOUT, Simulation, TestStore, millis, secs, started, take, until, until_async, waiting,
    within,
};

async fn entry_ends_with_its_wait(store: TestStore) {
    let (holder, client) = (store.tolerant_client(), store.tolerant_client());
    let held = take(holder.mutex("job").ttl(LONG_TIMEOUT)).await;
    // This subscribes, so that the next entry would otherwise last for 30 s.
    drop(client.mutex("job").enqueue().await.unwrap());
    until_async("the queue is empty", async || waiting(&holder, "job").await == 0).await;
    let mutex = client.mutex("job").wait(secs(4));
    let mut waiter = Box::pin(mutex.lock());
    tokio::select! {
        result = &mut waiter => panic!("{result:?}"),
        () = until_async("it is queued", async || waiting(&holder, "job").await == 1) => {}
    }
    // The waiter does not run, so its withdrawal comes after the release.
    sleep(millis(4_100)).await;
    held.release().await;
    assert!(holder.mutex("job").try_lock().await.unwrap().granted().is_some(), "{client:?}");
}

#[tokio::test]
async fn release_skips_a_waiter_whose_wait_has_ended() {
    join_all(TestStore::all().into_iter().map(entry_ends_with_its_wait)).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn release_skips_a_waiter_whose_wait_has_ended_needs_postgres() {
    entry_ends_with_its_wait(TestStore::postgres()).await;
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
