//! Ends the keeper's work when its client is closed or dropped.

use std::{collections::HashSet, sync::Arc, time::Duration};

use fencelock_core::{LeaseState, LossReason, Moment};
use fencelock_store::rt::{self, IgnorePoison};

use super::{ALL_JOBS, Job, Keeper, NO_JOBS, job::Unconfirmed, paused};
use crate::{engine::context::Context, types::Error};

impl Keeper {
    /// Waits up to `limit` for pending releases, and lets the thread exit after the last guard.
    pub(crate) fn clients_gone(&self, context: &Arc<Context>, limit: Duration) {
        // While the clock is paused, no retry can become due.
        let is_paused = paused::run_due(context).is_some();
        let limit = if is_paused { Duration::ZERO } else { limit };
        let end = rt::monotonic_now().saturating_add(limit);

        let mut state = self.state();
        state.clients_gone = true;
        if state.running {
            self.wake.notify_one();
        }

        while !state.jobs.is_empty() {
            let left = end.saturating_since(rt::monotonic_now());
            if left.is_zero() {
                break;
            }
            let waited = self.drained.wait_timeout(state, left);
            state = waited.ignore_poison().0;
        }
    }

    /// Queues the clean-up of outstanding requests. Returns `true` if nothing is left to wait for.
    fn clean_up_requests(&self) -> bool {
        let mut guard = self.state();
        let state = &mut *guard;
        state.is_draining = true;

        let has_no_requests = state.requests.hand_over(&mut state.jobs, false);
        let is_done = has_no_requests && state.leases.is_empty() && state.jobs.is_empty();

        let due = state.jobs.next();
        self.wake_by(guard, due);
        is_done
    }

    /// Waits up to `limit` until no request, lease or release is left. Returns `false` if any is.
    pub(crate) async fn drain(&self, context: &Context, limit: Duration) -> bool {
        let drained = async {
            loop {
                let notified = self.drained_async.notified();
                rt::pin!(notified);
                notified.as_mut().enable();
                if self.clean_up_requests() {
                    return;
                }
                notified.await;
            }
        };

        context.clock.timeout(limit, drained).await.is_some()
    }

    /// Ends all leases, waits up to `limit` for their releases and closes the store. Returns an
    /// error for each lock that may still be held.
    ///
    /// If a release has not been attempted by then, the thread closes the store after that attempt.
    pub(crate) async fn close(&self, context: &Context, limit: Duration) -> Vec<Error> {
        self.end_leases(context);
        let is_drained = self.drain(context, limit).await;

        let (mut unconfirmed, is_store_needed) = self.stop_waiting();
        if !is_store_needed {
            context.store.close().await;
        }
        if is_drained {
            // Every lock is free, although a guard may since have begun to release its lock again.
            return Vec::new();
        }

        let mut seen_tokens = HashSet::new();
        unconfirmed.retain(|job| seen_tokens.insert(job.token));
        unconfirmed.into_iter().map(|job| job.error(&context.display)).collect()
    }

    fn end_leases(&self, context: &Context) {
        for cell in self.leases() {
            if matches!(cell.state(), LeaseState::Held | LeaseState::Suspect) {
                context.lose(&cell, LossReason::Closed);
            } else {
                context.lose(&cell, LossReason::Expired);
            }
        }

        // Record this first, because a caller that cancels `close` has chosen its own time limit.
        let mut state = self.state();
        state.awaited_by_close = state.jobs.last_id();
    }

    /// Queues the clean-up of unanswered requests. Returns the unconfirmed releases, and `true` if
    /// the store is still needed, in which case the thread closes it later.
    ///
    /// This is one critical section. Otherwise, the thread could confirm a release first, and an
    /// acquire that is still on its way to the store would not be reported.
    fn stop_waiting(&self) -> (Vec<Unconfirmed>, bool) {
        let mut guard = self.state();
        let state = &mut *guard;
        let is_last_chance = true;
        state.requests.hand_over(&mut state.jobs, is_last_chance);

        let mut unconfirmed = state.jobs.unconfirmed();
        let is_store_needed = state.jobs.any_untried();
        for cell in state.leases.cells() {
            unconfirmed.extend(Job::of_lease(cell).unconfirmed());
        }

        state.closes_store = is_store_needed;
        state.awaited_by_close = if is_store_needed { NO_JOBS } else { ALL_JOBS };
        self.wake_by(guard, Moment::START);
        (unconfirmed, is_store_needed)
    }
}
