//! Races between `try_close` and a thread that starts or ends a lease.

use fencelock_core::{InspectRequest, Inspection, LockName};

use super::*;

/// Runs `action` during a successful `try_close`. Returns its result, and whether the lock was free
/// when `try_close` returned.
fn close_during<T: Send>(it: &Fixture, action: impl FnOnce() -> T + Send) -> (T, bool) {
    thread::scope(|threads| {
        let action = threads.spawn(action);
        block_on(it.client.clone().try_close()).expect("every request is answered");
        let request = InspectRequest::new(LockName::new("job").expect("a name"));
        let now = it.store.store_now();
        let lock = it.store.with_table(|table| table.inspect(&request, now));
        (action.join().expect("no panic"), matches!(lock, Inspection::Free { .. }))
    })
}

fn assert_close_frees(it: &Fixture, action: impl FnOnce() + Send) {
    assert!(close_during(it, action).1, "the lock was held, but not reported");
}

#[test]
fn close_frees_a_lock_that_is_being_acquired() {
    check(|it| assert_close_frees(it, || drop(block_on(it.lock()))));
}

#[test]
fn close_frees_a_lock_whose_guard_is_being_dropped() {
    check(|it| {
        let guard = it.hold(it.lock());
        assert_close_frees(it, || drop(guard));
    });
}

#[test]
fn close_frees_a_lock_that_is_being_released() {
    check(|it| {
        let guard = it.hold(it.lock());
        assert_close_frees(it, || drop(block_on(guard.try_release())));
    });
}

#[test]
fn close_frees_a_lock_that_is_being_lost() {
    check(|it| {
        let guard = it.hold(it.lock());
        assert_close_frees(it, loss(&guard));
    });
}

#[test]
fn close_frees_a_lock_that_is_being_lost_and_released() {
    check(|it| {
        let guard = it.hold(it.lock());
        thread::scope(|threads| {
            threads.spawn(loss(&guard));
            assert_close_frees(it, || drop(block_on(guard.try_release())));
        });
    });
}

#[test]
fn close_frees_a_lock_that_is_being_lost_and_dropped() {
    check(|it| {
        let guard = it.hold(it.lock());
        thread::scope(|threads| {
            threads.spawn(loss(&guard));
            assert_close_frees(it, || drop(guard));
        });
    });
}

#[test]
fn close_frees_a_lock_that_is_being_passed() {
    check(|it| {
        let (guard, [waiter]) = it.holder_and_waiters();
        thread::scope(|threads| {
            threads.spawn(|| drop(block_on(waiter)));
            assert_close_frees(it, || drop(guard));
        });
    });
}

#[test]
fn close_frees_a_lock_exactly_if_its_detach_fails() {
    check(|it| {
        let guard = it.hold(it.lock());
        let (ticket, is_free) = close_during(it, || block_on(guard.detach()));
        assert_eq!(is_free, ticket.is_err(), "{ticket:?}");
    });
}

#[test]
fn close_frees_an_adopted_lock_or_leaves_it_to_its_ticket() {
    check(|it| {
        let ticket = block_on(it.hold(it.lock()).detach()).expect("a ticket");
        let (adopted, is_free) = close_during(it, || block_on(it.client.adopt(ticket)).map(drop));
        let is_ticket_used = adopted.as_ref().err().is_none_or(Error::is_lost);
        assert_eq!(is_free, is_ticket_used, "{adopted:?}");
    });
}
