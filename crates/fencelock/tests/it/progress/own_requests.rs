//! A client's own requests in flight neither block it nor outlive it unreported.

use fencelock::{
    Client,
    testing::{Fault, Operation},
};
use fencelock_testkit::{Proxy, RedisServer};
use tokio::task::JoinSet;

use crate::support::{
    Simulation, TestStore, is_free, millis, name, secs, started, take, until, waiting, within,
};

async fn try_after_each_drop(store: TestStore) {
    let client = store.tolerant_client();
    let can = client.capabilities().modes;
    for round in 0..20 {
        let mutex = client.mutex(format!("mutex:{round}"));
        drop(mutex.lock().await.unwrap());
        drop(mutex.try_lock().await.unwrap_or_else(|error| panic!("{client:?}: {error}")));
        if can.shared && can.permits {
            let lock = client.rwlock(format!("rw:{round}"));
            drop(lock.read().await.unwrap());
            drop(lock.try_write().await.expect("the reader is gone"));
            drop(lock.try_read().await.unwrap_or_else(|error| panic!("{client:?}: {error}")));
            let pool = client.semaphore(format!("pool:{round}"), 2);
            drop((pool.acquire().await.unwrap(), pool.acquire().await.unwrap()));
            drop(
                pool.try_acquire_many(2)
                    .await
                    .unwrap_or_else(|error| panic!("{client:?}: {error}")),
            );
        }
    }
}

#[tokio::test]
async fn dropped_guard_does_not_refuse_its_own_client() {
    let others = [TestStore::redis("redisson"), TestStore::quorum().await];
    for store in TestStore::all_variants().into_iter().chain(others) {
        try_after_each_drop(store).await;
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn dropped_guard_does_not_refuse_its_own_client_needs_postgres() {
    try_after_each_drop(TestStore::postgres()).await;
}

#[tokio::test]
async fn reader_does_not_wait_for_the_release_of_another() {
    let sim = Simulation::new();
    let lock = sim.client.rwlock("job");
    sim.faulty.inject(Operation::Release, Fault::HoldRequest);
    drop(lock.read().await.unwrap());
    assert!(crate::support::poll_once(lock.try_read()).is_some());
}

#[tokio::test]
async fn task_that_waited_for_a_release_is_not_overtaken() {
    let sim = Simulation::connected().await;
    let mutex = sim.mutex("job").strict_fifo();
    sim.faulty.inject(Operation::Release, Fault::HoldRequest);
    drop(mutex.lock().await.unwrap());
    let first = started(mutex.lock()).await;
    until("the release has ended", || {
        sim.faulty.resume();
        sim.keeper_counts().1 == 0
    })
    .await;
    let _later = started(mutex.lock()).await;
    assert!(within(first).await.unwrap().is_valid());
}

#[tokio::test]
async fn close_waits_for_an_acquire_in_flight_and_frees_its_lock() {
    for dialect in ["native", "plain", "redisson"] {
        let server = RedisServer::start();
        let proxy = Proxy::start(&server);
        let client = |url| Client::builder(url).dialect(dialect).request_timeout(secs(10)).build();
        let (client, observer) = (client(proxy.url()).unwrap(), client(server.url()).unwrap());
        take(client.mutex("warm")).await.release().await;
        proxy.hold_replies();
        let mutex = client.mutex("job");
        let task = tokio::spawn(async move { mutex.run(|_| std::future::pending::<()>()).await });
        until("the grant is held back", || proxy.held_replies() > 0).await;
        let start = std::time::Instant::now();
        let closing = started(client.try_close()).await;
        proxy.release_replies();
        // On a very slow machine the limit of `close` can pass, and it must then say so.
        match closing.await {
            Ok(()) => assert!(is_free(&observer, "job").await, "{dialect}"),
            Err(errors) => {
                assert!(start.elapsed() >= secs(2), "{dialect}: {errors:?}");
                assert_eq!(errors[0].names().unwrap().first(), &name("job"));
            }
        }
        within(task).await.unwrap().unwrap_err();
    }
}

/// The keeper thread races with the report, so many clients try it.
#[tokio::test]
#[ignore = "slow"]
async fn close_reports_and_undoes_an_acquire_that_is_never_answered_needs_extended() {
    let mut clients = JoinSet::new();
    for fault in (0..32).flat_map(|_| [Fault::HoldReply, Fault::HoldRequest]) {
        clients.spawn(async move {
            let sim = Simulation::connected().await;
            sim.faulty.inject(Operation::Acquire, fault);
            let mutex = sim.mutex("job");
            let _unpolled = started(mutex.lock()).await;
            let errors = sim.client.clone().try_close().await.unwrap_err();
            let names: Vec<_> = errors.iter().map(|error| error.names().unwrap().first()).collect();
            assert_eq!(names, [&name("job")]);
            let is_undone = || sim.faulty.calls(Operation::Release) > 0 && !sim.is_held("job");
            until("the lock is released", is_undone).await;
        });
    }
    clients.join_all().await;
}

#[tokio::test(start_paused = true)]
async fn close_removes_the_entry_of_a_waiter_that_does_not_run() {
    let (_, client, other) = super::distant::connected().await;
    let _held = take(other.mutex("job")).await;
    let _queued = client.mutex("job").enqueue().await.unwrap();
    client.try_close().await.unwrap();
    assert_eq!(waiting(&other, "job").await, 0);
}

#[tokio::test]
async fn close_does_not_wait_for_a_request_whose_wait_was_cancelled() {
    let sim = Simulation::connected().await;
    sim.hold_as_other("job");
    let mut queued = sim.mutex("job").enqueue().await.unwrap();
    sim.faulty.inject(Operation::Acquire, Fault::HoldReply);
    sim.clock.advance(secs(10));
    drop(started(queued.granted()).await);
    let _closing = started(sim.client.clone().try_close()).await;
    until("the entry is withdrawn", || sim.waiting("job") == 0).await;
}

#[tokio::test]
async fn quorum_repeats_the_release_of_a_cancelled_request_a_few_times() {
    let sim = Simulation::quorum(3);
    let _held = take(sim.quorum_client().mutex("job").ttl(secs(60))).await;
    sim.nodes.iter().for_each(|node| node.inject(Operation::Acquire, Fault::HoldReply));
    drop(started(sim.mutex("job").lock()).await);
    sim.nodes.iter().for_each(|node| node.resume());
    let is_done = || sim.keeper_counts().1 == 0;
    sim.advance_in_steps(millis(500), secs(40), "the clean-up ends", is_done).await;
    let releases = sim.faulty.calls(Operation::Release);
    assert!((2..=10).contains(&releases), "{releases} releases");
}

#[tokio::test]
async fn resumed_request_does_not_hide_a_later_wakeup() {
    for names in [&["a"][..], &["a", "b"]] {
        let sim = Simulation::connected().await;
        let other = sim.other();
        let held = take(other.mutex("a").ttl(secs(600))).await;
        let mut queued = sim.client.mutexes(names.iter().copied()).enqueue().await.unwrap();
        sim.faulty.inject(Operation::Acquire, Fault::HoldReply);
        sim.clock.advance(secs(10));
        drop(started(queued.granted()).await);
        held.release().await;
        sim.faulty.resume();
        // The clock stands still, so no heartbeat can make up for the wakeup.
        assert!(within(queued.granted()).await.unwrap().is_valid());
    }
}

#[tokio::test]
async fn cancelled_request_does_not_delay_a_hand_off() {
    let sim = Simulation::connected().await;
    let other = sim.other();
    let held = take(other.mutex("job").ttl(secs(600))).await;
    let mut queued = sim.mutex("job").enqueue().await.unwrap();
    sim.faulty.inject(Operation::Acquire, Fault::HoldRequest);
    sim.clock.advance(secs(10));
    drop(started(queued.granted()).await);
    held.release().await;
    assert!(within(queued.granted()).await.unwrap().is_valid());
}
