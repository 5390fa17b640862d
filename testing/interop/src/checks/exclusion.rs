//! Checks that each library excludes the other, and that Fencelock reads the peer's TTL correctly.

use std::time::{Duration, Instant};

use fencelock::Released;

use crate::{
    driver::Reply,
    fixture::{Fixture, LONG},
};

/// Checks that the peer's lock excludes Fencelock, which sees its TTL before and after a renewal.
pub(super) fn they_hold(fixture: &Fixture) {
    let mut driver = fixture.driver();
    let asked = Instant::now();
    fixture.takes(&mut driver, "theirs", TTL);
    let busy = fixture.refused("theirs");
    let seen = busy.holder.remaining.expect("the peer's lease expires");
    assert!(seen <= TTL, "a lease of {TTL:?} is seen with {seen:?} left");
    // The lease started after `asked`, which bounds how much of it has elapsed.
    let least = TTL.saturating_sub(asked.elapsed() + ROUNDING);
    assert!(seen >= least, "{seen:?} are seen where at least {least:?} are left");

    if let Reply::Done(left_ms) = driver.ask("ttl") {
        let left = Duration::from_millis(left_ms.parse().expect("a number"));
        assert!(left <= TTL, "they tell {left:?} of their lease of {TTL:?}");
    }
    match driver.ask(&format!("extend {}", TWICE.as_millis())) {
        Reply::Done(_) => {
            let seen =
                fixture.refused("theirs").holder.remaining.expect("the peer's lease expires");
            assert!(seen > TTL && seen <= TWICE, "renewed to {TWICE:?}, seen with {seen:?} left");
        }
        answer => assert_eq!(answer, Reply::Unsupported),
    }
    assert!(driver.ask("release").is_done());
    let guard = fixture.mutex("theirs", LONG).try_lock();
    assert_eq!(guard.expect("it was released").release(), Released::Held);
}

/// Checks that Fencelock's lock excludes the peer until it is released.
pub(super) fn we_hold(fixture: &Fixture) {
    let mut driver = fixture.driver();
    let guard = fixture.mutex("ours", LONG).lock().expect("it is free");
    assert_eq!(driver.ask("acquire ours 60000 0"), Reply::Busy);
    assert_eq!(guard.release(), Released::Held);
    fixture.takes(&mut driver, "ours", LONG);
    assert!(driver.ask("release").is_done());
}

/// Long enough to outlast the check on a slow machine.
const TTL: Duration = Duration::from_secs(120);

const TWICE: Duration = Duration::from_secs(240);

/// Stores and libraries round to milliseconds.
const ROUNDING: Duration = Duration::from_millis(10);
