//! Checks lease expiry when the holder releases too late or crashes.

use std::time::{Duration, Instant};

use fencelock::Released;

use crate::{
    driver::Reply,
    fixture::{Fixture, LONG},
};

/// Checks that a release after expiry reports the loss and leaves the new holder's lock intact.
pub(super) fn late_release(fixture: &Fixture) {
    let mut driver = fixture.driver();
    fixture.takes(&mut driver, "late-they", SHORT);
    let ours = fixture.mutex("late-they", LONG).lock().expect("the peer's lease expires");
    assert_eq!(driver.ask("release"), Reply::Expired);
    ours.renew(LONG).expect("Fencelock still holds it");
    assert_eq!(ours.release(), Released::Held);

    let ours = fixture.mutex("late-we", SHORT).lock().expect("it is free");
    fixture.waits(&mut driver, "late-we", LONG);
    let released = ours.release();
    assert!(matches!(released, Released::Expired | Released::Taken), "{released:?}");
    let _ = fixture.refused("late-we");
    let holding = driver.ask("holding");
    assert!(holding.is_done() || holding == Reply::Unsupported, "{holding:?}");
    assert!(driver.ask("release").is_done(), "the peer still holds it");
}

/// Checks that a waiter acquires a crashed holder's lock only after the lease expires.
pub(super) fn death(fixture: &Fixture) {
    let mut driver = fixture.driver();
    let asked = Instant::now();
    fixture.takes(&mut driver, "they-die", SHORT);
    driver.kill();
    let guard = fixture.mutex("they-die", LONG).lock().expect("the peer's lease expires");
    let after = asked.elapsed();
    assert!(after >= SHORT, "Fencelock took over a {SHORT:?} lease after {after:?}");
    assert_eq!(guard.release(), Released::Held);

    let mut driver = fixture.driver();
    let asked = we_die(fixture);
    fixture.waits(&mut driver, "we-die", LONG);
    let after = asked.elapsed();
    assert!(after >= SHORT, "the peer took over a {SHORT:?} lease after {after:?}");
    assert!(driver.ask("release").is_done());
}

/// Acquires and abandons a lock. Returns the time just before the request.
fn we_die(fixture: &Fixture) -> Instant {
    for _ in 0..TRIES {
        let asked = Instant::now();
        let guard = fixture.mutex("we-die", SHORT).lock().expect("it is free");
        // Leaking simulates a crash: the lease is neither renewed nor released. Retry if the
        // machine stalled and the lease has already expired.
        if guard.leak().is_ok() {
            return asked;
        }
    }
    panic!("this machine is too slow for leases of {SHORT:?}");
}

const TRIES: u32 = 10;

/// A TTL in whole seconds, because some peers support no finer unit.
const SHORT: Duration = Duration::from_secs(3);
