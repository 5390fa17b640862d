//! Acquires for a call that gives up on a busy lock, such as `try_lock`.
//!
//! Its caller may skip a job, so "busy" must mean that somebody runs it. Nobody does if the lock is
//! only kept by the `hold_after_cancel` of interrupted work, which may be this caller's own. The call
//! therefore waits for an *idle lease*: one that nobody renews or waits for, and that ends soon.
//!
//! A call for one name waits in the queue, so that later callers see a waiter and give up at once.

use std::time::Duration;

use fencelock_core::{Moment, RetryStrategy};

use super::{is_temporary, lock_when_free};
use crate::{
    acquire::{
        polling, queues::LocalQueues, result::AttemptResult, retry::decisive, wait_state::WaitState,
    },
    guard::Guard,
    types::{BusyView, Error, HolderView},
};

/// How long a call stays in the queue after the lease's end, to receive its turn.
const TIME_FOR_TURN: Duration = Duration::from_millis(100);

/// Makes a single attempt.
pub(in crate::acquire) async fn attempt(
    wait: &mut WaitState<'_>,
    queues: &LocalQueues,
) -> Result<AttemptResult, Error> {
    let result = decisive::once(wait).await?;
    let AttemptResult::Busy(busy) = &result else { return Ok(result) };
    let Some(limit) = idle_lease_limit(wait, &BusyView::of(busy).holder) else { return Ok(result) };

    match Box::pin(lock_by(wait, queues, limit)).await? {
        Some(guard) => Ok(AttemptResult::Granted(guard)),
        None => Box::pin(decisive::once(wait)).await,
    }
}

/// Makes a single attempt, and reports a busy lock as an expired wait.
pub(super) async fn lock(wait: &mut WaitState<'_>, queues: &LocalQueues) -> Result<Guard, Error> {
    wait.trace.count_request();
    match attempt(wait, queues).await? {
        AttemptResult::Granted(guard) => return Ok(guard),
        AttemptResult::Busy(busy) => wait.busy(&busy),
        AttemptResult::Queued(queued, _) => wait.busy(&queued.busy),
        AttemptResult::Failed(error) | AttemptResult::UsedUp(error) => return Err(error),
    }
    Err(wait.expired())
}

/// Works like [`lock`], but retries failed requests until the wait limit, as `run --cron` does.
pub(super) async fn lock_despite_failures(
    wait: &mut WaitState<'_>,
    queues: &LocalQueues,
) -> Result<Guard, Error> {
    let busy = match polling::lock(wait, &RetryStrategy::None).await {
        Err(error) if error.is_wait_expired() => error,
        result => return result,
    };
    let limit = busy.holder().and_then(|holder| idle_lease_limit(wait, holder));
    let Some(limit) = limit else { return Err(busy) };

    match Box::pin(lock_by(wait, queues, limit)).await? {
        Some(guard) => Ok(guard),
        None => polling::lock(wait, &RetryStrategy::None).await,
    }
}

/// Returns until when to wait for the holder's lease, or `None` if the call must give up now.
fn idle_lease_limit(wait: &WaitState<'_>, holder: &HolderView) -> Option<Moment> {
    let is_idle = holder.unattended && holder.waiting == 0 && is_sole_holder(holder);
    // A caller that renews nothing, such as a shell's `acquire`, may use its TTL as a `min_hold`.
    if !is_idle || wait.options.policy.unattended {
        return None;
    }

    // The end of a `min_hold` looks the same, and most of that must stop a second run of the job.
    let mut longest = wait.options.hold_after_cancel;
    let min_hold = wait.options.policy.min_hold;
    if !min_hold.is_zero() {
        longest = longest.min(min_hold / 4);
    }

    let left = holder.remaining?;
    if longest.is_zero() || left > longest {
        return None;
    }

    let lease_end = wait.context.clock.now().saturating_add(left);
    let limit = lease_end.saturating_add(TIME_FOR_TURN.min(longest));
    wait.may_last_until(limit).then_some(limit)
}

/// Returns `false` for readers and for some of a semaphore's permits, which cancelled work releases
/// at once.
fn is_sole_holder(holder: &HolderView) -> bool {
    let Some(sharing) = &holder.sharing else { return true };

    let has_all_permits = sharing.holders == 1 && sharing.limit == Some(sharing.used);
    has_all_permits || sharing.owner.is_some()
}

/// Waits for the lock until `limit`, and then restores the call's own limit.
///
/// After `None`, the caller must ask again. The limit can pass while the lock is free, as on a distant
/// store, and others may have skipped the job because this call was waiting.
async fn lock_by(
    wait: &mut WaitState<'_>,
    queues: &LocalQueues,
    limit: Moment,
) -> Result<Option<Guard>, Error> {
    // Another of its names may have a working holder, so nobody may skip on account of this call.
    if wait.plan.names().len() > 1 || wait.options.is_part {
        wait.context.clock.sleep_until(limit).await;
        return Ok(None);
    }

    let original = wait.deadline.end_at(limit);
    let result = lock_when_free(wait, queues).await;
    wait.restart(original);

    match result {
        Ok(guard) => Ok(Some(guard)),
        Err(error) if is_temporary(&error) => Ok(None),
        Err(error) => Err(error),
    }
}
