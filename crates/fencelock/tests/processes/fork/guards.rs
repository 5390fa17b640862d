//! Tests that a forked child neither relies on nor releases the guards that it inherits.
//!
//! The test runs in its own process, because the child of a multi-threaded process can safely
//! do very little.

use std::{sync::Arc, time::Duration};

use fencelock::{
    Client, ErrorKind, LossReason, Released,
    store::Store,
    sync::{LeaseState, Moment},
    testing::{FaultyStore, MemoryStore, Operation},
};

use super::child::fork;
use crate::support::{SHORT_TTL, runtime};

/// Runs the checks in the child, and returns zero or the number of the check that failed.
fn child(client: Client, guard: fencelock::Guard, calls: impl Fn() -> u64) -> i32 {
    let before = calls();
    if guard.is_valid() || !guard.validity_left().is_zero() {
        return 1;
    }
    if guard.state() != LeaseState::Lost(LossReason::Forked) {
        return 2;
    }
    let mut context = std::task::Context::from_waker(std::task::Waker::noop());
    {
        let lost = std::pin::pin!(guard.lost());
        if lost.poll(&mut context) != std::task::Poll::Ready(LossReason::Forked) {
            return 3;
        }
        let renew = std::pin::pin!(guard.renew(Duration::from_secs(30)));
        match renew.poll(&mut context) {
            std::task::Poll::Ready(Err(error)) if error.is_lost() => {}
            _ => return 4,
        }
    }
    let mutex = client.mutex("another");
    {
        let lock = std::pin::pin!(mutex.lock());
        match lock.poll(&mut context) {
            std::task::Poll::Ready(Err(error)) if error.kind() == ErrorKind::Closed => {}
            _ => return 5,
        }
    }
    drop(guard);
    drop(mutex);
    drop(client);
    if calls() == before { 0 } else { 6 }
}

#[test]
fn child_neither_holds_nor_releases_an_inherited_lock() {
    fencelock_testkit::in_own_process(scenario);
}

fn scenario() {
    let store = FaultyStore::new(MemoryStore::new());
    let client = Client::with_store(Arc::new(store.clone()) as Arc<dyn Store>);
    let runtime = runtime();
    let mutex = client.mutex("job").ttl(SHORT_TTL);
    let guard = runtime.block_on(mutex.lock()).unwrap();
    drop(mutex);
    let calls = {
        let store = store.clone();
        move || {
            let verbs = [
                Operation::Acquire,
                Operation::Release,
                Operation::Renew,
                Operation::ExchangeToken,
            ];
            verbs.into_iter().map(|verb| store.calls(verb)).sum()
        }
    };

    // SAFETY: the child calls nothing that needs another thread, and leaves by `_exit`.
    let pid = unsafe { libc::fork() };
    assert!(pid >= 0, "fork failed");
    if pid == 0 {
        let code = child(client, guard, calls);
        // SAFETY: it ends the child without running what the parent registered for its exit.
        unsafe { libc::_exit(code) };
    }
    let mut status = 0;
    // SAFETY: `status` lives as long as the call.
    let waited = unsafe { libc::waitpid(pid, &raw mut status, 0) };
    assert_eq!(waited, pid);
    assert!(libc::WIFEXITED(status), "the child did not exit normally: {status}");
    assert_eq!(libc::WEXITSTATUS(status), 0, "a check failed in the child");

    // The parent's lease is still renewed.
    let before = guard.deadline();
    let renewed = runtime.block_on(async {
        tokio::time::timeout(Duration::from_secs(10), guard.deadline_changed(before)).await
    });
    assert!(renewed.is_ok_and(|deadline| deadline > before), "the lease is renewed");
    assert!(guard.is_valid());
    assert_eq!(runtime.block_on(guard.release()), Released::Held);
}

#[test]
fn only_the_parent_listens_for_the_revocation_of_its_lock() {
    fencelock_testkit::in_own_process(|| {
        let store = FaultyStore::new(MemoryStore::new());
        let client = Client::with_store(Arc::new(store.clone()));
        let parent_runtime = runtime();
        let guard = parent_runtime.block_on(client.mutex("job").lock()).unwrap();

        let listen = || async {
            let revoked = tokio::time::timeout(Duration::from_millis(100), guard.revoked()).await;
            assert!(revoked.is_err(), "nobody has revoked the lock");
            store.calls(Operation::Listen)
        };

        fork(|| assert_eq!(runtime().block_on(listen()), 0)).join();
        assert_eq!(parent_runtime.block_on(listen()), 1);
    });
}

#[test]
fn inherited_guard_has_the_deadline_of_a_lost_lock() {
    fencelock_testkit::in_own_process(|| {
        let client = Client::with_store(Arc::new(MemoryStore::new()));
        let parent_runtime = runtime();
        let guard = parent_runtime.block_on(client.mutex("job").lock()).unwrap();
        let deadline = guard.deadline();

        let child = fork(|| {
            assert_eq!(guard.deadline(), Moment::START);
            assert_eq!(runtime().block_on(guard.deadline_changed(deadline)), Moment::START);
        });
        child.join();

        assert_eq!(guard.deadline(), deadline);
    });
}
