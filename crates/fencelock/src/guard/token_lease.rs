//! Operations on an existing lease, identified by its token.

use std::{sync::Arc, time::Duration};

use fencelock_core::{
    InspectRequest, Inspection, LockName, Moment, Names, Proof, ReleaseRequest, RenewRequest,
    Renewed, Token, Ttl,
};
use fencelock_store::{Outcome, rt};

use super::{Guard, Released, detach, release};
use crate::{
    engine::{Context, checked_ttl, loss_reason},
    lease::Kept,
    types::{Error, ErrorKind, Failures, Ticket, holder},
};

/// A handle to a lease without a guard. It does not renew automatically or release on drop.
#[derive(Clone, Debug)]
pub struct TokenLease {
    pub(crate) context: Arc<Context>,
    names: Names,
    token: Token,
    /// The whole value from a version 2 ticket.
    pub(crate) value: Option<Arc<Proof>>,
}

/// For how long a renewal is retried. The last request still gets its whole timeout.
const RENEW_LIMIT: Duration = Duration::from_secs(2);

impl TokenLease {
    pub(crate) fn new(context: Arc<Context>, names: Names, token: Token) -> Self {
        Self { context, names, token, value: None }
    }

    pub(crate) fn renew_request(&self, ttl: Ttl) -> RenewRequest {
        let mut request = RenewRequest::new(self.names.clone(), self.token, ttl);
        request.retain = self.context.settings.retain;
        request.value.clone_from(&self.value);
        // No keeper renews this lease, so a revocation would never reach its holder.
        request.unattended = true;
        request
    }

    /// Extends the lease to at least `ttl` from now and returns its remaining time in the store.
    ///
    /// The result does not allow for latency or clock drift, so the holder cannot rely on all of
    /// it.
    ///
    /// # Errors
    ///
    /// Returns `Lost`, leaving the store unchanged, if the token does not hold the lock. Returns
    /// `Config` if `ttl` is out of range, or the store's error if the request fails.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe. A renewal that was already sent may still take effect.
    ///
    /// # Examples
    ///
    /// ```
    /// # use std::time::Duration;
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), fencelock::Error> {
    /// # let locks = fencelock::connect("memory:").await?;
    /// let ticket = locks.mutex("export").lock().await?.leak().await?;
    /// let lease = locks.lease(ticket.names().clone(), ticket.token());
    /// lease.renew(Duration::from_secs(60)).await?;
    /// assert_eq!(lease.release().await?, fencelock::Released::Held);
    /// # Ok(()) }
    /// ```
    pub async fn renew(&self, ttl: Duration) -> Result<Duration, Error> {
        let named = |error: Error| error.with_lock(&self.names, &self.context.display);
        self.context.check_open()?;
        let ttl = checked_ttl(&self.context, ttl).map_err(named)?;

        let hint = "the lease was not released, but rely only on its previous expiry";
        let failed = |error: Error| named(error.with_hint(hint));
        let request = self.renew_request(ttl);
        let end = self.context.clock.now().saturating_add(RENEW_LIMIT);
        let mut previous = None;
        let mut failures = Failures::default();

        loop {
            let by = self.context.timeouts().repeatable(Moment::NEVER);
            let response = self.context.renew(&request, by).await;
            let retry_at = failures.retry_at(self.context.clock.now(), end).unwrap_or(end);
            let has_time_to_retry = retry_at < end;

            match response.result.map(|reply| reply.answer) {
                Ok(Renewed::Extended { remaining, .. }) => return Ok(remaining),
                Ok(Renewed::NotHeld(why)) => {
                    return Err(named(Error::lost(loss_reason(&why), None)));
                }
                Ok(_unconfirmed) => {
                    if !has_time_to_retry {
                        return Err(failed(Error::unconfirmed_renewal()));
                    }
                }
                Err(error) => {
                    if !error.is_transient() || !has_time_to_retry {
                        let cause = self.context.last_cause(error, previous, end);
                        return Err(failed(Error::from_store(cause)));
                    }
                    // A store that has never replied probably has the wrong address.
                    if error.outcome() == Outcome::NotDone && !self.context.was_reached() {
                        return Err(failed(Error::from_store(error)));
                    }
                    previous = Some(error);
                }
            }

            // Repeating a renewal is safe whatever its outcome.
            self.context.clock.sleep_until(retry_at).await;
            rt::yield_now().await;
        }
    }

    /// Releases the lease. Returns [`Released::Unknown`] if the store does not confirm it.
    ///
    /// Do not rely on the lease afterwards, even if a renewal succeeds, because an unconfirmed
    /// release may still arrive.
    ///
    /// # Errors
    ///
    /// Returns `Closed` if the client is closed, or `Denied` if a permission is missing. The lease
    /// stays held in both cases.
    ///
    /// # Cancel safety
    ///
    /// A release that was already sent may still take effect. Repeating the call is safe.
    pub async fn release(&self) -> Result<Released, Error> {
        self.context.check_open()?;
        match self.try_release().await {
            Err(error) if error.kind() != ErrorKind::Denied => Ok(Released::Unknown),
            result => result,
        }
    }

    /// Releases the lease like [`TokenLease::release`], and reports why if that fails.
    ///
    /// # Errors
    ///
    /// Returns `Closed`, the store's refusal or the connection's failure.
    ///
    /// # Cancel safety
    ///
    /// Same as [`TokenLease::release`].
    pub async fn try_release(&self) -> Result<Released, Error> {
        self.context.check_open()?;

        let mut request = ReleaseRequest::new(self.names.clone(), self.token);
        request.retain = self.context.settings.retain;
        request.value.clone_from(&self.value);

        let sent = release::try_send(&self.context, &request, Kept::NOT).await;
        sent.map_err(|error| Error::unreleased(error).with_lock(&self.names, &self.context.display))
    }

    /// Returns the secret token that proves ownership of the lease.
    #[must_use]
    pub fn token(&self) -> Token {
        self.token
    }

    /// Takes over the lease as a new grant and invalidates the old token.
    ///
    /// The grant has a fresh token and this process's metadata, lasts at least `ttl`, and is
    /// renewed automatically. The lease may come from another library: in the `redislock` dialect,
    /// parse a Go service's token with [`Token::from_base64url`].
    ///
    /// # Errors
    ///
    /// Same as [`Client::adopt`](crate::Client::adopt). Returns `Unsupported` for a read lock,
    /// permit or re-entrant hold, because a [`Guard`] is exclusive.
    ///
    /// # Cancel safety
    ///
    /// Same as [`Client::adopt`](crate::Client::adopt).
    pub async fn adopt(&self, ttl: Duration) -> Result<Guard, Error> {
        let named = |error: Error| error.with_lock(&self.names, &self.context.display);
        let ttl = checked_ttl(&self.context, ttl).map_err(named)?;
        self.context.check_open()?;

        for name in &self.names {
            let is_shared = self.is_shared(name).await.map_err(named)?;
            if is_shared {
                let what = "cannot adopt a shared lock; only exclusive locks can be adopted";
                return Err(named(Error::new(ErrorKind::Unsupported, what)));
            }
        }

        let mut ticket = Ticket::new(self.names.clone(), self.token, ttl, None);
        ticket.value.clone_from(&self.value);
        detach::adopt(&self.context, &ticket).await
    }

    /// Returns `true` if the name has shared holders. The check is not racy: only the holder can
    /// downgrade, and there is no upgrade.
    async fn is_shared(&self, name: &LockName) -> Result<bool, Error> {
        let request = InspectRequest::new(name.clone());
        let by = self.context.timeouts().single(Moment::NEVER);
        let response = self.context.call(self.context.store.inspect(&request, by)).await;
        let reply = response.result.map_err(Error::from_store)?;
        Ok(matches!(reply.answer, Inspection::Held(holder) if holder.sharing.is_some()))
    }

    /// Returns the token's hash, as shown by [`Client::inspect`](crate::Client::inspect).
    #[must_use]
    pub fn token_hash(&self) -> String {
        holder::hash(Proof::from(self.token).reveal())
    }

    /// Returns the lock names.
    #[must_use]
    pub fn names(&self) -> &Names {
        &self.names
    }
}
