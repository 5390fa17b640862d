//! Waits by polling, for stores without a wait queue and callers that set a retry strategy.

use std::time::Duration;

use fencelock_core::{Backoff, Moment, RetryStrategy};
use fencelock_store::rt;

use super::{attempt::attempt, result::AttemptResult, wait_state::WaitState};
use crate::{engine::Context, guard::Guard, types::Error};

/// Retries until the lock is granted or the wait limit expires.
pub(super) async fn lock(wait: &mut WaitState<'_>, retry: &RetryStrategy) -> Result<Guard, Error> {
    poll(wait, retry).await?.ok_or_else(|| wait.expired())
}

/// Like [`lock`], but returns `None` if the lock is still busy when the retries or the wait end.
pub(super) async fn poll(
    wait: &mut WaitState<'_>,
    retry: &RetryStrategy,
) -> Result<Option<Guard>, Error> {
    let context = wait.context;
    let mut pace = Pace::new(context, retry, wait.end);
    loop {
        let tried_at = context.clock.now();
        wait.trace.count_request();
        let error = match attempt(wait).await? {
            AttemptResult::Granted(guard) => return Ok(Some(guard)),
            AttemptResult::Busy(busy) => {
                let remaining = busy.holder.remaining;
                wait.busy(&busy);
                if retry.start().next_delay(0).is_some() {
                    wait.check_can_wait()?;
                }
                if !pace.sleep(remaining).await {
                    return Ok(None);
                }
                continue;
            }
            AttemptResult::Failed(error) | AttemptResult::UsedUp(error) => error,
            // The request did not ask to be queued.
            AttemptResult::Queued(..) => continue,
        };
        let error = wait.failed(error, tried_at)?;
        if !pace.sleep_after_failure(wait.retry_limit(&error)).await {
            return Err(error);
        }
    }
}

/// Schedules the retries of one wait.
pub(super) struct Pace<'a> {
    context: &'a Context,
    backoff: Backoff<'a>,
    failures: u32,
    end: Moment,
}

impl<'a> Pace<'a> {
    pub(super) fn new(context: &'a Context, retry: &'a RetryStrategy, end: Moment) -> Self {
        Self { context, backoff: retry.start(), failures: 0, end }
    }

    /// Sleeps until the next attempt. Returns `false` if the wait has ended.
    pub(super) async fn sleep(&mut self, holder_remaining: Option<Duration>) -> bool {
        self.failures = 0;
        let Some(pause) = self.backoff.next_delay(rt::chance()) else { return false };
        // Retry just after the lease expires if that is sooner.
        let after = jitter(AFTER_LEASE_END) + ONE_TICK;
        let lease_end = holder_remaining.map(|left| left.saturating_add(after));
        self.pause(pause.min(lease_end.unwrap_or(Duration::MAX)), self.end).await
    }

    /// Backs off after a transient failure.
    pub(super) async fn sleep_after_failure(&mut self, end: Moment) -> bool {
        let pause = failure_pause(self.failures);
        self.failures += 1;
        self.pause(pause, end).await
    }

    async fn pause(&self, pause: Duration, end: Moment) -> bool {
        let until = self.context.clock.now().saturating_add(pause.max(RetryStrategy::MIN_DELAY));
        self.context.clock.sleep_until(until.min(end)).await;
        self.context.clock.now() < end
    }
}

/// Returns an exponential delay, with jitter, after consecutive failures.
pub(super) fn failure_pause(failures: u32) -> Duration {
    let factor = 1u32.checked_shl(failures).unwrap_or(u32::MAX);
    // A short outage is noticed quickly when it ends, and a long one costs little.
    let longest = FAILURE_PAUSE_STEP.saturating_mul(failures);
    let longest = longest.clamp(SHORT_OUTAGE_PAUSE, LONGEST_FAILURE_PAUSE);
    let pause = FIRST_FAILURE_PAUSE.saturating_mul(factor).min(longest);
    pause / 2 + jitter(pause / 2)
}

pub(super) fn jitter(span: Duration) -> Duration {
    span.mul_f64(f64::from(rt::chance()) / f64::from(u32::MAX))
}

/// Spreads the retries of the waiters for an expired lease.
pub(super) const AFTER_LEASE_END: Duration = Duration::from_millis(10);
pub(super) const ONE_TICK: Duration = Duration::from_millis(1);
const FIRST_FAILURE_PAUSE: Duration = Duration::from_millis(10);
const SHORT_OUTAGE_PAUSE: Duration = Duration::from_millis(500);
const FAILURE_PAUSE_STEP: Duration = Duration::from_millis(50);
const LONGEST_FAILURE_PAUSE: Duration = Duration::from_secs(2);
