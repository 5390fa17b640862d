//! Lets a lease's work begin some time after its grant, as when it must wait for a thread.
//!
//! ```text
//!    grant           start          latest start
//!    |==== waiting ====|============ max_hold ============| lost
//!    |============ span ============|============ max_hold ============| lost if never started
//! ```
//!
//! Nothing here extends validity. A deferred lease gets beyond its first deadline only through
//! renewals, whose TTL stays capped at `max_hold`.

use std::time::Duration;

use fencelock_core::Moment;

use super::{cell::LeaseCell, policy::HoldLimits};

impl LeaseCell {
    /// Counts `max_hold` and `progress_within` from `span` after now.
    pub(crate) fn defer_limits(&self, span: Duration) {
        self.change_limits(|limits, now| limits.defer(now.saturating_add(span)));
    }

    /// Counts deferred limits from now.
    pub(crate) fn start_limits(&self) {
        self.change_limits(HoldLimits::start);
    }

    /// Changes the limits of a valid lease. Those of any other stay, as does the reason of its loss.
    fn change_limits(&self, change: impl FnOnce(&HoldLimits, Moment)) {
        self.change(|tracked| {
            let now = self.clock.now();
            if !tracked.lease.is_valid(now) {
                return;
            }

            change(&self.limits, now);
            tracked.lease = tracked.lease.clone().limited(self.limits.max_hold_end());
        });
    }

    /// Returns `true` if the lease is valid, but less than half of its term is left, and more time
    /// has passed since its grant arrived than is left.
    pub(crate) fn is_about_to_expire(&self) -> bool {
        // This comes first, because a forked child must not take the mutex.
        let left = self.validity_left();
        if left.is_zero() {
            return false;
        }

        // A renewal is due after a third of the term, so it is overdue by then.
        let is_renewal_overdue = left < self.tracked().lease.term() / 2;

        // A slow reply can leave a grant with little validity although nothing has failed, and its
        // renewal could be as slow. Such a grant is usable until half of that validity has gone.
        let age = self.clock.now().saturating_since(self.limits.answered());
        let is_new = age <= left;

        is_renewal_overdue && !is_new
    }

    /// Waits until the lease is not about to expire, because it was renewed or has ended.
    pub(crate) async fn renewed_or_ended(&self) {
        self.wait_for(|| if self.is_about_to_expire() { None } else { Some(()) }).await;
    }
}
