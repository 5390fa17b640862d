//! Bounds what a renewal may add to a lease's validity around a request that shortens the lease.
//!
//! The store may execute the renewal first and the shortening second, in which case the renewal's
//! reply overstates the remaining time.

use fencelock_core::{Moment, Ttl};

use super::cell::LeaseCell;

/// The shorten requests of one lease.
#[derive(Default)]
pub(crate) struct Shortenings {
    /// The number of requests without a definite outcome, and the shortest ttl among them.
    pending: Option<(u64, Ttl)>,
    /// When the last request finished, and the shortest ttl that any finished request set.
    finished: Option<(Moment, Ttl)>,
}

impl Shortenings {
    /// Records a request before it is sent.
    pub(crate) fn begin(&mut self, ttl: Ttl) {
        let (count, shortest) = self.pending.unwrap_or((0, ttl));
        self.pending = Some((count + 1, shortest.min(ttl)));
    }

    /// Records that a request was either executed or certainly will not be.
    pub(crate) fn end(&mut self, now: Moment) {
        let Some((count, ttl)) = self.pending else { return };
        self.pending = if count > 1 { Some((count - 1, ttl)) } else { None };

        let shortest = match self.finished {
            Some((_, earlier)) => earlier.min(ttl),
            None => ttl,
        };
        self.finished = Some((now, shortest));
    }

    /// Returns the most that a renewal sent at `sent` can be trusted to have left.
    pub(crate) fn cap(&self, sent: Moment) -> Option<Ttl> {
        let pending = self.pending.map(|(_, ttl)| ttl);
        let overlapping = match self.finished {
            Some((at, ttl)) if sent < at => Some(ttl),
            _ => None,
        };

        [pending, overlapping].into_iter().flatten().min()
    }
}

impl LeaseCell {
    /// Cuts validity to `ttl`. Must be called before the shorten request is sent.
    pub(crate) fn begin_shortening(&self, ttl: Ttl) {
        let now = self.clock.now();
        self.change(|tracked| {
            tracked.shortenings.begin(ttl);
            let shortest = tracked.shortenings.cap(Moment::NEVER).unwrap_or(ttl);
            tracked.lease.handle_shortening(shortest, now);
        });
    }

    /// Records that a shorten request has a definite outcome.
    pub(crate) fn end_shortening(&self) {
        self.tracked().shortenings.end(self.clock.now());
    }
}
