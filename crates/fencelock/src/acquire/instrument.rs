//! Measures and traces one acquire, from the call until it completes or is cancelled.

use std::sync::Arc;

use super::{options::LockOptions, plan::Plan, result::AttemptResult};
use crate::{
    engine::Context,
    guard::Guard,
    telemetry::{Span, Timer, Waiting},
    types::{Error, ErrorKind, RetryAdvice},
};

/// An acquire in progress. Dropping it early records the outcome `dropped`.
pub(crate) struct AcquireTrace {
    timer: Timer,
    span: Span,
    requests: u32,
    /// Set once the lock is found busy.
    waiting: Option<Waiting>,
    /// Whether the wait limit is zero.
    is_single_attempt: bool,
    ended: bool,
}

impl AcquireTrace {
    pub(crate) fn begin(context: &Arc<Context>, plan: &Plan, options: &LockOptions) -> Self {
        Self {
            timer: Timer::begin(context.meter.of_class(options.class), &context.clock),
            span: Span::acquire(plan.names(), &context.display),
            requests: 0,
            waiting: None,
            is_single_attempt: options.wait_limit().is_some_and(|limit| limit.is_zero()),
            ended: false,
        }
    }

    pub(crate) fn span(&self) -> Span {
        self.span.clone()
    }

    pub(crate) fn count_request(&mut self) {
        self.requests += 1;
    }

    /// Records that the lock is busy, or that a local task is ahead.
    pub(crate) fn contended(&mut self) {
        if self.waiting.is_none() {
            self.waiting = Some(Waiting::begin(self.timer.meter()));
        }
    }

    /// Records the outcome of a wait.
    pub(crate) fn waited(&mut self, result: Result<Guard, Error>) -> Result<Guard, Error> {
        match &result {
            Ok(guard) => self.granted(guard),
            Err(error) if self.is_single_attempt && error.is_busy() => self.end("busy"),
            Err(error) => self.end(outcome_of(error)),
        }
        result
    }

    /// Records the outcome of a single attempt.
    pub(crate) fn tried(
        &mut self,
        result: Result<AttemptResult, Error>,
    ) -> Result<AttemptResult, Error> {
        self.count_request();
        match &result {
            Ok(AttemptResult::Granted(guard)) => self.granted(guard),
            Ok(AttemptResult::Busy(_) | AttemptResult::Queued(..)) => {
                self.contended();
                self.end("busy");
            }
            Ok(AttemptResult::Failed(error) | AttemptResult::UsedUp(error)) | Err(error) => {
                self.end(outcome_of(error));
            }
        }
        result
    }

    fn granted(&mut self, guard: &Guard) {
        // Later metrics of the lease use this caller's class.
        guard.cell().local.meter.set(self.timer.meter());
        self.span.granted(guard.own_fence());
        self.end("granted");
    }

    fn end(&mut self, outcome: &'static str) {
        self.ended = true;
        self.waiting = None;
        self.timer.acquired(outcome);
        self.span.ended(self.requests, outcome);
    }
}

impl Drop for AcquireTrace {
    fn drop(&mut self) {
        if !self.ended {
            self.end("dropped");
        }
    }
}

/// Maps an error to one of a few labels, to keep the number of series small.
fn outcome_of(error: &Error) -> &'static str {
    if error.kind() == ErrorKind::WaitExpired {
        "expired"
    } else if error.retry() == RetryAdvice::Later {
        "unavailable"
    } else {
        "refused"
    }
}
