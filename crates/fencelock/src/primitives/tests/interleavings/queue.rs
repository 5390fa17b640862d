//! Races between cancellation, loss, release and hand-off in the local queue.

use super::*;
use crate::types::ErrorKind;

#[test]
fn arrivals_race_with_releases() {
    check(|it| {
        thread::scope(|threads| {
            threads.spawn(|| it.cycle(it.lock()));
            threads.spawn(|| it.cycle(it.lock()));
            drop(it.hold(it.lock()));
        });
    });
}

#[test]
fn a_hand_off_skips_a_cancelled_waiter_and_keeps_the_order() {
    check(|it| {
        let (guard, [cancelled, second, third]) = it.holder_and_waiters();
        let lease = Arc::clone(guard.cell());
        thread::scope(|threads| {
            threads.spawn(|| drop(cancelled));
            threads.spawn(|| block_on(guard.release()));
            for waiter in [second, third] {
                let guard = it.hold(waiter);
                assert!(guard.is_valid() && Arc::ptr_eq(guard.cell(), &lease));
            }
        });
    });
}

#[test]
fn a_loss_advances_the_queue_past_a_guard_that_is_kept() {
    check(|it| {
        let (guard, [first, second]) = it.holder_and_waiters();
        let lease = Arc::clone(guard.cell());
        let keep_if_lost =
            |waiter| Some(it.hold(waiter)).filter(|guard| Arc::ptr_eq(guard.cell(), &lease));
        thread::scope(|threads| {
            threads.spawn(loss(&guard));
            threads.spawn(|| block_on(guard.release()));
            let kept = threads.spawn(|| keep_if_lost(first));
            it.cycle(second);
            drop(kept.join());
        });
    });
}

#[test]
fn a_loss_during_the_grant_advances_the_queue() {
    check(|it| {
        let context = it.client.context();
        let _kept = thread::scope(|threads| {
            threads.spawn(|| {
                loop {
                    match context.keeper.leases().first() {
                        Some(cell) => break context.lose(cell, LossReason::Expired),
                        None => thread::yield_now(),
                    }
                }
            });
            it.hold(it.lock())
        });
        it.cycle(it.lock());
    });
}

#[test]
fn cancellation_loss_and_release_race_with_a_hand_off() {
    fn race(it: &Fixture, release: fn(Guard)) {
        let (guard, [cancelled, second]) = it.holder_and_waiters();
        thread::scope(|threads| {
            threads.spawn(loss(&guard));
            threads.spawn(|| drop(cancelled));
            threads.spawn(|| it.cycle(second));
            release(guard);
        });
    }
    check(|it| race(it, drop));
    check(|it| race(it, |guard| _ = block_on(guard.release())));
}

#[test]
fn a_cancelled_head_passes_on_a_grant_from_the_store() {
    check(|it| {
        let other = Client::with_store(Arc::new(it.store.new_client()));
        let mutex = other.mutex("job");
        let guard = it.hold(Box::pin(async move { mutex.lock().await }));
        let (head, follower) = (queued(it.lock()), queued(it.lock()));
        thread::scope(|threads| {
            threads.spawn(|| drop(head));
            threads.spawn(|| it.cycle(follower));
            block_on(guard.release());
        });
    });
}

#[test]
fn closing_during_a_hand_off_ends_every_wait_and_hold() {
    check(|it| {
        let (guard, waiters) = it.holder_and_waiters::<2>();
        thread::scope(|threads| {
            threads.spawn(|| drop(guard));
            for waiter in waiters {
                threads.spawn(|| match block_on(waiter) {
                    Ok(guard) => assert_eq!(block_on(guard.lost()), LossReason::Closed),
                    Err(error) => assert_eq!(error.kind(), ErrorKind::Closed),
                });
            }
            block_on(it.client.clone().close());
        });
    });
}
