//! Tests that blocking calls do not hang in a forked child, which has no driver thread, and that
//! they keep working in the parent.
//!
//! The test runs in its own process, because the child of a multi-threaded process can safely
//! do very little.

use std::{sync::Arc, time::Duration};

use fencelock::{
    Client, ErrorKind, LossReason, Released, blocking,
    store::Store,
    sync::Moment,
    testing::{FaultyStore, MemoryStore, Operation},
};

/// Runs the checks in the child, and returns zero or the number of the check that failed.
fn child(client: blocking::Client, guard: blocking::Guard, calls: impl Fn() -> u64) -> i32 {
    let before = calls();
    let is_closed = |error: fencelock::Error| error.kind() == ErrorKind::Closed;
    if guard.is_valid() || guard.lost() != LossReason::Forked {
        return 1;
    }
    if guard.lost_within(Duration::from_secs(60)) != Some(LossReason::Forked) {
        return 2;
    }
    if !guard.renew(Duration::from_secs(30)).is_err_and(|error| error.is_lost()) {
        return 3;
    }
    if guard.revoked_within(Duration::from_secs(60))
        || guard.deadline_changed(guard.deadline()) != Moment::START
    {
        return 4;
    }
    let mutex = client.mutex("another");
    let refused = [
        mutex.lock().map(drop),
        mutex.try_lock().map(drop),
        mutex.run(|_held| ()),
        client.inspect("job").map(drop),
        client.connect_now(),
    ];
    if !refused.into_iter().all(|result| result.is_err_and(is_closed)) {
        return 5;
    }
    if guard.release() != Released::Unknown {
        return 6;
    }
    drop(mutex);
    client.close();
    if calls() == before { 0 } else { 7 }
}

#[test]
fn blocking_calls_do_not_hang_in_the_child() {
    fencelock_testkit::in_own_process(scenario);
}

fn scenario() {
    let store = FaultyStore::new(MemoryStore::new());
    let client = Client::with_store(Arc::new(store.clone()) as Arc<dyn Store>);
    let client = blocking::Client::new(client).unwrap();
    let mutex = client.mutex("job").ttl(Duration::from_secs(2));
    let guard = mutex.lock().unwrap();
    drop(mutex);
    let calls = {
        let store = store.clone();
        move || {
            let verbs =
                [Operation::Acquire, Operation::Release, Operation::Renew, Operation::Inspect];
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

    // The parent's lease is still renewed, and its driver thread still runs.
    for _ in 0..2 {
        let before = guard.deadline();
        assert!(guard.is_valid());
        assert!(guard.deadline_changed(before) > before, "the lease is renewed");
    }
    assert!(!guard.revoked_within(Duration::from_millis(1)), "the driver's timers still work");
    assert_eq!(guard.release(), Released::Held);
}
