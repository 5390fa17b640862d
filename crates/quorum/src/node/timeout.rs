//! The timeout for one request to one node, which grows while a majority needs longer.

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
