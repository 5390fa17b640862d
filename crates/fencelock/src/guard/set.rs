//! Collects the guards of a cross-slot set or composite lock, and rolls them back on failure.
//!
//! ```text
//!   push, push, ... --all granted--> release: concurrently, starting with the last acquired
//!                   `--one fails---> roll_back: the same with a short timeout; the keeper finishes
//! ```

use std::{
    future::{Future, poll_fn},
    pin::Pin,
    sync::Arc,
    task::Poll,
    time::Duration,
};

use fencelock_core::Moment;

use super::{Guard, Released};
use crate::types::Error;

/// Guards in acquisition order. Dropping the set releases them in reverse.
#[derive(Debug, Default)]
pub(crate) struct GuardSet(Vec<Guard>);

impl GuardSet {
    /// The time allowed for a rollback. A healthy store needs less.
    const ROLL_BACK_LIMIT: Duration = Duration::from_millis(250);

    pub(crate) fn push(&mut self, guard: Guard) {
        self.0.push(guard);
    }

    pub(crate) fn guards(&self) -> &[Guard] {
        &self.0
    }

    /// Checks that all parts are still held, and starts the caller's hold of them.
    pub(crate) fn commit(&self) -> Result<(), Error> {
        for guard in &self.0 {
            guard.check_live()?;
        }

        for guard in &self.0 {
            // The parts may be in stores with different clocks.
            let now = guard.context().clock.now();
            guard.cell().limits.apply_min_hold_from(now);
        }

        // The grant counts as the first report, also for the parts that were acquired long before.
        self.report_progress();
        Ok(())
    }

    pub(crate) fn waive_min_hold(&self) {
        for guard in &self.0 {
            guard.cell().limits.waive_min_hold();
        }
    }

    pub(crate) fn report_progress(&self) {
        for guard in &self.0 {
            guard.report_progress();
        }
    }

    /// Releases all parts concurrently, last first, and returns the worst result.
    pub(crate) async fn release(self) -> Released {
        self.try_release().await.unwrap_or(Released::Unknown)
    }

    /// Releases all parts like [`release`](Self::release), and returns the first error. A lost part
    /// takes precedence, because the work may have been unprotected.
    pub(crate) async fn try_release(mut self) -> Result<Released, Error> {
        let guards = std::mem::take(&mut self.0);
        let results = all(guards.into_iter().rev().map(Guard::try_release)).await;

        let mut worst = Released::Held;
        let mut first_error = None;
        for result in results {
            match result {
                Ok(released) => worst = worst.or_worse(released),
                Err(error) => first_error = first_error.or(Some(error)),
            }
        }

        if matches!(worst, Released::Expired | Released::Taken) {
            return Ok(worst);
        }

        match first_error {
            Some(error) => Err(error),
            None => Ok(worst),
        }
    }

    /// Releases an incomplete set, leaving slow releases to the keeper, at `by` at the latest.
    pub(crate) async fn roll_back(self, by: Moment) {
        let Some(context) = self.0.last().map(|guard| Arc::clone(guard.context())) else { return };
        let limit = by.saturating_since(context.clock.now()).min(Self::ROLL_BACK_LIMIT);
        context.clock.timeout(limit, Box::pin(self.release())).await;
    }
}

impl Drop for GuardSet {
    fn drop(&mut self) {
        while let Some(guard) = self.0.pop() {
            drop(guard);
        }
    }
}

/// Returns the output of the first future to complete.
pub(crate) async fn first<F: Future>(futures: impl Iterator<Item = F>) -> F::Output {
    let mut all: Vec<Pin<Box<F>>> = futures.map(Box::pin).collect();
    poll_fn(|cx| {
        for future in &mut all {
            if let Poll::Ready(output) = future.as_mut().poll(cx) {
                return Poll::Ready(output);
            }
        }
        Poll::Pending
    })
    .await
}

/// Runs futures concurrently, starting them in order.
async fn all<F: Future>(futures: impl Iterator<Item = F>) -> Vec<F::Output> {
    let mut running: Vec<Pin<Box<F>>> = futures.map(Box::pin).collect();
    let mut outputs = Vec::with_capacity(running.len());

    poll_fn(|cx| {
        running.retain_mut(|future| match future.as_mut().poll(cx) {
            Poll::Ready(output) => {
                outputs.push(output);
                false
            }
            Poll::Pending => true,
        });
        if running.is_empty() { Poll::Ready(()) } else { Poll::Pending }
    })
    .await;

    outputs
}
