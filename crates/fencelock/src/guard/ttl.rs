//! Reads and sets the ttl that a lease has in the store.

use std::time::Duration;

use fencelock_core::{
    InspectRequest, Inspection, LossReason, Moment, Proof, RenewRequest, Renewed, RetryStrategy,
    ShortenRequest, Shortened, Ttl,
};
use fencelock_store::{Outcome, StoreError, StoreErrorKind, StoreResult, rt};

use super::{Guard, TokenLease};
use crate::{
    engine::{Context, checked_ttl, loss_reason},
    types::{Error, RetryAdvice},
};

impl Guard {
    /// Asks the store for the lease's remaining ttl: the shortest, if it has several names.
    ///
    /// Returns `None` if this guard no longer holds every name, and marks the guard as lost. A key
    /// without an expiry counts as [`Duration::MAX`]. The result ignores latency and clock drift,
    /// so use [`Guard::validity_left`] to decide how long it is safe to work.
    ///
    /// # Errors
    /// Fails if the store does not reply, or if the replicas or disks that must acknowledge a grant
    /// do not confirm the lease. The guard stays valid until its deadline.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn ttl(&self) -> Result<Option<Duration>, Error> {
        if !self.is_valid() {
            return Ok(None);
        }

        let found = stored_ttl(self.context(), self.cell().renew_request()).await;
        match found {
            Ok(Stored::Held(left)) if self.is_valid() => Ok(Some(left)),
            Ok(Stored::Held(_)) => Ok(None),
            Ok(Stored::Lost(reason)) => {
                self.context().lose(self.cell(), reason);
                Ok(None)
            }
            Err(_) if !self.is_valid() => Ok(None),
            Err(error) => Err(self.still_valid(Error::from_store(error))),
        }
    }

    /// Asks the store whether this guard still holds the lock. [`Guard::is_valid`] checks only the
    /// local clock.
    ///
    /// # Errors
    /// See [`Guard::ttl`].
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn is_owned(&self) -> Result<bool, Error> {
        let ttl = self.ttl().await?;
        Ok(ttl.is_some())
    }

    /// Sets the lease's ttl, even if that shortens it. Later automatic renewals use the new ttl.
    ///
    /// This takes two requests. [`Guard::renew`] takes one, and only extends. An automatic renewal
    /// that is already in flight can still leave the old ttl in the store.
    ///
    /// # Errors
    /// See [`Guard::renew`]. If only the second request fails, the guard already counts on no more
    /// than `ttl`.
    ///
    /// # Cancel safety
    /// This method is cancel safe. If it is cancelled or a reply is lost, the request may still
    /// reach the store at any time, so this guard never again counts on more than `ttl` at once.
    pub async fn refresh(&self, ttl: Duration) -> Result<(), Error> {
        self.renew(ttl).await?;

        let context = self.context();
        let cell = self.cell();
        let mut lease = cell.renew_request();
        lease.ttl = checked_ttl(context, ttl)?;

        // A local waiter must not inherit a lease that may yet be shortened.
        cell.local.end_passing();
        cell.begin_shortening(lease.ttl);
        context.keeper.reschedule(cell);

        let result = shorten(context, &lease, cell.deadline()).await;
        let no_copy_in_flight = match &result {
            Ok(reply) => reply.once,
            Err(error) => error.outcome() == Outcome::NotDone,
        };
        if no_copy_in_flight {
            cell.end_shortening();
        }

        if let Ok(reply) = &result
            && let Shortened::NotHeld(why) = &reply.answer
        {
            context.lose(cell, loss_reason(why));
        }
        self.check_live()?;

        if let Err(error) = result {
            let hint =
                "the lease is now valid for at most the new ttl, but the store may keep it longer";
            return Err(context.store_error(error).with_names(self.names()).with_hint(hint));
        }
        Ok(())
    }

    /// Calls [`Guard::refresh`], retrying transient store errors according to `retry`.
    ///
    /// # Errors
    /// Returns `Lost` without retrying once the lock is lost, and the last store error when the
    /// strategy gives up.
    ///
    /// # Cancel safety
    /// See [`Guard::refresh`].
    pub async fn refresh_with(&self, ttl: Duration, retry: RetryStrategy) -> Result<(), Error> {
        let clock = &self.context().clock;
        let mut backoff = retry.start();

        loop {
            let error = match self.refresh(ttl).await {
                Err(error) if error.retry() == RetryAdvice::Later => error,
                result => return result,
            };

            let Some(delay) = backoff.next_delay(rt::chance()) else { return Err(error) };
            let retry_at = clock.now().saturating_add(delay);
            let _lost = clock.timeout_at(retry_at, self.lost()).await;
        }
    }
}

impl TokenLease {
    /// Asks the store for the lease's remaining ttl, like [`Guard::ttl`]. Returns `None` unless
    /// the token holds every name.
    ///
    /// # Errors
    /// Fails if the client is closed, and otherwise like [`Guard::ttl`].
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn ttl(&self) -> Result<Option<Duration>, Error> {
        self.context.check_open()?;

        match stored_ttl(&self.context, self.renew_request(Ttl::MIN)).await {
            Ok(Stored::Held(left)) => Ok(Some(left)),
            Ok(Stored::Lost(_)) => Ok(None),
            Err(error) => {
                Err(Error::from_non_acquire(error).with_lock(self.names(), &self.context.display))
            }
        }
    }

    /// Asks the store whether the token still holds the lock.
    ///
    /// # Errors
    /// See [`TokenLease::ttl`].
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn is_owned(&self) -> Result<bool, Error> {
        let ttl = self.ttl().await?;
        Ok(ttl.is_some())
    }

    /// Sets the lease's ttl, even if that shortens it.
    ///
    /// A guard for the same lease is not notified and would outlive it. While one exists, call
    /// [`Guard::refresh`] instead.
    ///
    /// # Errors
    /// See [`TokenLease::renew`].
    ///
    /// # Cancel safety
    /// This method is cancel safe. A request that was already sent may still take effect.
    pub async fn refresh(&self, ttl: Duration) -> Result<(), Error> {
        self.renew(ttl).await?;

        let context = &self.context;
        let ttl = checked_ttl(context, ttl)?;
        let lease = self.renew_request(ttl);
        let error = match shorten(context, &lease, Moment::NEVER).await.map(|reply| reply.answer) {
            Ok(Shortened::NotHeld(why)) => Error::lost(loss_reason(&why), None),
            Ok(_) => return Ok(()),
            Err(error) => Error::from_store(error)
                .with_hint("the lease has at least the new ttl, but may not have been shortened"),
        };
        Err(error.with_lock(self.names(), &context.display))
    }
}

async fn shorten(context: &Context, lease: &RenewRequest, limit: Moment) -> StoreResult<Shortened> {
    let mut request = ShortenRequest::new(lease.names.clone(), lease.token, lease.ttl);
    request.retain = lease.retain;
    request.value.clone_from(&lease.value);
    request.mode.clone_from(&lease.mode);

    let by = context.timeouts().repeatable(limit);
    context.call(context.store.shorten(&request, by)).await.result
}

/// Returns the shortest ttl of the lease's names, or the reason why it is not held.
async fn stored_ttl(context: &Context, mut lease: RenewRequest) -> Result<Stored, StoreError> {
    match inspected_ttl(context, &lease, Evidence::Confirmed).await {
        Ok(Some(left)) => return Ok(Stored::Held(left)),
        Ok(None) => {}
        // The unconfirmed holder may be another one, and a loss needs no confirmation.
        Err(error) if error.kind() == StoreErrorKind::NotAcknowledged => {
            let seen = inspected_ttl(context, &lease, Evidence::Seen).await?;
            if seen.is_some() {
                return Err(error);
            }
        }
        Err(error) => return Err(error),
    }

    // An inspection can miss a shared holder, or one on a degraded quorum, and gives no reason for
    // a loss. A renewal is definite, and the shortest one extends a lease only in its last 10 ms.
    lease.ttl = Ttl::MIN;
    let by = context.timeouts().single(Moment::NEVER);
    let reply = context.renew(&lease, by).await.result?;
    match reply.answer {
        Renewed::Extended { remaining, .. } => Ok(Stored::Held(remaining)),
        Renewed::NotHeld(why) => Ok(Stored::Lost(loss_reason(&why))),
        _ => Err(StoreError::unknown("the store could not confirm that the lock is held")),
    }
}

/// What the store says about a lease.
enum Stored {
    /// The lease has this long to run.
    Held(Duration),
    Lost(LossReason),
}

/// Whether a holder counts only once it would survive a failover.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Evidence {
    Seen,
    Confirmed,
}

/// Returns the shortest ttl if the lease is the sole holder of every name. Changes no lease.
async fn inspected_ttl(
    context: &Context,
    lease: &RenewRequest,
    evidence: Evidence,
) -> Result<Option<Duration>, StoreError> {
    let mut shortest = Duration::MAX;
    for name in &lease.names {
        let mut request = InspectRequest::new(name.clone());
        request.confirm = evidence == Evidence::Confirmed;
        let by = context.timeouts().single(Moment::NEVER);
        let reply = context.call(context.store.inspect(&request, by)).await.result?;
        let Inspection::Held(holder) = reply.answer else { return Ok(None) };

        let is_ours = match lease.value {
            Some(_) => holder.value == lease.value,
            None => holder.sharing.is_none() && holder.proof == Some(Proof::from(lease.token)),
        };
        if !is_ours {
            return Ok(None);
        }
        shortest = shortest.min(holder.remaining.unwrap_or(Duration::MAX));
    }
    Ok(Some(shortest))
}
