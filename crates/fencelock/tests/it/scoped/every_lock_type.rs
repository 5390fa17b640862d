//! Runs the mutex scenarios of `every_api.rs` on every lock type, and tests which holders can
//! coexist.

use std::{
    cell::{Cell, RefCell},
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{
        Mutex,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};

use fencelock::{ErrorKind, admin::Inspection, config::Renew};

use crate::{
    scoped::{
        apis::{LockSpec, Outcome, TIMEOUT, TTL, serial},
        lock_types::{APIS, Api, KINDS, Kind, for_each_kind, hold, hold_as},
    },
    support::{BlockingPair, on_another_thread, unless_busy, until_blocking},
};

const SPEC: LockSpec = LockSpec { name: "", ttl: TTL, wait: TIMEOUT, renewal: Renew::Auto };

/// Returns whether another client's single attempt at a conflicting lock is refused.
fn excludes_others(kind: Kind, pair: &BlockingPair) -> bool {
    on_another_thread(|| match kind {
        Kind::Permits => {
            let two = pair.other.semaphore("gpu", 3).try_acquire_many(2);
            unless_busy(two).is_none()
        }
        _ => unless_busy(pair.other.rwlock("job").try_write()).is_none(),
    })
}

#[test]
fn step_runs_once_under_the_lock() {
    for_each_kind(|kind, api, pair| {
        let steps = Cell::new(0);
        let ended = hold(kind, api, &pair.own, SPEC, || {
            steps.set(steps.get() + 1);
            assert!(matches!(pair.other.inspect(kind.name()), Ok(Inspection::Held(_))));
            assert!(excludes_others(kind, pair));
        });
        assert_eq!((ended, steps.get()), (Outcome::Done, 1));
        assert!(pair.is_free(kind.name()), "the lock is free when the call returns");
    });
}

#[test]
#[ignore = "slow"]
fn force_release_is_a_loss_needs_extended() {
    for_each_kind(|kind, api, pair| {
        let ended = hold(kind, api, &pair.own, SPEC, || {
            pair.other.danger().force_release(kind.name()).expect("the lock is held");
        });
        assert!(matches!(ended, Outcome::Lost(_)), "{ended:?}");
    });
}

#[test]
fn panic_releases_the_lock() {
    for_each_kind(|kind, api, pair| {
        let panics = || hold(kind, api, &pair.own, SPEC, || panic!("deliberate panic"));
        assert!(catch_unwind(AssertUnwindSafe(panics)).is_err(), "the panic propagates");
        until_blocking("the lock is free", || pair.is_free(kind.name()));
        assert_eq!(hold(kind, api, &pair.own, SPEC, || {}), Outcome::Done);
    });
}

/// A nested call that could wait forever fails at once. One that is compatible with the outer hold
/// succeeds.
#[test]
fn nested_acquire_depends_on_the_lock_type() {
    for_each_kind(|kind, api, pair| {
        if !api.is_scoped() {
            return; // Guards do not detect nesting.
        }
        let own = &pair.own;
        let ended = hold(kind, api, own, SPEC, || match kind {
            Kind::Reader => {
                let lock = own.rwlock("job").wait(TIMEOUT);
                assert!(lock.read().unwrap_err().is_already_held());
                assert!(lock.write().unwrap_err().is_already_held());
                assert!(lock.try_read().is_ok(), "a try cannot deadlock");
            }
            Kind::Writer | Kind::Set | Kind::Across => {
                let lock = own.rwlock("job").wait(TIMEOUT);
                assert!(lock.read().unwrap_err().is_already_held());
                assert!(lock.try_write().unwrap_err().is_already_held());
            }
            Kind::Permits => {
                let permits = own.semaphore("gpu", 3).wait(TIMEOUT);
                assert!(permits.acquire().unwrap_err().is_already_held());
                assert!(permits.try_acquire().is_ok());
            }
            Kind::Hold => {
                let lock = own.reentrant("job", "me").wait(TIMEOUT);
                assert_eq!(lock.run(|_held| lock.hold_count()).unwrap().unwrap(), 2);
                let other = own.reentrant("job", "another").wait(TIMEOUT);
                assert!(other.lock().unwrap_err().is_already_held());
            }
        });
        assert_eq!(ended, Outcome::Done);
    });
}

#[test]
fn busy_lock_expires_the_wait_and_skips_the_step() {
    let _serial = serial();
    let pairs = BlockingPair::all();
    let held: Vec<_> = pairs
        .iter()
        .flat_map(|pair| [Kind::Writer, Kind::Permits].map(|kind| kind.taken_by_other(pair)))
        .collect();
    let stays_busy = |kind: Kind, api, pair: &BlockingPair, wait| {
        let ended = hold(kind, api, &pair.own, LockSpec { wait, ..SPEC }, || {
            panic!("the step must not run")
        });
        let what = format!("{kind:?} by {api:?} on {}", pair.own.store_display());
        assert_eq!(ended, Outcome::Failed(ErrorKind::WaitExpired), "{what}");
    };
    // One attempt is enough here. `every_api.rs` tests a longer wait, which all types share.
    for (pair, kind) in pairs.iter().flat_map(|pair| KINDS.map(|kind| (pair, kind))) {
        APIS.into_iter().for_each(|api| stays_busy(kind, api, pair, Duration::ZERO));
    }
    for release in held {
        assert_eq!(Outcome::from(release()), Outcome::Done);
    }
}

#[test]
#[ignore = "slow"]
fn waiter_runs_after_the_release_needs_extended() {
    for_each_kind(|kind, api, pair| {
        let release = kind.taken_by_other(pair);
        std::thread::scope(|scope| {
            let waiting = scope.spawn(|| hold(kind, api, &pair.own, SPEC, || {}));
            until_blocking("the waiter is queued", || pair.waiting(kind.name()) == 1);
            assert_eq!(Outcome::from(release()), Outcome::Done);
            assert_eq!(waiting.join().unwrap(), Outcome::Done);
        });
    });
}

#[test]
#[ignore = "slow"]
fn takeover_is_a_loss_and_leaves_the_new_holder_alone_needs_extended() {
    for_each_kind(|kind, api, pair| {
        let next = RefCell::new(None);
        let ended = hold(kind, api, &pair.own, SPEC, || {
            pair.other.danger().force_release(kind.name()).expect("the lock is held");
            next.replace(Some(kind.taken_by_other(pair)));
        });
        assert!(matches!(ended, Outcome::Lost(_)), "{ended:?}");
        let release = next.take().expect("the other client acquired the lock");
        assert_eq!(Outcome::from(release()), Outcome::Done, "the new holder's lease is intact");
    });
}

/// The step waits until another client is granted a conflicting lock, which is after its validity
/// has ended.
#[test]
#[ignore = "slow"]
fn step_that_outlives_the_lease_is_a_loss_needs_extended() {
    for_each_kind(|kind, api, pair| {
        let ttl = Duration::from_millis(200);
        let spec = LockSpec { ttl, renewal: Renew::Manual, ..SPEC };
        let ended = loop {
            let ended = hold(kind, api, &pair.own, spec, || {
                let others = Api::ThreadRun;
                let next = on_another_thread(|| {
                    hold_as("other", conflicting_kind(kind), others, &pair.other, SPEC, || {})
                });
                assert_eq!(next, Outcome::Done, "the lease expires");
            });
            // If the machine stalled during the grant, the step never ran.
            if ended != Outcome::Failed(ErrorKind::TooLate) {
                break ended;
            }
        };
        assert!(matches!(ended, Outcome::Lost(_)), "{ended:?}");
        until_blocking("the rest of the set is released", || pair.is_free("beside"));
    });
}

/// Returns a lock type that conflicts with `kind`.
fn conflicting_kind(kind: Kind) -> Kind {
    if kind == Kind::Permits { Kind::Permits } else { Kind::Writer }
}

/// Threads of two clients increment a counter non-atomically, through every API.
#[test]
fn exclusive_types_exclude_across_all_apis() {
    let _serial = serial();
    const ROUNDS: u32 = 2;
    let pairs = BlockingPair::all();
    let exclusive = KINDS.into_iter().filter(|kind| *kind != Kind::Reader);
    for (pair, kind) in
        pairs.iter().flat_map(|pair| exclusive.clone().map(move |kind| (pair, kind)))
    {
        let (read, written) = (AtomicU32::new(0), Mutex::new(0));
        let step = || {
            let before = read.load(Ordering::SeqCst);
            std::thread::yield_now();
            *written.lock().unwrap() += 1;
            read.store(before + 1, Ordering::SeqCst);
        };
        std::thread::scope(|scope| {
            for (api, (client, caller)) in APIS
                .into_iter()
                .flat_map(|api| [(api, (&pair.own, "own")), (api, (&pair.other, "other"))])
            {
                let step = &step;
                scope.spawn(move || {
                    let owner = format!("{caller} by {api:?}");
                    for _ in 0..ROUNDS {
                        assert_eq!(hold_as(&owner, kind, api, client, SPEC, step), Outcome::Done);
                    }
                });
            }
        });
        let counted = read.load(Ordering::SeqCst);
        assert_eq!(counted, *written.lock().unwrap(), "{kind:?} on {}", pair.own.store_display());
        assert_eq!(counted, ROUNDS * 2 * u32::try_from(APIS.len()).unwrap());
    }
}
