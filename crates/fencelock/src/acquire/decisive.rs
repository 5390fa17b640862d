//! Makes the attempt of a call that gives up on a busy lock, such as `try_lock`.
//!
//! Its caller takes "busy" to mean that somebody else has the lock, and may skip a job. Two kinds of
//! busy reply do not show that:
//!
//! - The holder may be a grant that this client has abandoned. The attempt then fails.
//! - A quorum's replies show no majority for any holder, so every rival may have lost too. The call
//!   then votes again after a random pause, as in Redlock.
//!
//! There are at most [`MOST_REPEATS`] such votes. Together they get one request timeout, within the
//! call's wait limit, because a call that outwaited a real holder could run its job again.

use fencelock_core::{Busy, Moment};
use fencelock_store::rt;

use super::{attempt, result::AttemptResult, retry::ballot_window, wait_state::WaitState};
use crate::types::Error;

/// A real holder can also look undecided, as on a bare majority, and then costs this many votes.
const MOST_REPEATS: u32 = 6;

/// Makes one attempt, and another if the caller's own delay spoiled it.
pub(super) async fn once(wait: &mut WaitState<'_>) -> Result<AttemptResult, Error> {
    let mut result = attempt(wait).await?;
    if matches!(result, AttemptResult::Failed(_)) {
        let is_owed_another = wait.deadline.end_attempt();
        if is_owed_another {
            result = Box::pin(attempt(wait)).await?;
        }
    }

    match result {
        AttemptResult::Failed(error) => Ok(AttemptResult::Failed(wait.explain(error))),
        other => Ok(other),
    }
}

/// Makes an attempt whose busy result is final.
pub(super) async fn attempt(wait: &mut WaitState<'_>) -> Result<AttemptResult, Error> {
    let mut result = attempt::attempt(wait).await?;
    if let AttemptResult::Busy(busy) = &result
        && needs_another_vote(busy)
        && let Some(later) = Box::pin(vote_again(wait)).await
    {
        result = later;
    }

    match result {
        AttemptResult::Busy(busy) if busy.may_be_own => {
            Ok(AttemptResult::Failed(wait.behind_own_grant()))
        }
        other => Ok(other),
    }
}

const fn needs_another_vote(busy: &Busy) -> bool {
    busy.is_undecided && !busy.may_be_own
}

/// Repeats an undecided vote. Returns the last grant or busy reply, if there was any.
async fn vote_again(wait: &mut WaitState<'_>) -> Option<AttemptResult> {
    let WaitState { context, plan, .. } = *wait;
    context.check_can_wait(plan.names()).ok()?;

    let clock = &context.clock;
    let limit = limit_of_repeats(wait);
    let mut last_reply = None;

    for collisions in 1..=MOST_REPEATS {
        // A vote that is cut off can show rivals a majority which this call then gives up.
        let latest_start = limit.saturating_sub(context.round_trip.typical());
        let now = clock.now();
        if now >= latest_start {
            break;
        }

        // Keep half of the time for later votes.
        let window = ballot_window(context, collisions).min(latest_start.saturating_since(now) / 2);
        clock.sleep_until(now.saturating_add(rt::jitter(window))).await;

        match clock.timeout_at(limit, attempt::attempt(wait)).await {
            Some(Ok(AttemptResult::Busy(busy))) if needs_another_vote(&busy) => {
                last_reply = Some(AttemptResult::Busy(busy));
            }
            Some(Ok(reply @ (AttemptResult::Granted(_) | AttemptResult::Busy(_)))) => {
                return Some(reply);
            }
            // A repeat must not turn a skip into an error.
            _ => break,
        }
    }
    last_reply
}

fn limit_of_repeats(wait: &WaitState<'_>) -> Moment {
    let timeouts = wait.context.timeouts();
    let wait_limit = if wait.deadline.is_single_attempt() {
        wait.deadline.cutoff(&timeouts)
    } else {
        wait.deadline.end()
    };
    timeouts.single(wait_limit)
}
