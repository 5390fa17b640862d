//! Polls for a condition.

use std::time::{Duration, Instant};

/// Returns the pause before the next check of a condition that has been awaited since `start`.
///
/// A check may open a connection or start a program, so long waits check less often.
#[must_use]
pub fn poll_interval(start: Instant) -> Duration {
    (start.elapsed() / 16).clamp(Duration::from_millis(1), Duration::from_millis(25))
}

/// Polls until `happened` returns `true`.
///
/// # Panics
///
/// Panics with `what` if the timeout passes first.
#[track_caller]
pub fn eventually(within: Duration, what: &str, mut happened: impl FnMut() -> bool) {
    let start = Instant::now();
    loop {
        // Check once more after the timeout, in case this thread was delayed.
        let late = start.elapsed() > within;
        if happened() {
            return;
        }
        assert!(!late, "did not happen within {within:?}: {what}");
        std::thread::sleep(poll_interval(start));
    }
}
