//! Tests that a forked child leaves the parent's queue entries and leases intact, and wakes none of
//! the parent's tasks.
//!
//! The test runs in its own process, because the child of a multi-threaded process can safely
//! do very little.

use std::{
    future::poll_fn,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, Waker},
    time::Duration,
};

use fencelock::{
    Client, Error, ErrorKind, Guard, Released,
    admin::Inspection,
    store::Store,
    sync::Queued,
    testing::{FaultyStore, MemoryStore, Operation},
};
use fencelock_testkit::RedisServer;
use tokio::runtime::Runtime;

use crate::support::{SHORT_TTL, runtime, tolerant_builder};

const SOON: Duration = Duration::from_secs(5);

type Wait = Pin<Box<dyn Future<Output = Result<Guard, Error>>>>;

/// Polls `wait` until it is queued and subscribed.
async fn begun(wait: &mut Wait) {
    for _ in 0..20 {
        let once = poll_fn(|context| Poll::Ready(wait.as_mut().poll(context).is_pending()));
        assert!(once.await, "the step must not run");
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
}

fn wait_for(client: &Client, name: &str) -> Wait {
    let mutex = client.mutex(name).ttl(SHORT_TTL);
    Box::pin(async move { mutex.lock().await })
}

/// The guards and waits that the process has when it forks.
struct Parent {
    client: Client,
    /// A held lock, with a local waiter behind it.
    guard: Guard,
    behind_guard: Wait,
    /// A waiter in the store's queue, with a local waiter behind it.
    first: Wait,
    behind_first: Wait,
    queued: Queued,
}

/// Runs the checks in the child, and returns zero or the number of the check that failed.
fn child(parent: Parent, calls: impl Fn() -> u64) -> i32 {
    let before = calls();
    let Parent { client, guard, behind_guard, first, behind_first, mut queued } = parent;
    let mut context = Context::from_waker(Waker::noop());
    if guard.is_valid() {
        return 1;
    }
    let mutex = client.mutex("waited");
    for strict in [false, true] {
        let mutex = if strict { mutex.clone().strict_fifo() } else { mutex.clone() };
        let lock = std::pin::pin!(mutex.lock());
        match lock.poll(&mut context) {
            Poll::Ready(Err(error)) if error.kind() == ErrorKind::Closed => {}
            _ => return 2,
        }
    }
    {
        let granted = std::pin::pin!(queued.granted());
        match granted.poll(&mut context) {
            Poll::Ready(Err(error)) if error.kind() == ErrorKind::Closed => {}
            _ => return 3,
        }
    }
    {
        let released = std::pin::pin!(guard.release());
        if released.poll(&mut context) != Poll::Ready(Released::Unknown) {
            return 4;
        }
    }
    drop((behind_guard, first, behind_first, queued, mutex, client));
    if calls() == before { 0 } else { 5 }
}

fn forked(runtime: &Runtime, own: &Client, other: &Client, calls: impl Fn() -> u64) {
    let (blocker, parent) = runtime.block_on(async {
        let blocker = other.mutex("waited").ttl(SHORT_TTL).lock().await.unwrap();
        let guard = own.mutex("held").ttl(SHORT_TTL).lock().await.unwrap();
        let mut behind_guard = wait_for(own, "held");
        begun(&mut behind_guard).await;
        let mut first = wait_for(own, "waited");
        begun(&mut first).await;
        let mut behind_first = wait_for(own, "waited");
        begun(&mut behind_first).await;
        let queued = own.mutex("waited").ttl(SHORT_TTL).enqueue().await.unwrap();
        (blocker, Parent { client: own.clone(), guard, behind_guard, first, behind_first, queued })
    });

    // SAFETY: the child calls nothing that needs another thread, and leaves by `_exit`.
    let pid = unsafe { libc::fork() };
    assert!(pid >= 0, "fork failed");
    if pid == 0 {
        let code = child(parent, calls);
        // SAFETY: it ends the child without running what the parent registered for its exit.
        unsafe { libc::_exit(code) };
    }
    let mut status = 0;
    // SAFETY: `status` lives as long as the call.
    let waited = unsafe { libc::waitpid(pid, &raw mut status, 0) };
    assert_eq!(waited, pid);
    assert!(libc::WIFEXITED(status), "the child did not exit normally: {status}");
    assert_eq!(libc::WEXITSTATUS(status), 0, "a check failed in the child");

    let Parent { guard, behind_guard, first, behind_first, mut queued, .. } = parent;
    runtime.block_on(async {
        let seen = other.inspect("waited").await.unwrap();
        assert!(matches!(&seen, Inspection::Held(holder) if holder.waiting == 2), "{seen:?}");
        // The parent's lease is still renewed.
        for _ in 0..3 {
            let seen = guard.deadline();
            assert!(within(guard.deadline_changed(seen)).await > seen, "the lease is renewed");
        }
        let fencing = guard.fencing_token();
        assert_eq!(guard.release().await, Released::Held);
        let passed = within(behind_guard).await.unwrap();
        assert!(passed.fencing_token() > fencing);
        passed.release().await;
        // The parent's queue entries are intact.
        assert_eq!(blocker.release().await, Released::Held);
        assert_eq!(within(first).await.unwrap().release().await, Released::Held);
        let (rest, place) =
            tokio::join!(async { within(behind_first).await.unwrap().release().await }, async {
                within(queued.granted()).await.unwrap().release().await
            },);
        assert_eq!((rest, place), (Released::Held, Released::Held));
    });
}

async fn within<F: Future>(future: F) -> F::Output {
    tokio::time::timeout(SOON, future).await.expect("the task ends")
}

#[test]
fn child_leaves_the_parents_waits_intact() {
    fencelock_testkit::in_own_process(scenario);
}

fn scenario() {
    let runtime = runtime();
    let memory = MemoryStore::new();
    let store = FaultyStore::new(memory.new_client());
    let own = Client::with_store(Arc::new(store.clone()) as Arc<dyn Store>);
    let calls = move || {
        let verbs = [Operation::Acquire, Operation::Release, Operation::Renew, Operation::Listen];
        verbs.into_iter().map(|verb| store.calls(verb)).sum()
    };
    forked(&runtime, &own, &Client::with_store(Arc::new(memory)), calls);

    let server = RedisServer::start();
    let client = || tolerant_builder(server.url()).build().unwrap();
    forked(&runtime, &client(), &client(), || 0);
}
