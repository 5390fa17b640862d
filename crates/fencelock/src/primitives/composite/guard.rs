//! The guard and scoped view of a composite lock.

use std::{sync::Arc, time::Duration};

use fencelock_core::{LeaseState, LossReason};

use super::part::HeldPart;
use crate::{
    guard::{Guard, GuardSet, Held, Released, ScopedLock, check_released, first},
    primitives::stream::Loss,
    types::Error,
};

/// A held composite lock. Dropping it releases the parts in reverse order.
///
/// It is valid while all parts are valid, and lost as soon as any part is lost.
#[derive(Debug)]
#[must_use = "dropping the guard releases the locks"]
#[clippy::has_significant_drop]
pub struct CompositeGuard {
    taken: GuardSet,
}

impl CompositeGuard {
    /// Combines the parts if all are still held.
    pub(super) fn of(taken: GuardSet) -> Result<Self, Error> {
        taken.commit()?;
        Ok(Self { taken })
    }

    /// Returns one part per name, in acquisition order.
    pub fn parts(&self) -> impl Iterator<Item = HeldPart<'_>> {
        self.guards().iter().map(HeldPart)
    }

    /// Returns `true` if every lease is still valid.
    #[must_use]
    pub fn is_valid(&self) -> bool {
        self.guards().iter().all(Guard::is_valid)
    }

    /// Returns how long all leases remain valid without renewal, or zero if any is lost.
    #[must_use]
    pub fn validity_left(&self) -> Duration {
        self.guards().iter().map(Guard::validity_left).min().unwrap_or_default()
    }

    /// Waits until any part is lost and returns the reason.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    pub async fn lost(&self) -> LossReason {
        first(self.guards().iter().map(Guard::lost)).await
    }

    /// Extends all leases to at least `ttl` from now.
    ///
    /// # Errors
    ///
    /// Returns the first error from [`Guard::renew`].
    ///
    /// # Cancel safety
    ///
    /// Same as [`Guard::renew`].
    pub async fn renew(&self, ttl: Duration) -> Result<(), Error> {
        for guard in self.guards() {
            guard.renew(ttl).await?;
        }
        Ok(())
    }

    /// Returns `true` if a client has [requested the release](crate::Client::revoke) of any part.
    #[must_use]
    pub fn is_revoked(&self) -> bool {
        self.guards().iter().any(Guard::is_revoked)
    }

    /// Waits until a client [requests the release](crate::Client::revoke) of any part.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    pub async fn revoked(&self) {
        first(self.guards().iter().map(Guard::revoked)).await;
    }

    /// Reports progress for all parts. See [`Guard::report_progress`].
    pub fn report_progress(&self) {
        for guard in self.guards() {
            guard.report_progress();
        }
    }

    /// Releases all parts concurrently, starting with the last acquired, and returns the worst
    /// result.
    ///
    /// If a store does not reply, this retries for up to two seconds.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the keeper completes the release.
    pub async fn release(self) -> Released {
        self.taken.release().await
    }

    /// Releases all parts like [`release`](Self::release), and reports why if that fails.
    ///
    /// # Errors
    ///
    /// Same as [`Guard::try_release`]. If a part was lost, that result is returned instead.
    ///
    /// # Cancel safety
    ///
    /// Same as [`Guard::release`].
    pub async fn try_release(self) -> Result<Released, Error> {
        self.taken.try_release().await
    }

    fn guards(&self) -> &[Guard] {
        self.taken.guards()
    }

    pub(crate) fn held(&self) -> CompositeHeld {
        CompositeHeld { parts: self.guards().iter().map(Guard::held).collect() }
    }

    pub(crate) fn begin_work(&self) -> Vec<ScopedLock> {
        self.guards().iter().map(Guard::begin_work).collect()
    }

    pub(crate) fn check_live(&self) -> Result<(), Error> {
        self.guards().iter().try_for_each(Guard::check_live)
    }

    /// Releases the lock after scoped work, failing if it was lost.
    pub(crate) async fn finish<T>(self, output: T) -> Result<T, Error> {
        self.check_live()?;

        // The release consumes the guards, so keep what an error needs from the first one.
        let age_and_store =
            self.guards().first().map(|guard| (guard.age(), guard.context().display.clone()));
        let parts = self.held().parts;
        let loss_error = |reason| {
            if let Some((age, store)) = age_and_store
                && let Some(part) = parts.first()
            {
                Error::lost(reason, Some(age)).with_lock(part.names(), &store)
            } else {
                Error::lost(reason, None)
            }
        };

        let released = self.release().await;
        check_released(released, &parts, loss_error).await?;
        Ok(output)
    }

    /// Builds a loss error for the lost part, or else the first.
    pub(super) fn error(&self, reason: LossReason) -> Error {
        let guards = self.guards();
        let lost = guards.iter().find(|guard| matches!(guard.state(), LeaseState::Lost(_)));
        match lost.or(guards.first()) {
            Some(guard) => guard.loss_error(reason),
            None => Error::lost(reason, None),
        }
    }
}

/// The view of the lock that [`run`](super::Composite::run) passes to its work.
///
/// Clones share the same state, and none of them keeps the lock held.
#[derive(Clone, Debug)]
pub struct CompositeHeld {
    parts: Arc<[Held]>,
}

impl CompositeHeld {
    /// Returns `true` if every lease is still valid. See [`Held::is_valid`].
    #[must_use]
    pub fn is_valid(&self) -> bool {
        self.parts.iter().all(Held::is_valid)
    }

    /// Returns how long all leases remain valid without renewal.
    #[must_use]
    pub fn validity_left(&self) -> Duration {
        self.parts.iter().map(Held::validity_left).min().unwrap_or_default()
    }

    /// Reports progress for all parts. See [`Held::report_progress`].
    pub fn report_progress(&self) {
        for part in self.parts.iter() {
            part.report_progress();
        }
    }

    /// Waits until any part is lost. Never completes if the parts are released first.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    pub async fn lost(&self) -> LossReason {
        first(self.parts.iter().map(Held::lost)).await
    }

    pub(super) fn loss(&self) -> Option<LossReason> {
        self.parts.iter().find_map(Held::loss)
    }
}

impl Loss for CompositeHeld {
    fn is_lost(&self) -> bool {
        self.loss().is_some()
    }
}
