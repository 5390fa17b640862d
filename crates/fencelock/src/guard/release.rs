//! Releases a lease and reports the result.

use std::{sync::Arc, time::Duration};

use fencelock_core::{LossReason, ReleaseRequest};
use fencelock_store::{Outcome, StoreError, rt};

use super::Guard;
use crate::{
    engine::{Context, Job, Outstanding, Traffic, WindowSlot, release_in},
    lease::{Ending, Kept, LeaseCell},
    types::{Error, Failures},
};

/// The result of releasing a lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Released {
    /// The caller still held the lock. It is now free, or stays locked for the rest of its
    /// [`min_hold`](crate::Mutex::min_hold).
    Held,
    /// The lease had already expired or been lost. No other holder was seen.
    Expired,
    /// Another holder acquired the lock before the release.
    Taken,
    /// The store refused, did not reply or no longer knows the outcome; [`Guard::try_release`]
    /// reports which. The keeper retries until the TTL expires, which frees the lock in any case.
    Unknown,
}

impl Released {
    /// Returns the loss that this result shows, if any.
    pub(super) const fn loss(self) -> Option<LossReason> {
        match self {
            Self::Held | Self::Unknown => None,
            Self::Taken => Some(LossReason::Taken),
            Self::Expired => Some(LossReason::ExpiredAtStore),
        }
    }

    /// Combines the results for several parts.
    pub(crate) fn or_worse(self, other: Self) -> Self {
        let rank = |released: Self| match released {
            Self::Held => 0,
            Self::Unknown => 1,
            Self::Expired => 2,
            Self::Taken => 3,
        };
        if rank(other) > rank(self) { other } else { self }
    }
}

/// How long a release is retried before the keeper takes over, unless the store is slower.
const RELEASE_LIMIT: Duration = Duration::from_secs(2);

/// Works like [`try_release`], but returns `Unknown` on an error.
pub(crate) async fn release(guard: Guard) -> Released {
    try_release(guard).await.unwrap_or(Released::Unknown)
}

/// Passes the lease to the next local waiter if possible, or else releases it at the store.
/// Validity ends before any request is sent.
pub(crate) async fn try_release(guard: Guard) -> Result<Released, Error> {
    if guard.cell().is_forked() {
        // The parent process owns the lease.
        return Ok(Released::Unknown);
    }

    guard.context.keeper.end_work(&guard.cell);
    if guard.cell.pass_on(&guard.tenure) {
        return Ok(Released::Held);
    }

    let context = guard.context();
    let cell = guard.cell();
    let turn = cell.end_turn();
    // From here, `close` waits for this release instead of ending the lease.
    let outstanding = Outstanding::new(context, Job::of_lease(cell));
    let lost = end_lease(context, cell);
    if let Some(released) = known_result(cell, lost) {
        return Ok(released);
    }

    let mut unfinished = Unfinished { context, cell, is_over: false, _outstanding: outstanding };
    let request = cell.release_request();
    let result = {
        let sending = try_send(context, &request, cell.kept());
        rt::pin!(sending);
        // Wake the next local waiter once the release is sent, without waiting for the reply.
        let early = rt::once(sending.as_mut()).await;
        drop(turn);
        match early {
            Some(result) => result,
            None => sending.await,
        }
    };

    // The store may forget the token at the next grant. A late copy of the acquire could then be
    // granted or queued, so the keeper must continue.
    let stray = cell.info.stray.is_some();
    let confirmed = result.as_ref().is_ok_and(|released| *released != Released::Unknown);
    if (confirmed && !stray) || lost == Some(LossReason::Closed) {
        unfinished.is_over = true;
    }

    match result {
        Ok(released) => {
            if lost.is_none()
                && let Some(reason) = released.loss()
            {
                context.report_late_loss(cell, reason);
            }
            Ok(with_earlier_loss(released, lost))
        }
        Err(error) => {
            tracing::warn!(
                lock = %request.names, store = %context.display, %error,
                "failed to release a lock; it will expire with its ttl"
            );
            Err(Error::unreleased(error).with_lock(&request.names, &context.display))
        }
    }
}

/// Ends the lease's validity and stops tracking it. Returns the reason if it was already lost.
fn end_lease(context: &Context, cell: &LeaseCell) -> Option<LossReason> {
    let ending = cell.releasing();
    context.keeper.remove(cell);

    match ending {
        Ending::Expired(reason) => {
            context.report_loss(cell, reason);
            Some(reason)
        }
        Ending::WasLost(reason) => Some(reason),
        Ending::WasHeld | Ending::WasReleased => None,
    }
}

/// Returns the result of a release that needs no request, because the store has reported the loss.
fn known_result(cell: &LeaseCell, lost: Option<LossReason>) -> Option<Released> {
    // Part of a set may still be held.
    if cell.info.names.len() != 1 {
        return None;
    }

    let reason = lost?;
    match reason {
        LossReason::Taken | LossReason::Foreign => Some(Released::Taken),
        LossReason::Disappeared | LossReason::ExpiredAtStore | LossReason::Released => {
            Some(Released::Expired)
        }
        _ => None,
    }
}

/// Corrects the store's answer: an earlier loss stands, even if the store still had the lease.
fn with_earlier_loss(released: Released, lost: Option<LossReason>) -> Released {
    match (released, lost) {
        (Released::Held, Some(_)) => Released::Expired,
        (Released::Expired, Some(LossReason::Taken | LossReason::Foreign)) => Released::Taken,
        _ => released,
    }
}

/// Retries a release for up to two seconds. Fails on a refusal or without a reply.
pub(crate) async fn try_send(
    context: &Context,
    request: &ReleaseRequest,
    kept: Kept,
) -> Result<Released, StoreError> {
    let limit = RELEASE_LIMIT.max(context.timeouts().expected_reply());
    let end = context.clock.now().saturating_add(limit);
    let mut unsure = false;
    let mut previous = None;
    let mut failures = Failures::default();

    loop {
        let slot = WindowSlot::acquire(context, &request.names, Traffic::Release, || end).await?;
        let error = match release_in(&slot, context, request, kept, end).await {
            Ok(reply) => return Ok(answer(reply.answer, unsure)),
            Err(error) => error,
        };
        drop(slot);

        if error.outcome() == Outcome::Unknown {
            unsure = true;
        }

        if let Some(retry_at) = failures.retry_at(context.clock.now(), end)
            && error.is_transient()
        {
            previous = Some(error);
            context.clock.sleep_until(retry_at).await;
        } else {
            return Err(context.last_cause(error, previous, end));
        }
    }
}

/// Interprets a reply. If an earlier copy may have been executed (`unsure`), it could be the cause
/// of `Taken` or `Expired`, because stores remember only the latest released tokens.
fn answer(answer: fencelock_core::Released, unsure: bool) -> Released {
    match answer {
        fencelock_core::Released::Held => Released::Held,
        fencelock_core::Released::Expired | fencelock_core::Released::Taken if unsure => {
            Released::Unknown
        }
        fencelock_core::Released::Expired => Released::Expired,
        fencelock_core::Released::Taken => Released::Taken,
        _ => Released::Unknown,
    }
}

/// Hands the release to the keeper, when the caller's future is dropped before it is answered.
struct Unfinished<'a> {
    context: &'a Arc<Context>,
    cell: &'a LeaseCell,
    is_over: bool,
    _outstanding: Outstanding,
}

impl Drop for Unfinished<'_> {
    fn drop(&mut self) {
        // In a forked child, the release and the keeper are the parent's.
        if !self.is_over && !self.cell.is_forked() {
            self.context.keeper.push(Job::of_lease(self.cell));
        }
    }
}

/// Passes a dropped guard's lease to a local waiter, or else to the keeper for release.
pub(super) fn release_in_background(guard: &Guard) {
    guard.context.keeper.end_work(&guard.cell);
    // Usually the lease was already released, which also unregistered it.
    if guard.cell().is_over() {
        return;
    }
    if guard.cell.pass_on(&guard.tenure) {
        return;
    }

    let context = guard.context();
    let cell = guard.cell();
    match cell.releasing() {
        Ending::WasHeld => {
            context.keeper.push(Job::of_dropped_guard(cell));
            context.keeper.remove(cell);
        }
        Ending::Expired(reason) => {
            context.keeper.push(Job::of_lease(cell));
            context.keeper.remove(cell);
            context.report_loss(cell, reason);
        }
        Ending::WasLost(_) | Ending::WasReleased => {}
    }
}
