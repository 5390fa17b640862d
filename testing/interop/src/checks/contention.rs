//! Checks that critical sections never overlap while both libraries contend for a lock.

use fencelock::Released;
use fencelock_testkit::Witness;

use crate::fixture::{Fixture, LONG};

/// Races both libraries for a free lock. Each acquires it once per round, so neither can starve the
/// other.
pub(super) fn rounds(fixture: &Fixture, rounds: usize) {
    let directory = tempfile::tempdir().expect("a directory");
    let witness = Witness::in_directory(directory.path());
    let mut driver = fixture.driver();
    let ours = fixture.mutex("contended", LONG);
    for _ in 0..rounds {
        std::thread::scope(|scope| {
            let waiter = scope.spawn(|| {
                let guard = ours.lock().expect("it is released");
                let inside =
                    witness.enter("ours").expect("the peer is outside the critical section");
                guard.renew(LONG).expect("Fencelock still holds it");
                drop(inside);
                assert_eq!(guard.release(), Released::Held);
            });
            fixture.waits(&mut driver, "contended", LONG);
            let inside =
                witness.enter("theirs").expect("Fencelock is outside the critical section");
            // This only prolongs the critical section. Some peers do not support the command.
            let _ = driver.ask("holding");
            drop(inside);
            assert!(driver.ask("release").is_done());
            waiter.join().expect("Fencelock acquires it");
        });
    }
    let verdict = witness.check();
    verdict.assert_exclusive();
    assert_eq!(verdict.entries, 2 * rounds);
}
