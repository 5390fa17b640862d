//! The guard that represents a held exclusive lock.

pub(crate) mod detach;
mod held;
mod interruption;
mod late_loss;
mod release;
pub(crate) mod scope;
mod set;
mod token_lease;
mod ttl;

use std::{collections::BTreeMap, fmt, sync::Arc, time::Duration};

use fencelock_core::{
    ChosenToken, FencingToken, LeaseState, LockName, LossReason, Mode, Moment, Names, Proof,
    RenewRequest, Renewed, Token,
};

use self::detach::detach;
pub use self::{held::Held, release::Released, token_lease::TokenLease};
pub(crate) use self::{
    interruption::HOLD_AFTER_CANCEL,
    late_loss::check_released,
    scope::ScopedLock,
    set::{GuardSet, first},
};
use crate::{
    engine::{Context, checked_ttl, loss_reason, subscriptions},
    lease::{LeaseCell, Renewal, Tenure},
    types::{Error, Ticket, holder, metadata},
};

/// A held lock, released on drop.
///
/// A guard can move between tasks and threads. With [`Renew::Auto`](crate::config::Renew::Auto), the
/// client's background thread (the keeper) renews the lease independently of your runtime. Dropping
/// the guard releases the lock in the background; call [`Guard::release`] to wait for the result.
///
/// A guard passed to `std::mem::forget` is renewed until the process exits.
///
/// # Validity
///
/// The lock is exclusive while [`Guard::is_valid`] returns `true`, provided clock rates stay within
/// the allowed drift and the store loses no records. If a write can take effect after the check,
/// send the [fencing token](Guard::fencing_token) with it and have the resource verify it.
///
/// # Examples
///
/// ```
/// # async fn example() -> Result<(), fencelock::Error> {
/// let locks = fencelock::connect("memory:").await?;
/// let guard = locks.mutex("invoice:42").lock().await?;
/// assert!(guard.is_valid());
/// assert_eq!(guard.release().await, fencelock::Released::Held);
/// # Ok(()) }
/// # example_runtime(example());
/// # fn example_runtime(f: impl Future<Output = Result<(), fencelock::Error>>) {
/// #     tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(f).unwrap()
/// # }
/// ```
#[must_use = "dropping the guard releases the lock; keep it in a variable, such as `_guard`"]
#[clippy::has_significant_drop]
pub struct Guard {
    context: Arc<Context>,
    cell: Arc<LeaseCell>,
    tenure: Tenure,
    hold_after_cancel: Duration,
}

impl Guard {
    /// Registers a lease with the keeper. On an error, the caller must release it.
    pub(crate) fn new(context: Arc<Context>, cell: Arc<LeaseCell>) -> Result<Self, Error> {
        cell.local.meter.set(context.meter);

        let latest_failover = || context.failovers.as_ref().map(|failovers| failovers.latest());
        let failover = latest_failover();
        let first_due = cell.timing(context.schedule()).due;
        context.keeper.register(&cell, first_due)?;
        if latest_failover() != failover {
            // The keeper may have handled that failover before this lease was registered.
            context.keeper.reschedule(&cell);
        }
        context.catch_up(&cell);

        let tenure = cell.local.tenure();
        let guard = Self { context, cell, tenure, hold_after_cancel: HOLD_AFTER_CANCEL };
        if guard.context.is_closed() {
            // `close` ran before the registration, so it missed this lease.
            guard.context.lose(&guard.cell, LossReason::Closed);
        }
        Ok(guard)
    }

    /// Creates the guard for a local pass. The lease is already registered.
    pub(crate) fn passed(context: Arc<Context>, cell: Arc<LeaseCell>, tenure: Tenure) -> Self {
        Self { context, cell, tenure, hold_after_cancel: HOLD_AFTER_CANCEL }
    }

    /// Extends the lease to at least `ttl` from now, and uses `ttl` for later renewals.
    ///
    /// This never shortens a lease or restores a lost one. It waits for a slow reply until half of
    /// the remaining validity has passed, but for between one and five request timeouts.
    ///
    /// If `ttl` differs from the lease's TTL, the next waiter in this process gets the lock through
    /// the store instead of inheriting the lease.
    ///
    /// # Errors
    ///
    /// - `Config` if `ttl` is out of range. No request is sent.
    /// - `Lost` if the lock is no longer held.
    /// - `Unavailable` or `Unknown` if the store did not reply. The guard stays valid until its
    ///   deadline.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe. The store may still apply a cancelled renewal, but the guard
    /// does not rely on it.
    ///
    /// # Examples
    ///
    /// ```
    /// # use std::time::Duration;
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), fencelock::Error> {
    /// # let locks = fencelock::connect("memory:").await?;
    /// let guard = locks.mutex("export").renewal(fencelock::config::Renew::Manual).lock().await?;
    /// guard.renew(Duration::from_secs(600)).await?;
    /// assert!(guard.validity_left() > Duration::from_secs(300));
    /// # Ok(()) }
    /// ```
    pub async fn renew(&self, ttl: Duration) -> Result<(), Error> {
        self.renew_with(self.cell.renew_request(), ttl).await
    }

    /// Works like [`renew`](Self::renew) before the work has begun, as the last step of the grant.
    #[doc(hidden)] // For the command line.
    pub async fn extend_claim(&self, ttl: Duration) -> Result<(), Error> {
        let mut request = self.cell.renew_request();
        request.completes_grant = true;
        request.fencing_token = self.fencing_token();
        self.renew_with(request, ttl).await
    }

    async fn renew_with(&self, mut request: RenewRequest, ttl: Duration) -> Result<(), Error> {
        let Self { context, cell, .. } = self;
        let named = |error: Error| error.with_lock(self.names(), &context.display);
        let ttl = checked_ttl(context, ttl).map_err(named)?;
        self.check_live()?;

        // A local waiter must not inherit more time than it asked for. A shorter TTL counts too,
        // because the store keeps the earlier expiry.
        if ttl != cell.ttl() {
            cell.local.end_passing();
        }

        request.ttl = cell.cut(ttl);
        let Some(response) = context.renew_lease(cell, &request).await else {
            return self.check_live();
        };

        match response.result.map(|reply| reply.answer) {
            Ok(Renewed::Extended { remaining, revoked, waiting, .. }) => {
                cell.learn(waiting, revoked);
                // Lower the ttl first, or the keeper takes the shorter term for a claim to extend.
                cell.set_ttl(ttl.min(cell.ttl()));
                match cell.renewed(request.ttl, remaining, response.sent, context.clock.now()) {
                    Renewal::Done => {
                        cell.set_ttl(ttl);
                        context.keeper.reschedule(cell);
                        return Ok(());
                    }
                    Renewal::Late => context.lose(cell, LossReason::Expired),
                    Renewal::Over => {}
                }
            }
            Ok(Renewed::NotHeld(why)) => context.lose(cell, loss_reason(&why)),
            Ok(_) => return self.renewal_failed(Error::unconfirmed_renewal(), response.sent),
            Err(error) => return self.renewal_failed(Error::from_store(error), response.sent),
        }

        self.check_live()
    }

    fn renewal_failed(&self, error: Error, sent: Moment) -> Result<(), Error> {
        self.cell.renewal_failed(error.clone(), sent, self.context.clock.now());
        self.check_live()?;
        Err(self.still_valid(error))
    }

    /// Completes the error of a request that left the deadline unchanged.
    fn still_valid(&self, error: Error) -> Error {
        let hint = "the lease stays valid until its current deadline";
        error.with_hint(hint).with_lock(self.names(), &self.context.display)
    }

    /// Returns why the last renewal failed, or `None` if it succeeded or none has finished.
    ///
    /// A timeout does not replace a rejected login, because retrying that login can be its cause.
    #[must_use]
    pub fn renewal_error(&self) -> Option<Error> {
        let error = self.cell.renewal_error()?;
        Some(error.with_lock(self.names(), &self.context.display))
    }

    /// Returns an error if the lock is lost.
    pub(crate) fn check_live(&self) -> Result<(), Error> {
        match self.cell.state() {
            LeaseState::Lost(reason) => Err(self.loss_error(reason)),
            _ => Ok(()),
        }
    }

    /// Releases the lock and reports whether it was still held.
    ///
    /// Validity ends before the request is sent. If the store does not reply, this call retries for
    /// up to two seconds, and the keeper then continues until the TTL expires.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the keeper completes the release.
    ///
    /// # Examples
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), fencelock::Error> {
    /// # let locks = fencelock::connect("memory:").await?;
    /// let guard = locks.mutex("export").lock().await?;
    /// assert_eq!(guard.release().await, fencelock::Released::Held);
    /// # Ok(()) }
    /// ```
    pub async fn release(self) -> Released {
        release::release(self).await
    }

    /// Releases the lock like [`Guard::release`], and reports why if that fails.
    ///
    /// # Errors
    ///
    /// Returns the store's refusal or the connection's failure, where `release` would return
    /// [`Released::Unknown`]. The keeper continues to retry.
    ///
    /// # Cancel safety
    ///
    /// Same as [`Guard::release`].
    pub async fn try_release(self) -> Result<Released, Error> {
        release::try_release(self).await
    }

    /// Releases the lock like [`Guard::release`], ignoring [`min_hold`](crate::Mutex::min_hold).
    ///
    /// Use this when the protected work was not performed.
    ///
    /// # Cancel safety
    ///
    /// Same as [`Guard::release`].
    pub async fn release_now(self) -> Released {
        self.cell.limits.waive_min_hold();
        release::release(self).await
    }

    /// Stops renewing the lock and leaves it held for its TTL, even if this process exits.
    ///
    /// Use the returned ticket to renew or release the lease, which the store marks as unattended.
    /// [`max_hold`](crate::Mutex::max_hold) caps the remaining time, and
    /// [`min_hold`](crate::Mutex::min_hold) no longer applies.
    ///
    /// # Errors
    ///
    /// Fails if the lock is `Lost` or the store does not reply. The lock is then released.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future releases the lock.
    ///
    /// # Examples
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), fencelock::Error> {
    /// # let locks = fencelock::connect("memory:").await?;
    /// let ticket = locks.mutex("export").lock().await?.leak().await?;
    /// // Later, possibly in another process:
    /// locks.lease(ticket.names().clone(), ticket.token()).release().await?;
    /// # Ok(()) }
    /// ```
    pub async fn leak(self) -> Result<Ticket, Error> {
        detach(&self.context, &self.cell).await
    }

    /// Converts the guard into a ticket without releasing the lock.
    ///
    /// Another process can [adopt](crate::Client::adopt) the ticket before the TTL expires.
    ///
    /// # Errors
    ///
    /// Same as [`Guard::leak`].
    ///
    /// # Cancel safety
    ///
    /// Same as [`Guard::leak`].
    pub async fn detach(self) -> Result<Ticket, Error> {
        detach(&self.context, &self.cell).await
    }

    /// Returns the lock name, or the first in sort order if there are several.
    #[must_use]
    pub fn name(&self) -> &LockName {
        self.cell.info.names.first()
    }

    /// Returns all locked names.
    #[must_use]
    pub fn names(&self) -> &Names {
        &self.cell.info.names
    }

    /// Returns the fencing token, or `None` if the dialect has no fencing tokens.
    ///
    /// The token increases with each grant of the name, unless the store loses its record. Send it
    /// with each operation, so that the resource can apply [the rule](crate::fenced#the-rule).
    ///
    /// # Examples
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), fencelock::Error> {
    /// # let locks = fencelock::connect("memory:").await?;
    /// let ledger = locks.mutex("ledger");
    /// let first = ledger.lock().await?.fencing_token();
    /// let second = ledger.lock().await?.fencing_token();
    /// assert!(second > first);
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn fencing_token(&self) -> Option<FencingToken> {
        self.tenure.fencing_token
    }

    /// Returns the lease's secret token, which is sufficient to renew or release it.
    ///
    /// After this call, the lease is no longer handed directly to other waiters in this process.
    #[must_use]
    pub fn token(&self) -> Token {
        self.cell.local.end_passing();
        self.cell.info.token
    }

    /// Returns a ticket for this lease, which stays under the guard's control.
    ///
    /// Like [`Guard::token`], it lets another process renew and release the lock, here through
    /// [`Client::ticket_lease`](crate::Client::ticket_lease). To have the ticket
    /// [adopted](crate::Client::adopt), get it from [`Guard::detach`] instead.
    #[must_use]
    pub fn ticket(&self) -> Ticket {
        self.cell.local.end_passing();
        self.cell.ticket(self.cell.ttl())
    }

    /// Returns the token set with [`Mutex::chosen_token`](crate::Mutex::chosen_token), if any.
    #[must_use]
    pub fn chosen_token(&self) -> Option<&ChosenToken> {
        self.cell.info.chosen_token.as_ref()
    }

    /// Returns the lock's [metadata](crate::Mutex::metadata) as an inspection would parse it,
    /// without contacting the store.
    #[must_use]
    pub fn metadata(&self) -> BTreeMap<String, String> {
        metadata::read(&self.cell.info.metadata).user
    }

    /// Returns the bytes set with [`Mutex::raw_metadata`](crate::Mutex::raw_metadata). In the
    /// redislock dialects this is always everything that follows the token in the stored value.
    #[must_use]
    pub fn raw_metadata(&self) -> Vec<u8> {
        let info = &self.cell.info;
        match info.value {
            Some(_) => info.metadata.as_bytes().to_vec(),
            None => metadata::raw(&info.metadata),
        }
    }

    /// Returns a 16-digit hexadecimal hash that identifies the grant and is safe to log.
    #[must_use]
    pub fn token_hash(&self) -> String {
        holder::hash(Proof::from(self.cell.info.token).reveal())
    }

    /// Returns how long the lease remains valid without renewal, or zero if it is lost.
    #[must_use]
    pub fn validity_left(&self) -> Duration {
        self.cell.validity_left()
    }

    /// Returns `true` if the lease is still valid. This reads the clock and performs no I/O.
    #[must_use]
    pub fn is_valid(&self) -> bool {
        self.cell.is_valid()
    }

    /// Returns the state of the lease.
    #[must_use]
    pub fn state(&self) -> LeaseState {
        self.cell.state()
    }

    /// Returns when validity ends on the [client's clock](crate::Client::clock), or
    /// [`Moment::START`] if the lock is lost.
    #[must_use]
    pub fn deadline(&self) -> Moment {
        self.cell.deadline()
    }

    /// Waits until the deadline differs from `seen` because the lease was renewed, shortened or
    /// lost.
    ///
    /// After a loss, the deadline stays at [`Moment::START`], so this never completes if `seen` is
    /// that value. If the lock may already be lost when you read its [deadline](Guard::deadline),
    /// check for that value first.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    pub async fn deadline_changed(&self, seen: Moment) -> Moment {
        self.cell.deadline_changed(seen).await
    }

    /// Waits until the lock is lost and returns the reason.
    ///
    /// The keeper's timer completes this future at the deadline, even if the store is unreachable.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    ///
    /// # Examples
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), fencelock::Error> {
    /// # let locks = fencelock::connect("memory:").await?;
    /// # async fn reindex() {}
    /// let guard = locks.mutex("reindex").lock().await?;
    /// tokio::select! {
    ///     () = reindex() => println!("done"),
    ///     reason = guard.lost() => eprintln!("stopped: {reason}"),
    /// }
    /// # Ok(()) }
    /// ```
    pub async fn lost(&self) -> LossReason {
        self.cell.lost().await
    }

    /// Returns when [`max_hold`](crate::Mutex::max_hold) ends on the [client's
    /// clock](crate::Client::clock), or `None` if it is not set.
    #[must_use]
    pub fn max_hold_end(&self) -> Option<Moment> {
        let end = self.cell.limits.max_hold_end();
        if end == Moment::NEVER { None } else { Some(end) }
    }

    /// Returns when [`min_hold`](crate::Mutex::min_hold) ends on the [client's
    /// clock](crate::Client::clock), or `None` if it is not set.
    #[must_use]
    pub fn min_hold_end(&self) -> Option<Moment> {
        let end = self.cell.limits.min_hold_end();
        if end == Moment::START { None } else { Some(end) }
    }

    /// Reports progress for [`Mutex::progress_within`](crate::Mutex::progress_within). This reads
    /// the clock and performs no I/O.
    pub fn report_progress(&self) {
        let was_stalled = self.cell.report_progress();
        // A forked child must not use the parent's keeper.
        if was_stalled && !self.cell.is_forked() {
            self.context.keeper.reschedule(&self.cell);
        }
    }

    /// Returns `true` if a client has [requested a release](crate::Client::revoke). The lock stays
    /// held while the guard exists.
    #[must_use]
    pub fn is_revoked(&self) -> bool {
        self.cell.local.is_revoked()
    }

    /// Waits until a client [requests a release](crate::Client::revoke).
    ///
    /// The request arrives with each renewal. If the store supports notifications, it also arrives
    /// immediately, although one made before the acquire returned may wait for the next renewal.
    ///
    /// The future never completes if the lock is lost or released first.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    ///
    /// # Examples
    ///
    /// ```
    /// # async fn next_page() {}
    /// # async fn example() -> Result<(), fencelock::Error> {
    /// let locks = fencelock::connect("memory:").await?;
    /// let guard = locks.mutex("reindex").lock().await?;
    /// locks.revoke("reindex").await?;
    /// while !guard.is_revoked() {
    ///     tokio::select! {
    ///         () = next_page() => {}
    ///         () = guard.revoked() => {}
    ///     }
    /// #   guard.renew(std::time::Duration::from_secs(30)).await?;
    /// }
    /// guard.release().await;
    /// # Ok(()) }
    /// # tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(example()).unwrap();
    /// ```
    pub async fn revoked(&self) {
        subscriptions::revoked(&self.context, &self.cell).await;
    }

    /// Ends the guard without a release, for a grant that holds nothing or must stay.
    pub(crate) fn abandon(self) {
        // This sends nothing, and stops the guard's `Drop` from releasing.
        let _ending = self.cell.releasing();
        self.context.keeper.remove(&self.cell);
    }

    /// Returns the fencing token if it authorises writes, which a shared grant's number does not.
    pub(crate) fn own_fence(&self) -> Option<FencingToken> {
        match self.cell().info.mode {
            Mode::Exclusive | Mode::Owned(_) => self.fencing_token(),
            _ => None,
        }
    }

    pub(crate) fn loss_error(&self, reason: LossReason) -> Error {
        Error::lost(reason, Some(self.age()))
            .after_renewal(self.cell.renewal_error())
            .with_lock(self.names(), &self.context.display)
    }

    /// Marks the start of scoped work, which lasts until this guard is dropped or released, and
    /// returns the lock for nesting checks. Check that the lock is not lost before the work runs.
    pub(crate) fn begin_work(&self) -> ScopedLock {
        self.cell.work.begin();
        ScopedLock { held: self.held(), hold_after_cancel: self.hold_after_cancel }
    }

    pub(crate) fn held(&self) -> Held {
        Held::new(Arc::clone(&self.context), Arc::clone(&self.cell), self.tenure)
    }

    pub(crate) fn cell(&self) -> &Arc<LeaseCell> {
        &self.cell
    }

    pub(crate) fn age(&self) -> Duration {
        self.cell.age()
    }

    pub(crate) fn context(&self) -> &Arc<Context> {
        &self.context
    }
}

impl Drop for Guard {
    fn drop(&mut self) {
        // The parent owns the lease, and one of its threads may have held a mutex at the fork.
        if self.cell.is_forked() {
            return;
        }

        // After a local pass, the lease belongs to the next guard.
        if self.cell.is_current(&self.tenure) {
            release::release_in_background(self);
        }

        // That call may itself have passed the lease on, together with the turn.
        if self.cell.is_current(&self.tenure) {
            // Wake the next local waiter after queueing the release.
            drop(self.cell.end_turn());
        }
    }
}

impl fmt::Debug for Guard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Guard")
            .field("lease", &self.cell)
            .field("store", &self.context.display)
            .finish()
    }
}
