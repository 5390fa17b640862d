//! Drives an attempt that does not queue, as `try_lock` and polling waiters make it.

use fencelock_store::Outcome;

use super::PendingAcquire;
use crate::{
    acquire::{result::AttemptResult, wait_state::WaitState},
    types::{Error, Failures},
};

/// Makes one attempt with a fresh token.
pub(in crate::acquire) async fn attempt(wait: &mut WaitState<'_>) -> Result<AttemptResult, Error> {
    let WaitState { context, plan, .. } = *wait;
    context.keeper.start()?;
    wait.deadline.reset_attempt();

    let mut pending = PendingAcquire::new(context, plan);
    if let Err(error) = pending.admit(wait, false).await {
        return pending.failed(error).map(AttemptResult::Failed);
    }

    let limit = wait.deadline.begin_attempt(&context.timeouts());
    pending.set_subscriber(context.subscriptions.live());
    if let Some(chosen) = plan.chosen_token() {
        if pending.value.is_some() && !plan.is_raw() {
            pending.make_value_unique()?;
        }

        let by = context.timeouts().single(limit);
        if let Err(error) = Box::pin(pending.prepare_retake(chosen, plan.is_raw(), limit)).await {
            wait.deadline.note_delay(&context.timeouts(), by);
            // No acquire has been sent, whatever became of the inspection.
            return pending.failed(error.with_outcome(Outcome::NotDone)).map(AttemptResult::Failed);
        }
    }

    let result = send_until_certain(&mut pending, wait).await;
    pending.end(wait);
    result
}

/// Sends the request, and repeats it while its outcome is unknown and there is time.
async fn send_until_certain(
    pending: &mut PendingAcquire,
    wait: &mut WaitState<'_>,
) -> Result<AttemptResult, Error> {
    let context = wait.context;
    let mut failures = Failures::default();
    let mut previous = None;
    loop {
        if context.is_closed() {
            // The client was closed while this call waited.
            context.check_open()?;
        }

        let response = pending.send(wait).await;
        let error = match response.result {
            Ok(_) => return pending.interpret(response).map(used_up_as_failed),
            Err(error) => error,
        };

        // A resend can end the attempt with another error, so note this one now.
        wait.failures.unacknowledged.note(&error);

        let limit = wait.deadline.reply_by(&context.timeouts());
        let should_repeat = error.is_transient() && pending.is_uncertain();
        if let Some(retry_at) = failures.retry_at(context.clock.now(), limit)
            && should_repeat
        {
            previous = Some(error);
            context.clock.sleep_until(retry_at).await;
        } else {
            let cause = context.last_cause(error, previous, limit);
            return pending.failed(cause).map(AttemptResult::Failed);
        }
    }
}

/// Treats a used-up token as an ordinary failure, because the next attempt has a fresh one anyway.
fn used_up_as_failed(result: AttemptResult) -> AttemptResult {
    match result {
        AttemptResult::UsedUp(error) => AttemptResult::Failed(error),
        other => other,
    }
}
