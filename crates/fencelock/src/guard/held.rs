//! The view of a lock that scoped work receives.

use std::{fmt, sync::Arc, time::Duration};

use fencelock_core::{FencingToken, LeaseState, LossReason, Mode, Moment, Names};

use crate::{
    engine::{Context, subscriptions},
    lease::{LeaseCell, Tenure},
    types::{Error, Ticket},
};

/// The view of the lock that [`run`](crate::Mutex::run) passes to its work.
///
/// Clones share the same state, and none of them keeps the lock held.
#[derive(Clone)]
pub struct Held {
    pub(super) context: Arc<Context>,
    pub(super) cell: Arc<LeaseCell>,
    tenure: Tenure,
}

impl Held {
    pub(crate) fn new(context: Arc<Context>, cell: Arc<LeaseCell>, tenure: Tenure) -> Self {
        Self { context, cell, tenure }
    }

    /// Returns `true` after a local pass, which counts as a release.
    fn is_passed_on(&self) -> bool {
        !self.cell.is_current(&self.tenure)
    }

    /// Returns the store's address as shown in messages.
    pub(crate) fn store(&self) -> &str {
        &self.context.display
    }

    /// Returns the mode in which the lock was acquired.
    pub(crate) fn mode(&self) -> &Mode {
        &self.cell.info.mode
    }

    pub(crate) fn renewal_error(&self) -> Option<Error> {
        self.cell.renewal_error()
    }

    pub(crate) fn loss(&self) -> Option<LossReason> {
        match self.state() {
            LeaseState::Lost(reason) => Some(reason),
            _ => None,
        }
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
    #[must_use]
    pub fn fencing_token(&self) -> Option<FencingToken> {
        self.tenure.fencing_token
    }

    /// Returns `true` if the lease is still valid.
    ///
    /// Blocking code and spawned tasks must check this, because they are not cancelled on loss.
    #[must_use]
    pub fn is_valid(&self) -> bool {
        self.cell.is_valid() && !self.is_passed_on()
    }

    /// Returns how long the lease remains valid without renewal.
    #[must_use]
    pub fn validity_left(&self) -> Duration {
        if self.is_passed_on() { Duration::ZERO } else { self.cell.validity_left() }
    }

    /// Returns when validity ends, or [`Moment::START`] if it has ended.
    #[must_use]
    pub fn deadline(&self) -> Moment {
        if self.is_passed_on() { Moment::START } else { self.cell.deadline() }
    }

    /// Returns the state of the lease.
    #[must_use]
    pub fn state(&self) -> LeaseState {
        // Read the lease first, because after a local pass its state is the next holder's.
        let state = self.cell.state();
        if self.is_passed_on() { LeaseState::Released } else { state }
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

    /// Makes the release ignore `min_hold`, for a binding whose work failed or never started.
    #[doc(hidden)]
    pub fn waive_min_hold(&self) {
        self.cell.limits.waive_min_hold();
    }

    /// Puts off `max_hold` and `progress_within` by `span`, for a binding whose work begins after
    /// the grant. Call this once, at the grant, and `start_limits` within `span`.
    #[doc(hidden)]
    pub fn defer_limits(&self, span: Duration) {
        self.change_limits(|cell| cell.defer_limits(span));
    }

    /// Counts the limits that `defer_limits` has put off from now. This never moves the end of
    /// `max_hold` later.
    #[doc(hidden)]
    pub fn start_limits(&self) {
        self.change_limits(LeaseCell::start_limits);
    }

    fn change_limits(&self, change: impl FnOnce(&LeaseCell)) {
        // A forked child must not use the parent's mutexes or its keeper.
        if self.cell.is_forked() {
            return;
        }

        change(&self.cell);
        // The keeper's timer depends on the limits: it plans no renewal for a lease at its limit.
        self.context.keeper.reschedule(&self.cell);
    }

    /// Returns `true` if less than half of the term is left, and more time has passed since the
    /// grant arrived than is left. A binding must not begin work then. A lease that has ended is not
    /// about to expire.
    #[doc(hidden)]
    #[must_use]
    pub fn is_about_to_expire(&self) -> bool {
        self.cell.is_about_to_expire()
    }

    /// Waits while `is_about_to_expire` is true.
    #[doc(hidden)]
    pub async fn renewed_or_ended(&self) {
        self.cell.renewed_or_ended().await;
    }

    /// Works like [`Guard::detach`](crate::Guard::detach), for a binding whose work is suspended.
    /// Whatever the result, the binding must then drop its `run` without polling it.
    #[doc(hidden)]
    pub async fn detach_suspended(&self) -> Result<Ticket, Error> {
        if self.is_passed_on() {
            return Err(Error::lost(LossReason::Released, None));
        }
        super::detach::detach(&self.context, &self.cell).await
    }

    /// Returns `true` if a client has [requested a release](crate::Client::revoke). The lock stays
    /// held until the work ends.
    #[must_use]
    pub fn is_revoked(&self) -> bool {
        self.cell.local.is_revoked()
    }

    /// Makes this holder see a revocation without any request, for a binding that stops a leader.
    #[doc(hidden)]
    pub fn revoke_locally(&self) {
        self.cell.set_revoked();
    }

    /// Waits until a client [requests a release](crate::Client::revoke). Work that can stop early
    /// should select on this.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    pub async fn revoked(&self) {
        subscriptions::revoked(&self.context, &self.cell).await;
    }

    /// Waits until the lock is lost. Never completes if it is released first.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    pub async fn lost(&self) -> LossReason {
        let reason = self.cell.lost().await;
        if self.is_passed_on() {
            // This holder released before the loss.
            std::future::pending::<()>().await;
        }
        reason
    }
}

impl fmt::Debug for Held {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Held").field("lease", &self.cell).finish_non_exhaustive()
    }
}
