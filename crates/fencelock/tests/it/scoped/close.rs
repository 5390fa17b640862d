//! Tests that a loss does not release a lock while its scoped work is in a synchronous step.

use std::{
    ops::ControlFlow,
    sync::{Arc, mpsc},
    task::{Context, Waker},
    thread,
    time::Duration,
};

use fencelock::{
    Client, LossReason,
    admin::IfUsed,
    blocking,
    testing::{FaultyStore, ManualClock, MemoryStore, Operation},
};
use fencelock_testkit::RedisServer;

use crate::{
    scoped::{
        apis::{LockSpec, Outcome, TIMEOUT, TTL, serial},
        lock_types::{APIS, KINDS, hold},
    },
    support::{Simulation, on_another_thread, runtime, until_blocking},
};

fn blocking(client: Client) -> blocking::Client {
    blocking::Client::new(client).unwrap()
}

fn connect(url: &str) -> blocking::Client {
    Client::builder(url).request_timeout(TIMEOUT).build_blocking().unwrap()
}

/// Returns `true` if the keeper's `Debug` output shows this field with this value.
fn keeper_shows(client: &blocking::Client, field: &str) -> bool {
    format!("{client:?}").contains(&format!("{field},"))
}

/// Closes `own` during a step, and checks that `name` is held until the step has ended.
fn close_during_step(
    own: &blocking::Client,
    other: &blocking::Client,
    name: &str,
    hold: impl FnOnce(&dyn Fn()) -> Outcome,
) {
    let (closing, closer) = mpsc::channel();
    let ended = hold(&|| {
        let client = own.clone();
        closing.send(thread::spawn(|| client.close())).unwrap();
        until_blocking("the leases are lost", || keeper_shows(own, "leases: 0"));
        // A release that was wrongly queued has this long to arrive.
        thread::sleep(Duration::from_millis(15));
        assert!(on_another_thread(|| other.is_locked(name).unwrap()), "released during the step");
    });
    assert_eq!(ended, Outcome::Lost(LossReason::Closed));
    closer.recv().unwrap().join().unwrap();
    until_blocking("the lock is released", || !other.is_locked(name).unwrap());
}

fn close_during_lead(connect: &impl Fn() -> blocking::Client, other: &blocking::Client) {
    let own = connect();
    close_during_step(&own, other, "job", |step| {
        let work = |_| {
            step();
            ControlFlow::Break(())
        };
        own.election("job").ttl(TTL).lead("", work).into()
    });
    let own = connect();
    close_during_step(&own, other, "job", |step| {
        let work = |_| async {
            step();
            ControlFlow::Break(())
        };
        runtime().block_on(own.as_async().election("job").ttl(TTL).lead("", work)).into()
    });
}

fn close_during_every_kind_of_work(connect: impl Fn() -> blocking::Client) {
    let _serial = serial();
    let other = connect();
    for kind in KINDS {
        for api in APIS.into_iter().filter(|api| api.is_scoped()) {
            eprintln!("{kind:?} by {api:?}");
            let own = connect();
            close_during_step(&own, &other, kind.name(), |step| {
                hold(kind, api, &own, LockSpec::of(""), step)
            });
        }
    }
    close_during_lead(&connect, &other);
    let own = connect();
    close_during_step(&own, &other, "orders:42", |step| {
        let order = own.as_async().registry("orders").obtain("42");
        runtime().block_on(order.run(|_| async { step() })).into()
    });
}

#[test]
fn redis_lock_is_released_after_the_step() {
    let server = RedisServer::start();
    close_during_every_kind_of_work(|| connect(&server.url()));
}

#[test]
fn sqlite_lock_is_released_after_the_step() {
    let folder = tempfile::tempdir().unwrap();
    let url = format!("sqlite:{}", folder.path().join("locks.db").display());
    close_during_every_kind_of_work(|| connect(&url));
}

#[test]
fn quorum_lock_is_released_after_the_step() {
    let servers = [(); 3].map(|()| RedisServer::start());
    for server in &servers {
        let builder = Client::builder(server.url()).request_timeout(TIMEOUT);
        runtime().block_on(builder.initialise(TTL, IfUsed::Accept)).unwrap();
    }
    let connect = || {
        let quorum = Client::quorum_builder(servers.iter().map(RedisServer::url));
        blocking(quorum.node_timeout(TIMEOUT).request_timeout(TIMEOUT).build().unwrap())
    };
    close_during_lead(&connect, &connect());
}

#[test]
fn work_that_outlasts_close_is_reported_and_released_when_it_ends() {
    let server = RedisServer::start();
    let proxy = fencelock_testkit::Proxy::start(&server);
    let (own, other) = (connect(&proxy.url()), connect(&server.url()));
    let ended = own.mutex("job").ttl(TTL).run(|held| {
        let errors = own.clone().try_close().unwrap_err();
        assert!(matches!(&errors[..], [error] if error.to_string().contains("still running")));
        assert!(!held.is_valid() && other.is_locked("job").unwrap());
    });
    assert_eq!(Outcome::from(ended), Outcome::Lost(LossReason::Closed));
    until_blocking("the lock is released", || !other.is_locked("job").unwrap());
    until_blocking("the connections are closed", || proxy.live_connections() == 0);
}

#[tokio::test]
async fn close_cancels_idle_work_and_releases_its_lock() {
    let store = MemoryStore::new();
    let other = Client::with_store(Arc::new(store.new_client()));
    let own = Client::with_store(Arc::new(store));
    let job = own.mutex("job").hold_after_cancel(Duration::ZERO);
    let running = tokio::spawn(async move { job.run(|_| std::future::pending::<()>()).await });
    while !other.is_locked("job").await.unwrap() {
        tokio::task::yield_now().await;
    }
    own.try_close().await.unwrap();
    assert!(!other.is_locked("job").await.unwrap());
    assert_eq!(running.await.unwrap().unwrap_err().loss_reason(), Some(LossReason::Closed));
}

fn manual() -> (blocking::Client, FaultyStore<MemoryStore>, ManualClock) {
    let sim = Simulation::new();
    (blocking(sim.client), sim.faulty, sim.clock)
}

#[test]
fn work_that_outlasts_its_lease_is_neither_renewed_nor_released() {
    let (own, store, clock) = manual();
    let ended = own.mutex("job").ttl(TTL).run(|_| {
        let runtime = runtime();
        let _entered = runtime.enter();
        let close = std::pin::pin!(own.as_async().clone().close());
        assert!(close.poll(&mut Context::from_waker(Waker::noop())).is_pending());
        clock.advance(TTL * 2);
        until_blocking("the release is discarded", || keeper_shows(&own, "pending: 0"));
    });
    assert_eq!(Outcome::from(ended), Outcome::Lost(LossReason::Closed));
    assert!(keeper_shows(&own, "pending: 0"));
    assert_eq!((store.calls(Operation::Renew), store.calls(Operation::Release)), (0, 0));
}

#[test]
fn max_hold_does_not_release_during_the_step() {
    let (own, store, clock) = manual();
    let limit = Duration::from_secs(10);
    let ended = own.mutex("job").ttl(TTL).max_hold(limit).run(|_| {
        clock.advance(limit);
        until_blocking("the release is deferred", || keeper_shows(&own, "leases: 0, pending: 1"));
        assert!(own.is_locked("job").unwrap());
        assert_eq!(store.calls(Operation::Release), 0);
    });
    assert_eq!(Outcome::from(ended), Outcome::Lost(LossReason::MaxHold));
    until_blocking("the lock is released", || !own.is_locked("job").unwrap());
}

#[test]
fn partly_lost_set_keeps_its_other_names_during_the_step() {
    let (own, store, clock) = manual();
    let ended = own.mutexes(["a", "b"]).ttl(TTL).run(|_| {
        own.danger().force_release("a").unwrap();
        clock.advance(TTL / 2);
        until_blocking("the release is deferred", || keeper_shows(&own, "leases: 0, pending: 1"));
        assert!(own.is_locked("b").unwrap());
        assert_eq!(store.calls(Operation::Release), 0);
    });
    assert!(ended.unwrap_err().is_lost());
    until_blocking("the other name is released", || !own.is_locked("b").unwrap());
}
