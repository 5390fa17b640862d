//! The guards and scoped view of a read-write lock.

use std::sync::{Arc, atomic::Ordering};

use fencelock_core::{DowngradeRequest, Downgraded, FencingToken, Token};

use crate::{
    engine::{Context, loss_reason},
    guard::{Guard, Held},
    primitives::macros::{guard_methods, held_methods, shared_leak},
    types::{Error, Failures, SharedToken, Ticket},
};

/// A held read lock, released on drop.
///
/// No writer holds the lock while [`ReadGuard::is_valid`] returns `true`, under the same
/// assumptions as for a [`Guard`](crate::Guard).
#[derive(Debug)]
#[must_use = "dropping the guard releases the lock"]
#[clippy::has_significant_drop]
pub struct ReadGuard {
    guard: Guard,
}

guard_methods!(ReadGuard);
shared_leak!(ReadGuard);

impl ReadGuard {
    pub(crate) fn new(guard: Guard) -> Self {
        Self { guard }
    }

    /// Returns the token to send to a resource that checks reads, or `None` if the dialect has
    /// none.
    ///
    /// After a [downgrade](WriteGuard::downgrade), it has the value of the writer's fencing token.
    #[must_use]
    pub fn shared_token(&self) -> Option<SharedToken> {
        self.guard.fencing_token().map(SharedToken::new)
    }

    /// Returns the lease's secret token, which is sufficient to renew or release it.
    #[must_use]
    pub fn token(&self) -> Token {
        self.guard.token()
    }
}

/// A held write lock, released on drop.
#[derive(Debug)]
#[must_use = "dropping the guard releases the lock"]
#[clippy::has_significant_drop]
pub struct WriteGuard {
    guard: Guard,
}

guard_methods!(WriteGuard);

impl WriteGuard {
    pub(crate) fn new(guard: Guard) -> Self {
        Self { guard }
    }

    /// Returns the fencing token, or `None` if the dialect has none. See [`Guard::fencing_token`].
    #[must_use]
    pub fn fencing_token(&self) -> Option<FencingToken> {
        self.guard.fencing_token()
    }

    /// Returns the lease's secret token, which is sufficient to renew or release it.
    #[must_use]
    pub fn token(&self) -> Token {
        self.guard.token()
    }

    /// Atomically converts the write lock into a read lock.
    ///
    /// No writer can acquire the lock in between, and readers at the front of the queue are
    /// admitted immediately. The lease keeps its token, number and expiry.
    ///
    /// Finish all writes before calling this. The writer's fencing token remains the highest at the
    /// resource, so late writes are not rejected until another writer arrives.
    ///
    /// # Errors
    ///
    /// Returns `Lost` if the lock is no longer held, or the store's error if it refuses or does not
    /// reply before validity ends. The lock is then released.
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
    /// let prices = locks.rwlock("prices");
    /// let _reader = prices.write().await?.downgrade().await?;
    /// assert!(prices.try_read().await.is_ok());
    /// # Ok(()) }
    /// ```
    pub async fn downgrade(self) -> Result<ReadGuard, Error> {
        downgrade(&self.guard).await?;
        Ok(ReadGuard::new(self.guard))
    }

    /// Stops renewing the lock and leaves it held for its TTL.
    ///
    /// # Errors
    ///
    /// Same as [`Guard::leak`].
    ///
    /// # Cancel safety
    ///
    /// Same as [`Guard::leak`].
    pub async fn leak(self) -> Result<Ticket, Error> {
        self.guard.leak().await
    }

    /// Converts the guard into a ticket that another process can adopt as a [`Guard`].
    ///
    /// # Errors
    ///
    /// Same as [`Guard::detach`].
    ///
    /// # Cancel safety
    ///
    /// Same as [`Guard::detach`].
    pub async fn detach(self) -> Result<Ticket, Error> {
        self.guard.detach().await
    }
}

/// Converts the lease to a shared one. The request is idempotent.
async fn downgrade(guard: &Guard) -> Result<(), Error> {
    let context: &Arc<Context> = guard.context();
    let named = |error: Error| error.with_lock(guard.names(), &context.display);
    let request = DowngradeRequest::new(guard.name().clone(), guard.cell().info.token);
    let mut failures = Failures::default();

    guard.cell().local.end_passing();

    loop {
        guard.check_live()?;
        let by = context.timeouts().repeatable(guard.deadline());
        let response = context.call(context.store.downgrade(&request, by)).await;

        match response.result.map(|reply| reply.answer) {
            // The store may still have the lease after its local deadline.
            Ok(Downgraded::Shared { .. }) => {
                guard.cell().downgraded.store(true, Ordering::Relaxed);
                return guard.check_live();
            }
            Ok(Downgraded::NotHeld(why)) => {
                context.lose(guard.cell(), loss_reason(&why));
                guard.check_live()?;
                return Err(named(Error::lost(loss_reason(&why), None)));
            }
            Ok(_) => return Err(named(Error::unexpected_reply())),
            Err(error) if error.is_transient() => {
                let next = failures.retry_at(context.clock.now(), guard.deadline());
                let next = next.ok_or_else(|| named(Error::from_store(error)))?;
                context.clock.sleep_until(next).await;
            }
            Err(error) => return Err(named(Error::from_store(error))),
        }
    }
}

/// The view of the lock that [`run_read`](crate::RwLock::run_read) passes to its work.
///
/// Clones share the same state, and none of them keeps the lock held.
#[derive(Clone, Debug)]
pub struct ReadHeld {
    held: Held,
}

held_methods!(ReadHeld);

impl ReadHeld {
    pub(crate) fn new(held: Held) -> Self {
        Self { held }
    }

    /// Returns the general view, for a binding. Its fencing token does not authorise writes.
    #[doc(hidden)]
    #[must_use]
    pub fn into_held(self) -> Held {
        self.held
    }

    /// Returns the reader's token, or `None` if the dialect has none.
    #[must_use]
    pub fn shared_token(&self) -> Option<SharedToken> {
        self.held.fencing_token().map(SharedToken::new)
    }
}
