//! The timeout for one request to one node, which grows while a majority needs longer.
//!
//! It is three times the longer of a majority's last two reply times, and doubles when no majority
//! replies in time. It stays between one and 16 times `node_timeout`, and the caller's deadline
//! also applies. Two prompt rounds restore the configured value.
//!
//! Acquires have a second such timeout, which only prompt grants lower, because fast refusals would
//! otherwise hide slow grants.
//!
//! See the tests `release_adapts_to_a_quorum_that_has_become_slow` and
//! `fast_refusals_do_not_hide_slow_grants`.

use std::time::Duration;

use fencelock_store::RoundTrip;

/// The caller's own deadline usually ends a request before this many timeouts.
const MAX_STRETCH: u32 = 16;

#[derive(Debug)]
pub(crate) struct NodeTimeout {
    /// The configured timeout.
    pub(crate) least: Duration,
    /// The time until a majority has replied. A slow minority does not count.
    majority: RoundTrip,
}

impl NodeTimeout {
    pub(crate) fn new(least: Duration) -> Self {
        Self { least, majority: RoundTrip::default() }
    }

    pub(crate) fn current(&self) -> Duration {
        self.majority.timeout(self.least, MAX_STRETCH)
    }

    pub(crate) fn record(&self, took: Duration, has_majority: bool) {
        if has_majority {
            self.majority.answered(took);
        } else if took >= self.least {
            self.majority.timed_out(took);
        }
    }
}
