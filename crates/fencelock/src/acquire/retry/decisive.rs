//! Makes the attempt of a call that gives up on a busy lock, such as `try_lock`.
//!
//! Its caller takes "busy" to mean that somebody else has the lock, and may skip a job. Three kinds of
//! busy reply do not show that:
//!
//! - A quorum's replies show no majority for any holder, so every rival may have lost too. A call
//!   that won a node then votes again after a random pause, as in Redlock.
//! - The holder may be a grant that this client has abandoned. If the last reply leaves that open,
//!   the attempt fails.
//! - An earlier grant of this call was not acknowledged. A promoted replica can have that grant
//!   without its withdrawal, so the call fails, unless `Unacknowledged` excuses the grant.
//!
//! There are at most [`MOST_REPEATS`] further votes. Together they get one request timeout, within the
//! call's wait limit, because a call that outwaited a real holder could run its job again. A long
//! `min_hold` removes that risk, and allows up to two.
//!
//! Other callers make the same inference from this call's grant, even while it waits for a silent
//! replica. A single attempt therefore asks again after that failure, within [`time_for_replica`].

use std::time::Duration;

use fencelock_core::Moment;
use fencelock_store::rt;

use super::ballot_window;
use crate::{
    acquire::{
        attempt,
        result::AttemptResult,
        wait_state::{WaitState, is_replica_silent},
    },
    types::{Error, ErrorKind},
};

/// A real holder can also look undecided, as on a bare majority, and then costs this many votes.
const MOST_REPEATS: u32 = 6;

/// The longest silence of a replica that a scheduled job outlasts, which is that of `run --cron`.
const LONGEST_SILENCE: Duration = Duration::from_secs(20);

/// Makes one attempt, and repeats it if the caller's own delay or a silent replica spoiled it.
pub(in crate::acquire) async fn once(wait: &mut WaitState<'_>) -> Result<AttemptResult, Error> {
    let mut result = attempt(wait).await?;
    if matches!(result, AttemptResult::Failed(_)) && wait.deadline.is_owed_another_attempt() {
        result = Box::pin(attempt(wait)).await?;
    }

    while let AttemptResult::Failed(error) = &result
        && is_replica_silent(error)
        && let Some(at) = next_attempt_for_replica(wait)
    {
        wait.context.clock.sleep_until(at).await;

        wait.trace.count_request();
        result = Box::pin(attempt(wait)).await?;
    }

    match result {
        AttemptResult::Failed(error) => Ok(AttemptResult::Failed(wait.explain(error))),
        other => Ok(other),
    }
}

/// Returns when to repeat an unconfirmed grant, or `None` if the time for that has run out.
fn next_attempt_for_replica(wait: &mut WaitState<'_>) -> Option<Moment> {
    let time =
        time_for_replica(wait.options.policy.min_hold, wait.context.settings.connect_timeout);
    let limit = wait.deadline.start().saturating_add(time);
    let at = wait.failures.next_pause_end(wait.context.clock.now(), limit);

    (at < limit && wait.may_last_until(at)).then_some(at)
}

/// Returns for how long a call may repeat an unconfirmed grant.
///
/// Every call gets the connect timeout. A `min_hold` marks a scheduled job, which may go on for as long
/// as a host that got the lock meanwhile would still hold it.
fn time_for_replica(min_hold: Duration, connect_timeout: Duration) -> Duration {
    let within_min_hold = min_hold / 3 * 2;
    within_min_hold.min(LONGEST_SILENCE).max(connect_timeout)
}

/// Makes an attempt whose busy result is final.
pub(in crate::acquire) async fn attempt(wait: &mut WaitState<'_>) -> Result<AttemptResult, Error> {
    let mut result = attempt::attempt(wait).await?;
    if let AttemptResult::Busy(busy) = &result
        && busy.is_undecided
    {
        // With a deadline instead of a cancellation, a quorum undoes its own votes, which is cheaper.
        let limit = limit_of_repeats(wait);
        wait.deadline.set_ceiling(limit);
        let later = Box::pin(vote_again(wait, limit)).await;
        wait.deadline.set_ceiling(Moment::NEVER);

        result = later.unwrap_or(result);
    }

    match result {
        // This ends the call, because a retry could outwait a real holder.
        AttemptResult::Busy(_) if wait.failures.unacknowledged.is_doubtful() => {
            Err(wait.behind_unacknowledged_grant())
        }
        AttemptResult::Busy(busy) if busy.may_be_own => {
            Ok(AttemptResult::Failed(wait.behind_own_grant()))
        }
        other => Ok(other),
    }
}

/// Repeats an undecided vote until `limit`. Returns `None` if the first reply stands.
async fn vote_again(wait: &mut WaitState<'_>, limit: Moment) -> Option<AttemptResult> {
    let WaitState { context, plan, .. } = *wait;
    context.check_can_wait(plan.names()).ok()?;

    let clock = &context.clock;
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

        match attempt::attempt(wait).await {
            Ok(AttemptResult::Busy(busy)) if busy.is_undecided => {
                last_reply = Some(AttemptResult::Busy(busy));
            }
            Ok(reply @ (AttemptResult::Granted(_) | AttemptResult::Busy(_))) => return Some(reply),
            // The lock was free, so the earlier busy reply is outdated.
            Ok(AttemptResult::Failed(error)) if error.kind() == ErrorKind::NotAcknowledged => {
                return Some(AttemptResult::Failed(error));
            }
            // Any other failure of a repeat must not turn a skip into an error.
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

    let usual = timeouts.single(Moment::NEVER);
    let with_min_hold = timeouts.now().saturating_add(time_within_min_hold(wait));
    usual.max(with_min_hold).min(wait_limit)
}

/// Returns for how long a call may repeat its vote because a real holder would keep the lock.
///
/// Beside a silent node, each split vote takes a node timeout, and few fit in one request timeout.
fn time_within_min_hold(wait: &WaitState<'_>) -> Duration {
    let context = wait.context;
    let max_ttl = context.store.capabilities().max_ttl;
    let min_hold = wait.plan.lease_options.policy.min_hold.min(max_ttl.into());

    // Most of the minimum must remain for the difference between the hosts' start times.
    let spare = min_hold / 4;
    spare.min(context.settings.request_timeout.saturating_mul(2))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_for_replica_is_two_thirds_of_the_min_hold_within_its_bounds() {
        let secs = Duration::from_secs;

        assert_eq!(time_for_replica(secs(0), secs(2)), secs(2));
        assert_eq!(time_for_replica(secs(9), secs(2)), secs(6));
        assert_eq!(time_for_replica(secs(600), secs(2)), secs(20));
        assert_eq!(time_for_replica(secs(600), secs(60)), secs(60));
    }
}
