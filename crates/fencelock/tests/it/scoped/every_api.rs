//! Tests the behaviour that all locking APIs share.

use std::{
    cell::{Cell, RefCell},
    panic::{AssertUnwindSafe, catch_unwind},
    pin::pin,
    task::{Context, Poll, Waker},
    time::Duration,
};

use fencelock::{ErrorKind, LossReason, admin::Inspection, config::Renew};

use crate::{
    scoped::apis::{LockSpec, MUTEX_APIS, MutexApi, Outcome, for_each_api, serial},
    support::{BlockingPair, on_another_thread, until_blocking},
};

#[test]
fn step_runs_once_under_the_lock() {
    for_each_api(|api, pair| {
        let tokens = RefCell::new(Vec::new());
        for _ in 0..2 {
            let steps = Cell::new(0);
            let ended = api.hold(&pair.own, LockSpec::of("job"), || {
                steps.set(steps.get() + 1);
                let Ok(Inspection::Held(holder)) = pair.other.inspect("job") else {
                    panic!("the lock is held")
                };
                tokens
                    .borrow_mut()
                    .push(holder.fencing_token.expect("the store issues fencing tokens"));
            });
            assert_eq!((ended, steps.get()), (Outcome::Done, 1));
            assert!(pair.is_free("job"), "the lock is free when the call returns");
        }
        assert!(tokens.borrow().is_sorted_by(|first, second| first < second));
    });
}

#[test]
#[ignore = "slow"]
fn busy_lock_expires_the_wait_and_skips_the_step_needs_extended() {
    let _serial = serial();
    let pairs = BlockingPair::all();
    let held: Vec<_> = pairs.iter().map(|pair| pair.taken_by_other("job")).collect();
    // A wait of zero makes one attempt, however long that takes. Eight seconds are enough to
    // connect and subscribe on a loaded machine, and end before the first heartbeat. A request that
    // is cut off by the end of the wait would have an unknown outcome.
    for wait in [Duration::ZERO, Duration::from_secs(8)] {
        std::thread::scope(|scope| {
            for (pair, api) in pairs.iter().flat_map(|pair| MUTEX_APIS.map(|api| (pair, api))) {
                scope.spawn(move || {
                    let spec = LockSpec { wait, ..LockSpec::of("job") };
                    let ended = api.hold(&pair.own, spec, || panic!("the step must not run"));
                    let what = format!("{api:?} on {}", pair.own.store_display());
                    assert_eq!(ended, Outcome::Failed(ErrorKind::WaitExpired), "{what}");
                });
            }
        });
    }
    for guard in held {
        assert_eq!(Outcome::from(guard.release()), Outcome::Done);
    }
}

#[test]
fn waiter_runs_after_the_release() {
    for_each_api(|api, pair| {
        let held = pair.taken_by_other("job");
        std::thread::scope(|scope| {
            let waiting = scope.spawn(|| api.hold(&pair.own, LockSpec::of("job"), || {}));
            until_blocking("the waiter is queued", || pair.waiting("job") == 1);
            assert_eq!(Outcome::from(held.release()), Outcome::Done);
            assert_eq!(waiting.join().unwrap(), Outcome::Done);
        });
    });
}

#[test]
fn takeover_is_a_loss_and_leaves_the_new_holder_alone() {
    for_each_api(|api, pair| {
        let next = RefCell::new(None);
        let ended = api.hold(&pair.own, LockSpec::of("job"), || {
            pair.other.danger().force_release("job").expect("the lock is held");
            next.replace(Some(pair.taken_by_other("job")));
        });
        assert_eq!(ended, Outcome::Lost(LossReason::Taken));
        let next = next.take().expect("the other client acquired the lock");
        assert_eq!(
            Outcome::from(next.release()),
            Outcome::Done,
            "the new holder's lease is intact"
        );
    });
}

#[test]
fn force_release_is_a_loss() {
    for_each_api(|api, pair| {
        let ended = api.hold(&pair.own, LockSpec::of("job"), || {
            pair.other.danger().force_release("job").expect("the lock is held");
        });
        assert!(matches!(ended, Outcome::Lost(_)), "{ended:?}");
    });
}

/// The step waits until another client is granted the lock, which is after its validity has ended.
#[test]
fn step_that_outlives_the_lease_is_a_loss() {
    for_each_api(|api, pair| {
        let ttl = Duration::from_millis(200);
        let spec = LockSpec { ttl, renewal: Renew::Manual, ..LockSpec::of("job") };
        let ended = loop {
            let ended = api.hold(&pair.own, spec, || {
                let next = on_another_thread(|| pair.other.mutex("job").lock())
                    .expect("the lease expires");
                assert_eq!(Outcome::from(next.release()), Outcome::Done);
            });
            // If the machine stalled during the grant, the step never ran.
            if ended != Outcome::Failed(ErrorKind::TooLate) {
                break ended;
            }
        };
        assert!(matches!(ended, Outcome::Lost(_)), "{ended:?}");
    });
}

#[test]
fn panic_releases_the_lock() {
    for_each_api(|api, pair| {
        let panics = || api.hold(&pair.own, LockSpec::of("job"), || panic!("deliberate panic"));
        assert!(catch_unwind(AssertUnwindSafe(panics)).is_err(), "the panic propagates");
        until_blocking("the lock is free", || pair.is_free("job"));
        assert_eq!(api.hold(&pair.own, LockSpec::of("job"), || {}), Outcome::Done);
    });
}

#[test]
fn nested_acquire_fails_at_once_in_scoped_apis() {
    for_each_api(|api, pair| {
        let ended = api.hold(&pair.own, LockSpec::of("job"), || {
            // The blocking and async APIs detect nesting alike.
            let nested = pair.own.mutex("job").wait(Duration::ZERO).lock().unwrap_err();
            let mutex = pair.own.as_async().mutex("job").wait(Duration::ZERO);
            let mut lock = pin!(mutex.lock());
            let polled = lock.as_mut().poll(&mut Context::from_waker(Waker::noop()));
            if api.is_scoped() {
                assert!(nested.is_already_held(), "{nested}");
                assert!(matches!(polled, Poll::Ready(Err(error)) if error.is_already_held()));
            } else {
                assert!(nested.is_wait_expired(), "{nested}");
            }
            // Neither another name nor another caller counts as nesting.
            assert_eq!(
                MutexApi::ThreadRun.hold(&pair.own, LockSpec::of("inner"), || {}),
                Outcome::Done
            );
            let other = on_another_thread(|| pair.other.mutex("job").try_lock());
            assert!(other.unwrap_err().is_busy());
        });
        assert_eq!(ended, Outcome::Done);
        assert_eq!(MutexApi::ThreadRun.hold(&pair.own, LockSpec::of("job"), || {}), Outcome::Done);
    });
}

/// Threads of two clients increment a counter non-atomically, through every API.
#[test]
fn all_apis_exclude_each_other() {
    const ROUNDS: u32 = 4;
    for pair in &BlockingPair::all() {
        let (read, written) = (std::sync::atomic::AtomicU32::new(0), std::sync::Mutex::new(0));
        let step = || {
            let before = read.load(std::sync::atomic::Ordering::SeqCst);
            std::thread::yield_now();
            *written.lock().unwrap() += 1;
            read.store(before + 1, std::sync::atomic::Ordering::SeqCst);
        };
        std::thread::scope(|scope| {
            for api in MUTEX_APIS {
                for client in [&pair.own, &pair.other] {
                    let step = &step;
                    scope.spawn(move || {
                        for _ in 0..ROUNDS {
                            assert_eq!(
                                api.hold(client, LockSpec::of("counter"), step),
                                Outcome::Done
                            );
                        }
                    });
                }
            }
        });
        let counted = read.load(std::sync::atomic::Ordering::SeqCst);
        assert_eq!(counted, *written.lock().unwrap(), "{}", pair.own.store_display());
        assert_eq!(counted, ROUNDS * 2 * u32::try_from(MUTEX_APIS.len()).unwrap());
    }
}
