//! Child processes that share a lock file. Each re-executes this test binary with a role.

use std::{
    env, fs,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    time::{Duration, Instant},
};

use fencelock_core::{
    AcquireRequest, Acquired, Binding, InspectRequest, Inspection, ListenerId, Names, Refusal,
    ReleaseRequest, Released, RenewRequest, Renewed, Token,
};
use fencelock_sqlite::{SqliteStore, process};
use fencelock_store::{Clock, Outcome, Store, StoreError, StoreErrorKind, rt};

use crate::support::{Subscriber, name, open_raw, queue, queued_request, soon, take, ttl};

pub(crate) const ROLE: &str = "FENCELOCK_TEST_ROLE";
pub(crate) const FOLDER: &str = "FENCELOCK_TEST_FOLDER";

pub(crate) fn start(role: &str, folder: &Path) -> Child {
    Command::new(env::current_exe().unwrap())
        .args(["--exact", "support::child::run_role", "--ignored", "--nocapture"])
        .env(ROLE, role)
        .env(FOLDER, folder)
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .spawn()
        .unwrap()
}

pub(crate) fn assert_all_succeed(children: Vec<Child>) {
    for mut child in children {
        assert!(child.wait().unwrap().success());
    }
}

pub(crate) fn times(short: usize, soak: usize) -> usize {
    if env::var_os("FENCELOCK_SOAK").is_some() { soak } else { short }
}

pub(crate) fn file(folder: &Path) -> PathBuf {
    folder.join("new/locks.db")
}

pub(crate) fn integrity(path: &Path) -> String {
    open_raw(path).query_row("PRAGMA integrity_check", [], |row| row.get(0)).unwrap()
}

#[test]
#[ignore = "runs as a child process of the other tests"]
fn run_role() {
    let role = env::var(ROLE).unwrap();
    let folder = PathBuf::from(env::var_os(FOLDER).unwrap());
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let store = SqliteStore::open(file(&folder)).unwrap();
    runtime.block_on(async {
        match role.as_str() {
            "count" => count(&store, &folder, times(40, 2_000)).await,
            "open" => open_first(&store).await,
            "churn" => churn(&store).await,
            "hold" => hold(&store, &folder).await,
            "full" => fill(&store).await,
            "wait" => wait_in_queue(&store, &folder, own_binding()).await,
            "wait-unbound" => wait_in_queue(&store, &folder, Binding::Unbound).await,
            "turns" => take_turns(&store, &folder, times(40, 2_000)).await,
            "churn-queued" => churn_in_queue(&store).await,
            other => panic!("{other}"),
        }
    });
}

/// Increments a counter file `rounds` times, polling for the lock.
async fn count(store: &SqliteStore, folder: &Path, rounds: usize) {
    let number = folder.join("number");
    for _ in 0..rounds {
        let token = loop {
            let token = rt::fresh_token();
            let request = AcquireRequest::new(name("count"), token, ttl(60_000));
            match store.acquire(&request, soon()).await.unwrap().answer {
                Acquired::Granted(_) => break token,
                _ => rt::sleep(Duration::from_millis(1)).await,
            }
        };
        let before: usize = fs::read_to_string(&number).unwrap().parse().unwrap();
        rt::yield_now().await;
        fs::write(&number, (before + 1).to_string()).unwrap();
        let request = ReleaseRequest::new(name("count"), token);
        let answer = store.release(&request, soon()).await.unwrap().answer;
        assert_eq!(answer, Released::Held);
    }
}

/// Opens the file once standard input closes, so that all children start together.
async fn open_first(store: &SqliteStore) {
    std::io::read_to_string(std::io::stdin()).unwrap();
    let request = AcquireRequest::new(name("first"), rt::fresh_token(), ttl(60_000));
    let _ = store.acquire(&request, soon()).await.unwrap();
}

/// Acquires and releases locks in an endless loop.
async fn churn(store: &SqliteStore) {
    let mine = format!("mine-{}", std::process::id());
    loop {
        for lock in ["shared", mine.as_str()] {
            let token = rt::fresh_token();
            let mut request = AcquireRequest::new(name(lock), token, ttl(60_000));
            request.binding = Binding::Processes(vec![process::current().unwrap()]);
            if let Acquired::Granted(_) = store.acquire(&request, soon()).await.unwrap().answer {
                let request = ReleaseRequest::new(name(lock), token);
                let _ = store.release(&request, soon()).await.unwrap();
            }
        }
    }
}

/// Holds two locks, one bound to itself, until it is killed.
async fn hold(store: &SqliteStore, folder: &Path) {
    let _ = take(store, "unbound", 700).await;
    let mut request = AcquireRequest::new(name("bound"), rt::fresh_token(), ttl(60_000));
    request.binding = Binding::Processes(vec![process::current().unwrap()]);
    let answer = store.acquire(&request, soon()).await.unwrap().answer;
    assert!(matches!(answer, Acquired::Granted(_)));
    fs::write(folder.join("held"), "").unwrap();
    std::io::read_to_string(std::io::stdin()).unwrap();
}

/// Returns a request that enqueues and is bound to this process.
pub(crate) fn bound_request(lock: &str, listener: Option<ListenerId>) -> AcquireRequest {
    let mut request = queued_request(lock, rt::fresh_token(), listener);
    request.binding = own_binding();
    request
}

/// Returns a binding to this process.
fn own_binding() -> Binding {
    Binding::Processes(vec![process::current().unwrap()])
}

/// Queues for "x", signalling once queued and once granted. Holds the lock until the process is
/// killed or the test ends.
async fn wait_in_queue(store: &SqliteStore, folder: &Path, binding: Binding) {
    std::thread::spawn(|| {
        let _ = std::io::read_to_string(std::io::stdin());
        std::process::exit(1);
    });
    let (subscriber, subscription) = Subscriber::listen(store).await;
    let mut request = bound_request("x", Some(subscription.listener));
    request.binding = binding;
    assert!(queue(store, &request).await > 0);
    let signal = |what: &str| fs::write(folder.join(format!("{what}-{}", std::process::id())), "");
    signal("waits").unwrap();
    // Wait for a wakeup without polling.
    subscriber.until_unbounded(|sink| !sink.received().is_empty()).await;
    subscriber.wait_for_grant(request.token).await;
    signal("holds").unwrap();
    std::future::pending::<()>().await;
}

/// Waits for a wakeup, and polls when the queue entry or the current lease may have expired.
/// Enqueues again after missing a hand-off.
pub(crate) async fn wait_for_lock(
    store: &SqliteStore,
    subscriber: &Subscriber,
    request: &mut AcquireRequest,
) {
    loop {
        let received = subscriber.received().len();
        let left = match store.acquire(request, soon()).await.unwrap().answer {
            Acquired::Granted(_) => {
                let batch = [RenewRequest::new(request.names.clone(), request.token, request.ttl)];
                match store.renew(&batch, soon()).await.unwrap().answer[..] {
                    [Renewed::Extended { .. }] => return,
                    _ => continue,
                }
            }
            Acquired::Queued(queued) => queued.busy.holder.remaining.unwrap_or_default(),
            Acquired::Refused(Refusal::TokenRetired) => {
                request.token = rt::fresh_token();
                continue;
            }
            other => panic!("{other:?}"),
        };
        let _ =
            rt::timeout(left, subscriber.until_unbounded(|sink| sink.received().len() > received))
                .await;
    }
}

/// Increments a counter file `rounds` times, queueing for the lock.
async fn take_turns(store: &SqliteStore, folder: &Path, rounds: usize) {
    let number = folder.join("number");
    let (subscriber, subscription) = Subscriber::listen(store).await;
    for _ in 0..rounds {
        let mut request = bound_request("turns", Some(subscription.listener));
        wait_for_lock(store, &subscriber, &mut request).await;
        let before: usize = fs::read_to_string(&number).unwrap().parse().unwrap();
        rt::yield_now().await;
        fs::write(&number, (before + 1).to_string()).unwrap();
        release_held(store, request.names, request.token).await.unwrap();
    }
}

/// Waits for, holds and releases a lock in an endless loop.
async fn churn_in_queue(store: &SqliteStore) {
    let (subscriber, subscription) = Subscriber::listen(store).await;
    loop {
        for lock in ["shared", "other"] {
            let mut request = bound_request(lock, Some(subscription.listener));
            // The claim limits the delay if a waiter is killed just as it is granted the lock.
            // Because the lease is bound, any other request ends it sooner.
            request.place.as_mut().unwrap().claim = ttl(200);
            wait_for_lock(store, &subscriber, &mut request).await;
            release_held(store, request.names, request.token).await.unwrap();
        }
    }
}

/// Fills a small disk, then renews and releases a lock without any free space.
async fn fill(store: &SqliteStore) {
    let ballast = file(&PathBuf::from(env::var_os(FOLDER).unwrap())).with_file_name("ballast");
    // Grow the log to its full length, and let it restart once.
    for _ in 0..400 {
        let (token, _) = take(store, "held", 60_000).await;
        release_held(store, name("held").into(), token).await.unwrap();
    }
    let (token, _) = take(store, "held", 60_000).await;
    let full = std::io::copy(&mut std::io::repeat(1), &mut fs::File::create(&ballast).unwrap());
    assert_eq!(full.unwrap_err().kind(), std::io::ErrorKind::StorageFull);
    for _ in 0..2_000 {
        let batch = [RenewRequest::new(name("held"), token, ttl(60_000))];
        let answer = store.renew(&batch, soon()).await.unwrap().answer;
        assert!(matches!(answer[..], [Renewed::Extended { .. }]));
    }
    // A reader keeps the log from restarting. That is a delay, not a full disk.
    let reader = rusqlite::Connection::open(ballast.with_file_name("locks.db")).unwrap();
    reader.execute_batch("BEGIN").unwrap();
    reader.query_row("SELECT count(*) FROM lock", [], |_| Ok(())).unwrap();
    let delayed = loop {
        let batch = [RenewRequest::new(name("held"), token, ttl(60_000))];
        let deadline = Clock::Monotonic.now().saturating_add(Duration::from_millis(300));
        if let Err(error) = store.renew(&batch, deadline).await {
            break error;
        }
    };
    assert_ne!(delayed.kind(), StoreErrorKind::Full, "{delayed}");
    reader.execute_batch("ROLLBACK").unwrap();
    release_held(store, name("held").into(), token).await.unwrap();
    // A new name is eventually refused, and leaves no record.
    let mut held = Vec::new();
    let (lock, refused) = loop {
        let lock = name(&format!("{:0>400}", held.len()));
        let request = AcquireRequest::new(lock.clone(), rt::fresh_token(), ttl(60_000));
        match store.acquire(&request, soon()).await {
            Ok(_) => held.push(request),
            Err(error) => break (lock, error),
        }
        assert!(held.len() < 100_000);
    };
    assert_eq!((refused.kind(), refused.outcome()), (StoreErrorKind::Full, Outcome::NotDone));
    let seen = store.inspect(&InspectRequest::new(lock), soon()).await.unwrap().answer;
    assert_eq!(seen, Inspection::Free { fencing_token: None });
    fs::remove_file(&ballast).unwrap();
    for request in held {
        release_held(store, request.names, request.token).await.unwrap();
    }
    let _ = take(store, &"again".repeat(90), 1_000).await;
}

pub(crate) async fn release_held(
    store: &SqliteStore,
    names: Names,
    token: Token,
) -> Result<(), StoreError> {
    let request = ReleaseRequest::new(names, token);
    assert_eq!(store.release(&request, soon()).await?.answer, Released::Held);
    Ok(())
}

/// Waits for another process to make a condition true.
pub(crate) fn wait_until(what: impl Fn() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(20);
    while !what() {
        assert!(Instant::now() < deadline);
        std::thread::sleep(Duration::from_millis(1));
    }
}

pub(crate) fn has_signalled(folder: &Path, what: &str, child: &Child) -> bool {
    folder.join(format!("{what}-{}", child.id())).exists()
}

/// Starts processes that queue for "x" in order.
pub(crate) fn start_waiters(folder: &Path, roles: &[&str]) -> Vec<Child> {
    roles
        .iter()
        .map(|role| {
            let child = start(role, folder);
            wait_until(|| has_signalled(folder, "waits", &child));
            child
        })
        .collect()
}

pub(crate) fn kill(child: &mut Child) {
    child.kill().unwrap();
    child.wait().unwrap();
}
