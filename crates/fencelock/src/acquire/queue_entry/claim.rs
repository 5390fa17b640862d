//! Extends the lease of a hand-off before its caller starts work, if it is short or has arrived late.
//!
//! The claim must last until the reply to that renewal. If it arrives too late for that, its waiter
//! rejoins at the back of the queue.
//!
//! A poll whose claim will be extended anyway asks the store not to confirm a hand-off that it finds.
//! The extension is then the only proof that the grant is durable, so it is never skipped.

use std::time::Duration;

use fencelock_core::Moment;
use fencelock_store::StoreError;

use crate::{
    acquire::wait_state::WaitState,
    guard::Guard,
    types::{Error, Renew},
};

/// A grant that may have less than the TTL left.
pub(super) struct Claim {
    guard: Guard,
    /// How long the store granted the lease for.
    term: Duration,
    /// How much of that was left when the store reported the grant.
    reported: Duration,
    /// When the claim's validity ends. The keeper's renewals do not move this, because they need not
    /// reach the store's replicas.
    deadline: Moment,
    /// Whether the store may have left this grant unconfirmed.
    is_unconfirmed: bool,
}

/// Returns `true` if a claim of `term` is so short that its waiter would extend it however soon it came.
pub(super) fn is_always_extended(wait: &WaitState<'_>, term: Duration) -> bool {
    let WaitState { options, plan, .. } = *wait;
    let is_short = term < enough_for_work(plan.ttl().as_duration());

    is_short && plan.mode().kind().is_held() && !options.caller_extends_claim
}

/// From its first moment, work must survive what it would survive just before any renewal.
fn enough_for_work(ttl: Duration) -> Duration {
    ttl / 3 * 2
}

impl Claim {
    /// Wraps a lease of `term` that the store announced at once, in a wakeup or a reply.
    pub(super) fn new(guard: Guard, term: Duration) -> Self {
        Self { deadline: guard.deadline(), guard, term, reported: term, is_unconfirmed: false }
    }

    /// Wraps a lease that a later request found. Its `term` is known only if the call asked to queue.
    pub(super) fn found(guard: Guard, term: Option<Duration>) -> Self {
        let reported = guard.cell().remaining_at_grant();
        let term = term.unwrap_or(reported);
        Self { deadline: guard.deadline(), guard, term, reported, is_unconfirmed: false }
    }

    /// Marks a lease that a poll has found without the store's confirmation.
    pub(super) fn unconfirmed(self) -> Self {
        Self { is_unconfirmed: true, ..self }
    }

    /// Renews the lease for the full TTL if that cannot be left to the keeper.
    pub(super) async fn extend(&self, wait: &mut WaitState<'_>) -> Result<(), Error> {
        let WaitState { context, plan, .. } = *wait;
        if !self.needs_extension(wait) {
            return Ok(());
        }

        let cutoff = {
            let timeouts = context.timeouts();
            wait.deadline.note_delay_past_limit(&timeouts);
            let cutoff = wait.deadline.cutoff(&timeouts);

            // A silent replica beside a working one delays the extension, but must not fail it.
            if wait.has_replicas { cutoff.max(timeouts.for_lease(self.deadline)) } else { cutoff }
        };

        let sent = context.clock.now();
        let renewal = context.clock.timeout_at(cutoff, self.guard.extend_claim(plan.ttl().into()));
        let renewed = Box::pin(renewal).await.unwrap_or_else(|| {
            let error = StoreError::unknown("the wait ended before the store confirmed the grant");
            Err(context.store_error(error).with_names(plan.names()))
        });

        let now = context.clock.now();
        if self.is_unconfirmed && renewed.is_ok() {
            context.grant_time.record(sent, now);
        }

        // The client's turn is for the work of its tasks, so the extension must not use it up.
        self.guard.cell().local.begin_turn(now);
        renewed
    }

    fn needs_extension(&self, wait: &WaitState<'_>) -> bool {
        let WaitState { options, plan, .. } = *wait;
        let ttl = plan.ttl().as_duration();

        if self.is_unconfirmed {
            return true;
        }

        let is_partial = self.reported < ttl;
        if is_partial && plan.lease_options.renewal == Renew::Manual {
            return true;
        }
        if !plan.mode().kind().is_held() {
            return false;
        }

        let left = self.deadline.saturating_since(wait.context.clock.now());
        let is_short = self.term < ttl && left < enough_for_work(ttl);
        if is_short && !options.caller_extends_claim {
            return true;
        }

        // A round trip can take twice as long as the grant took to arrive. If less than that remains,
        // the claim could expire after the caller's work has started.
        let has_arrived_late = is_partial && left < self.reported / 3 * 2;

        has_arrived_late || self.is_nearly_used_up(left)
    }

    /// Returns `true` if the waiter was away for so long that the keeper may not renew the lease.
    fn is_nearly_used_up(&self, left: Duration) -> bool {
        // The keeper sends no renewal in the last sixth of a term, and needs time to wake up.
        let is_too_short = left < self.term / 4;

        // With a very short TTL, every grant loses that much in transit. No extension could then
        // succeed, so every waiter would starve.
        let round_trip = self.guard.context().round_trip.shortest().unwrap_or_default();
        let has_been_away = self.term.saturating_sub(left) > round_trip.saturating_mul(2);

        is_too_short && has_been_away
    }

    pub(super) fn into_guard(self) -> Guard {
        self.guard
    }
}
