//! Acquires locks. [`lock`] and [`try_lock`] are the entry points, and `lock` selects a strategy:
//!
//! ```text
//!   default:                          local queue --> head --> store queue --> guard
//!   several names, strict or shared:                           store queue --> guard
//!   quorum:                           retry on each wakeup (ballots)
//!   other libraries' locks:           retry on each release notification (hinted)
//!   no notifications:                 retry on a timer (polling)
//! ```
//!
//! In all but the first, [`admission`] limits how many tasks wait at the store for one name. All
//! send through [`attempt::PendingAcquire`], which applies back-pressure and turns a grant into a
//! guard.

mod admission;
mod attempt;
mod ballots;
mod hinted;
mod instrument;
mod local_queue;
mod options;
mod plan;
mod polling;
mod queue_entry;
mod queues;
mod result;
mod retake;
mod retry;
mod wait_state;
mod withdrawal;

use std::sync::Arc;

use self::{admission::Method, result::AttemptResult};
pub(crate) use self::{
    instrument::AcquireTrace, options::LockOptions, plan::Plan, queue_entry::QueueEntry,
    queues::LocalQueues, wait_state::WaitState,
};
use crate::{
    engine::{Context, ExpectedTimeout, WaitingCall},
    guard::{Guard, scope},
    types::{BusyView, Error, Order, RetryAdvice},
};

/// The result of a single attempt to acquire a lock.
///
/// `G` is the guard, or the work's output for [`Mutex::try_run`](crate::Mutex::try_run). A busy lock
/// is an ordinary result, and a failure is never reported as one.
///
/// This enum is deliberately exhaustive: callers must handle every outcome.
#[derive(Debug)]
#[must_use]
#[allow(clippy::large_enum_variant)] // Callers match on it immediately.
pub enum Attempt<G = Guard> {
    /// The lock was acquired.
    Granted(G),
    /// Another holder has the lock.
    Busy(BusyView),
}

impl<G> Attempt<G> {
    /// Returns the guard or output, or `None` if the lock was busy.
    pub fn granted(self) -> Option<G> {
        match self {
            Self::Granted(guard) => Some(guard),
            Self::Busy(_) => None,
        }
    }

    /// Converts the guard.
    pub(crate) fn map<H>(self, wrap: impl FnOnce(G) -> H) -> Attempt<H> {
        match self {
            Self::Granted(guard) => Attempt::Granted(wrap(guard)),
            Self::Busy(busy) => Attempt::Busy(busy),
        }
    }
}

/// Makes one attempt. Waiting to send it and waiting for its reply each take at most the request
/// timeout.
pub(crate) async fn try_lock(
    context: &Arc<Context>,
    options: &LockOptions,
) -> Result<Attempt, Error> {
    let plan = Plan::of(context, options)?;
    scope::check_trying(context, plan.names(), plan.mode())?;
    let mut trace = AcquireTrace::begin(context, &plan, options.class);
    let span = trace.span();
    let mut wait = WaitState::new(context, options, &plan, &mut trace);
    wait.deadline.make_single();
    let trying = span.within(attempt::once(&mut wait));
    let result = trying.await.and_then(|tried| match tried {
        AttemptResult::Granted(guard) => plan.accept(guard).map(AttemptResult::Granted),
        other => Ok(other),
    });
    match trace.tried(result)? {
        AttemptResult::Granted(guard) => Ok(Attempt::Granted(guard)),
        AttemptResult::Busy(busy) => Ok(Attempt::Busy(BusyView::of(&busy))),
        AttemptResult::Queued(queued, _) => Ok(Attempt::Busy(BusyView::of(&queued.busy))),
        AttemptResult::Failed(error) | AttemptResult::UsedUp(error) => Err(error),
    }
}

/// Waits until the lock is granted or the wait limit expires.
pub(crate) async fn lock(
    context: &Arc<Context>,
    queues: &LocalQueues,
    options: &LockOptions,
    plan: &Plan,
) -> Result<Guard, Error> {
    scope::check_waiting(context, plan.names(), plan.mode())?;
    let mut trace = AcquireTrace::begin(context, plan, options.class);
    let span = trace.span();
    let mut wait = WaitState::new(context, options, plan, &mut trace);
    let called = wait.deadline.start.saturating_sub(options.waited);
    let mut call = WaitingCall::new(context, plan.names(), called, options.wait_limit());
    wait.has_turn = Some(&mut call.has_turn);
    // The grant of a part counts once its caller has all the others, and a re-entry is no turn.
    let is_turn = !options.is_part && !context.owners.is_nested(plan.names(), plan.mode());
    let result = span.within(wait_for_turn(&mut wait, queues)).await;
    call.end(result.is_ok() && is_turn);
    trace.waited(result.and_then(|guard| plan.accept(guard)))
}

/// Runs the strategy, but stays out of the queue while the caller is expected to time out.
async fn wait_for_turn(wait: &mut WaitState<'_>, queues: &LocalQueues) -> Result<Guard, Error> {
    let WaitState { context, options, plan, .. } = *wait;
    let (start, end) = (wait.deadline.start, wait.deadline.end);
    // Starting again would repeat the caller's retries, or release a lease that was just re-taken.
    let can_restart =
        plan.mode().kind().is_held() && options.retry.is_none() && plan.chosen_token().is_none();
    // A wrong inference would cost the call its position.
    let is_strict = options.order == Order::Strict && wait.is_ordered();
    let called = start.saturating_sub(options.waited);
    let mut timeout = ExpectedTimeout::of(context, plan.names(), called, options.wait_limit())
        .filter(|_| can_restart && !is_strict);
    let is_temporary =
        |error: &Error| error.is_wait_expired() || error.retry() == RetryAdvice::Later;
    wait.deadline.end = timeout.map_or(end, |timeout| timeout.from);
    loop {
        let timeout = match (run_strategy(wait, queues).await, timeout.take()) {
            (Err(error), Some(timeout)) if wait.is_over() && is_temporary(&error) => timeout,
            (result, _) => return result,
        };
        wait.restart(end);
        Box::pin(timeout.outlive(context, plan.names())).await?;
    }
}

/// Every waiting task holds this future, so the rarer strategies are boxed.
async fn run_strategy(wait: &mut WaitState<'_>, queues: &LocalQueues) -> Result<Guard, Error> {
    let WaitState { context, options, plan, .. } = *wait;
    if wait.deadline.is_single_attempt() {
        wait.trace.count_request();
        match Box::pin(attempt::once(wait)).await? {
            AttemptResult::Granted(guard) => return Ok(guard),
            AttemptResult::Busy(busy) => wait.busy(&busy),
            AttemptResult::Queued(queued, _) => wait.busy(&queued.busy),
            AttemptResult::Failed(error) | AttemptResult::UsedUp(error) => return Err(error),
        };
        return Err(wait.expired());
    }
    let method = Method::of(context);
    if let Some(retry) = &options.retry {
        return Box::pin(polling::lock(wait, retry)).await;
    }
    if plan.chosen_token().is_some() {
        // These dialects send no notification when a holder with the same token appears.
        if matches!(method, Method::Hinted(_) | Method::Polling) {
            return Box::pin(polling::lock(wait, &context.settings.retry)).await;
        }
        // A queued request re-takes nothing, so try that first.
        if let Some(guard) = Box::pin(polling::lock_if_free(wait)).await? {
            return Ok(guard);
        }
    }
    let can_pass_locally = method == Method::Queue
        && (options.order == Order::Turns || queue_entry::wants_hand_off(context, plan))
        && plan.names().len() == 1
        && plan.mode().is_exclusive()
        && plan.chosen_token().is_none();
    if can_pass_locally {
        return local_queue::lock(wait, queues).await;
    }
    admission::lock(wait, queues).await
}
