//! Checks that a waiter acquires the lock after the other library releases it.
//!
//! The latency is reported but not asserted.

use std::{
    sync::mpsc::channel,
    time::{Duration, Instant},
};

use fencelock::Released;

use super::Outcome;
use crate::fixture::{Fixture, LONG};

/// Measures the time from the peer's release to Fencelock's grant.
pub(super) fn by_them(fixture: &Fixture, wakes: usize) -> Outcome {
    let mut driver = fixture.driver();
    let latencies = (0..wakes).map(|_| {
        fixture.takes(&mut driver, "wake-us", LONG);
        let (refused, was_refused) = channel();
        let mutex = fixture.mutex("wake-us", LONG).on_busy(move |_| {
            let _ = refused.send(());
        });
        std::thread::scope(|scope| {
            let waiter = scope.spawn(move || {
                let guard = mutex.lock().expect("it is released");
                let granted = Instant::now();
                assert_eq!(guard.release(), Released::Held);
                granted
            });
            was_refused.recv().expect("the waiter sends a request");
            let released = Instant::now();
            assert!(driver.ask("release").is_done());
            waiter.join().expect("the waiter acquires it") - released
        })
    });
    Outcome::Woken(median(latencies.collect()))
}

/// Measures the time from Fencelock's release to the peer's grant.
pub(super) fn by_us(fixture: &Fixture, wakes: usize) -> Outcome {
    let mut driver = fixture.driver();
    let latencies = (0..wakes).map(|_| {
        let guard = fixture.mutex("wake-them", LONG).lock().expect("it is free");
        fixture.begins_to_wait(&mut driver, "wake-them", LONG);
        let released = Instant::now();
        assert_eq!(guard.release(), Released::Held);
        fixture.is_granted(&mut driver, "wake-them", LONG);
        let latency = released.elapsed();
        assert!(driver.ask("release").is_done());
        latency
    });
    Outcome::Woken(median(latencies.collect()))
}

fn median(mut latencies: Vec<Duration>) -> Duration {
    latencies.sort();
    latencies[latencies.len() / 2]
}
