//! Tests leases and queue entries that are bound to processes.

use std::time::Duration;

use fencelock_core::{
    AcquireRequest, Acquired, Binding, ExchangeRequest, Exchanged, Moment, Names, ProcessId,
    Released, RenewRequest, Renewed,
};
use fencelock_sqlite::{SqliteStore, process::Presence};
use fencelock_store::{ManualClock, Store, StoreErrorKind, rt};

use crate::support::{
    Database, acquire, here, idle_listener, is_free, is_held_by, name, open_raw, queue,
    queued_request, release, soon, store_in, take, ttl,
};

fn processes(pids: &[u32]) -> Binding {
    Binding::Processes(pids.iter().map(|&pid| ProcessId { pid, started: 5 }).collect())
}

async fn bind(store: &SqliteStore, binding: Binding) {
    let mut request = AcquireRequest::new(name("x"), rt::fresh_token(), ttl(10_000));
    request.binding = binding;
    let answer = acquire(store, &request).await.unwrap();
    assert!(matches!(answer, Acquired::Granted(_)), "{answer:?}");
}

#[tokio::test]
async fn lease_ends_when_all_processes_are_known_to_have_exited() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("locks.db");
    let clock = ManualClock::new();
    let gone = |pids: &'static [u32]| {
        here().processes(move |process| {
            assert_eq!(process.started, 5);
            if pids.contains(&process.pid) { Presence::Gone } else { Presence::PerhapsAlive }
        })
    };
    let holder = store_in(&path, &clock, gone(&[]));
    bind(&holder, processes(&[10, 11])).await;
    let cases = [
        (gone(&[]), false),
        (gone(&[10]), false),
        (gone(&[11]), false),
        (gone(&[10, 11]).boot([2; 16]), false),
        (gone(&[10, 11]).time_namespace(2), false),
        (gone(&[10, 11]).pid_namespace(Some(2)), false),
        (gone(&[10, 11]).pid_namespace(None), false),
        (gone(&[10, 11]), true),
    ];
    for (surroundings, free) in cases {
        let text = format!("{surroundings:?}");
        let store = store_in(&path, &clock, surroundings);
        assert_eq!(is_free(&store, "x").await, free, "{text}");
    }
    let store = store_in(&path, &clock, gone(&[10, 11]));
    bind(&store, Binding::Processes(Vec::new())).await;
    assert!(!is_free(&store, "x").await, "an empty process list means unbound");
}

#[tokio::test]
async fn renewal_from_another_time_namespace_unbinds_the_lease() {
    // Start times depend on the reader's time namespace, so no process matches in another one.
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("locks.db");
    let clock = ManualClock::new();
    let mut request = AcquireRequest::new(name("x"), rt::fresh_token(), ttl(10_000));
    request.binding = processes(&[10]);
    let answer = acquire(&store_in(&path, &clock, here()), &request).await.unwrap();
    assert!(matches!(answer, Acquired::Granted(_)), "{answer:?}");
    let elsewhere = here().time_namespace(2).processes(|_| Presence::Gone);
    let elsewhere = store_in(&path, &clock, elsewhere);
    let batch = [RenewRequest::new(name("x"), request.token, ttl(10_000))];
    clock.advance(Duration::from_millis(1));
    let answer = elsewhere.renew(&batch, Moment::NEVER).await.unwrap().answer;
    assert!(matches!(answer[..], [Renewed::Extended { .. }]), "{answer:?}");
    assert!(!is_free(&elsewhere, "x").await);
}

#[tokio::test]
async fn token_exchange_replaces_the_binding() {
    let folder = tempfile::tempdir().unwrap();
    let clock = ManualClock::new();
    let all_gone =
        here().processes(
            |process| {
                if process.pid == 10 { Presence::Gone } else { Presence::PerhapsAlive }
            },
        );
    let store = store_in(&folder.path().join("locks.db"), &clock, all_gone);
    let mut request = AcquireRequest::new(name("x"), rt::fresh_token(), ttl(10_000));
    request.binding = processes(&[12]);
    let _ = acquire(&store, &request).await.unwrap();
    let mut exchange =
        ExchangeRequest::new(name("x"), request.token, rt::fresh_token(), ttl(10_000));
    exchange.binding = Binding::Unbound;
    let answer = store.exchange_token(&exchange, Moment::NEVER).await.unwrap().answer;
    assert!(matches!(answer, Exchanged::Granted(_)));
    let inspect = "SELECT count(*) FROM lock WHERE processes IS NULL";
    let unbound: i64 = open_raw(store.path()).query_row(inspect, [], |row| row.get(0)).unwrap();
    assert_eq!(unbound, 1);
}

#[tokio::test]
async fn too_many_processes_are_unsupported() {
    let folder = tempfile::tempdir().unwrap();
    let store = SqliteStore::open(folder.path().join("locks.db")).unwrap();
    assert!(store.capabilities().binding);
    let mut request = AcquireRequest::new(Names::one(name("x")), rt::fresh_token(), ttl(1_000));
    request.binding = processes(&(0..17).collect::<Vec<_>>());
    let error = store.acquire(&request, soon()).await.unwrap_err();
    assert_eq!(error.kind(), StoreErrorKind::Unsupported);
}

#[tokio::test]
async fn release_skips_waiter_whose_processes_exited() {
    let db = Database::new();
    let (idle, _) = idle_listener(&db.store()).await;
    let bound = |pid| Binding::Processes(vec![ProcessId { pid, started: 5 }]);
    let gone = || {
        here().processes(|process| match process.pid {
            10 => Presence::Gone,
            _ => Presence::PerhapsAlive,
        })
    };
    for (surroundings, skipped) in [
        (gone(), true),
        (here(), false),
        (gone().pid_namespace(Some(2)), false),
        (gone().time_namespace(2), false),
    ] {
        let text = format!("{surroundings:?}");
        let before = db.store_in(here());
        let (first, _) = take(&before, "x", 60_000).await;
        let [second, third] = [10, 11].map(|pid| {
            let mut request = queued_request("x", rt::fresh_token(), Some(idle.listener));
            request.binding = bound(pid);
            request
        });
        assert_eq!(queue(&before, &second).await, 1);
        assert_eq!(queue(&before, &third).await, 2);
        let store = db.store_in(surroundings);
        assert_eq!(release(&store, "x", first).await, Released::Held);
        let next = if skipped { &third } else { &second };
        assert!(is_held_by(&store, "x", next.token).await, "{text}");
        for request in [&second, &third] {
            let _ = release(&store, "x", request.token).await;
        }
        assert_eq!(db.query_number("SELECT count(*) FROM place"), 0, "{text}");
        assert_eq!(db.query_number("SELECT waiting FROM lock"), 0, "{text}");
    }
}

#[tokio::test]
async fn hand_off_binds_the_lease_to_the_waiter() {
    let db = Database::new();
    let store = db.store_in(here());
    let (idle, _) = idle_listener(&store).await;
    let mut first = AcquireRequest::new(name("x"), rt::fresh_token(), ttl(60_000));
    first.binding = Binding::Processes(vec![ProcessId { pid: 9, started: 5 }]);
    let _ = acquire(&store, &first).await.unwrap();
    let mut bound = queued_request("x", rt::fresh_token(), Some(idle.listener));
    bound.binding = Binding::Processes(vec![ProcessId { pid: 10, started: 5 }]);
    let unbound = queued_request("x", rt::fresh_token(), Some(idle.listener));
    queue(&store, &bound).await;
    queue(&store, &unbound).await;
    let only = |pid: u32| {
        let view = move |process: ProcessId| {
            if process.pid == pid { Presence::Gone } else { Presence::PerhapsAlive }
        };
        db.store_in(here().processes(view))
    };
    let _ = release(&store, "x", first.token).await;
    assert!(
        is_held_by(&only(9), "x", bound.token).await,
        "the previous holder's exit has no effect"
    );
    assert!(!is_held_by(&only(10), "x", bound.token).await, "the lease ended with its process");
    assert!(!is_free(&only(10), "x").await, "the next request triggers a hand-off");
    assert!(is_held_by(&only(10), "x", unbound.token).await);
    assert_eq!(db.query_number("SELECT count(*) FROM lock WHERE processes IS NULL"), 1);
}
