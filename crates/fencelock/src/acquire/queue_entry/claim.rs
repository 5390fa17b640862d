//! Extends the short lease of a hand-off before its caller starts work, unless the keeper can.
//!
//! The claim must last until the reply to that renewal. If it arrives too late for that, its waiter
//! rejoins at the back of the queue.

use std::time::Duration;

use fencelock_store::StoreError;

use crate::{
    acquire::{plan::Plan, wait_state::WaitState},
    guard::Guard,
    types::{Error, Renew},
};

/// A grant that may be shorter than the TTL.
pub(super) struct Claim {
    guard: Guard,
    term: Duration,
}

impl Claim {
    pub(super) const fn new(guard: Guard, term: Duration) -> Self {
        Self { guard, term }
    }

    /// Renews the lease for the full TTL if that cannot be left to the keeper.
    pub(super) async fn extend(&self, wait: &mut WaitState<'_>) -> Result<(), Error> {
        let WaitState { context, plan, .. } = *wait;
        if !self.needs_extension(plan) {
            return Ok(());
        }

        let cutoff = {
            let timeouts = context.timeouts();
            wait.deadline.note_delay_past_limit(&timeouts);
            wait.deadline.cutoff(&timeouts)
        };
        let renewal = context.clock.timeout_at(cutoff, self.guard.renew(plan.ttl().into()));
        let renewed = Box::pin(renewal).await.unwrap_or_else(|| {
            let error = StoreError::unknown("the wait ended before the store confirmed the grant");
            Err(context.store_error(error).with_names(plan.names()))
        });

        // The keeper may have succeeded meanwhile.
        if self.needs_extension(plan) { renewed } else { Ok(()) }
    }

    fn needs_extension(&self, plan: &Plan) -> bool {
        if self.term >= plan.ttl().as_duration() {
            return false;
        }
        if plan.lease_options.renewal == Renew::Manual {
            return true;
        }

        // A round trip can take twice as long as the grant took to arrive. If less than that remains,
        // the claim could expire after the caller's work has started.
        let is_late = self.guard.validity_left() < self.term / 3 * 2;
        is_late && plan.mode().kind().is_held()
    }

    pub(super) fn into_guard(self) -> Guard {
        self.guard
    }
}
