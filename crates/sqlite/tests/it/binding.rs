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
    queued_request, release, soon, take, ttl, within,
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
async fn a_bound_lease_is_free_once_all_its_processes_are_gone_and_we_can_tell() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("locks.db");
    let clock = ManualClock::new();
    let gone = |pids: &'static [u32]| {
        here().processes(move |process| {
            assert_eq!(process.started, 5);
            if pids.contains(&process.pid) { Presence::Gone } else { Presence::PerhapsAlive }
        })
    };
    let holder = within(&path, &clock, gone(&[]));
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
        let store = within(&path, &clock, surroundings);
        assert_eq!(is_free(&store, "x").await, free, "{text}");
    }
    let store = within(&path, &clock, gone(&[10, 11]));
    bind(&store, Binding::Processes(Vec::new())).await;
    assert!(!is_free(&store, "x").await, "no process at all is not all of them gone");
}

#[tokio::test]
async fn a_lease_that_is_renewed_from_another_time_namespace_is_bound_no_more() {
    // Start times are shown in the reader's namespace: there every process seems to be another.
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("locks.db");
    let clock = ManualClock::new();
    let mut request = AcquireRequest::new(name("x"), rt::fresh_token(), ttl(10_000));
    request.binding = processes(&[10]);
    let answer = acquire(&within(&path, &clock, here()), &request).await.unwrap();
    assert!(matches!(answer, Acquired::Granted(_)), "{answer:?}");
    let elsewhere = here().time_namespace(2).processes(|_| Presence::Gone);
    let elsewhere = within(&path, &clock, elsewhere);
    let batch = [RenewRequest::new(name("x"), request.token, ttl(10_000))];
    clock.advance(Duration::from_millis(1));
    let answer = elsewhere.renew(&batch, Moment::NEVER).await.unwrap().answer;
    assert!(matches!(answer[..], [Renewed::Extended { .. }]), "{answer:?}");
    assert!(!is_free(&elsewhere, "x").await);
}

#[tokio::test]
async fn a_lease_that_was_handed_on_is_not_bound_to_its_old_processes() {
    let folder = tempfile::tempdir().unwrap();
    let clock = ManualClock::new();
    let all_gone =
        here().processes(
            |process| {
                if process.pid == 10 { Presence::Gone } else { Presence::PerhapsAlive }
            },
        );
    let store = within(&folder.path().join("locks.db"), &clock, all_gone);
    let mut request = AcquireRequest::new(name("x"), rt::fresh_token(), ttl(10_000));
    request.binding = processes(&[12]);
    let _ = acquire(&store, &request).await.unwrap();
    let mut exchange =
        ExchangeRequest::new(name("x"), request.token, rt::fresh_token(), ttl(10_000));
    exchange.binding = Binding::Unbound;
    let answer = store.exchange_token(&exchange, Moment::NEVER).await.unwrap().answer;
    assert!(matches!(answer, Exchanged::Granted(_)));
    let look = "SELECT count(*) FROM lock WHERE processes IS NULL";
    let unbound: i64 = open_raw(store.path()).query_row(look, [], |row| row.get(0)).unwrap();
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
async fn a_waiter_whose_processes_are_gone_is_passed_over_at_once() {
    let db = Database::new();
    let (there, _) = idle_listener(&db.store()).await;
    let bound = |pid| Binding::Processes(vec![ProcessId { pid, started: 5 }]);
    let gone = || {
        here().processes(|process| match process.pid {
            10 => Presence::Gone,
            _ => Presence::PerhapsAlive,
        })
    };
    for (surroundings, passed_over) in [
        (gone(), true),
        (here(), false),
        (gone().pid_namespace(Some(2)), false),
        (gone().time_namespace(2), false),
    ] {
        let text = format!("{surroundings:?}");
        let before = db.store_in(here());
        let (first, _) = take(&before, "x", 60_000).await;
        let [second, third] = [10, 11].map(|pid| {
            let mut request = queued_request("x", rt::fresh_token(), Some(there.listener));
            request.binding = bound(pid);
            request
        });
        assert_eq!(queue(&before, &second).await, 1);
        assert_eq!(queue(&before, &third).await, 2);
        let store = db.store_in(surroundings);
        assert_eq!(release(&store, "x", first).await, Released::Held);
        let next = if passed_over { &third } else { &second };
        assert!(is_held_by(&store, "x", next.token).await, "{text}");
        for request in [&second, &third] {
            let _ = release(&store, "x", request.token).await;
        }
        assert_eq!(db.query_number("SELECT count(*) FROM place"), 0, "{text}");
        assert_eq!(db.query_number("SELECT waiting FROM lock"), 0, "{text}");
    }
}

#[tokio::test]
async fn a_lease_that_was_handed_over_is_bound_to_its_waiter() {
    let db = Database::new();
    let store = db.store_in(here());
    let (there, _) = idle_listener(&store).await;
    let mut first = AcquireRequest::new(name("x"), rt::fresh_token(), ttl(60_000));
    first.binding = Binding::Processes(vec![ProcessId { pid: 9, started: 5 }]);
    let _ = acquire(&store, &first).await.unwrap();
    let mut bound = queued_request("x", rt::fresh_token(), Some(there.listener));
    bound.binding = Binding::Processes(vec![ProcessId { pid: 10, started: 5 }]);
    let unbound = queued_request("x", rt::fresh_token(), Some(there.listener));
    queue(&store, &bound).await;
    queue(&store, &unbound).await;
    let only = |pid: u32| {
        let view = move |process: ProcessId| {
            if process.pid == pid { Presence::Gone } else { Presence::PerhapsAlive }
        };
        db.store_in(here().processes(view))
    };
    let _ = release(&store, "x", first.token).await;
    assert!(is_held_by(&only(9), "x", bound.token).await, "the one before may be gone");
    assert!(!is_held_by(&only(10), "x", bound.token).await, "it ended with its process");
    assert!(!is_free(&only(10), "x").await, "and whoever looks hands it on");
    assert!(is_held_by(&only(10), "x", unbound.token).await);
    assert_eq!(db.query_number("SELECT count(*) FROM lock WHERE processes IS NULL"), 1);
}
