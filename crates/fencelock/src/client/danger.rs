//! Operations that deliberately break mutual exclusion.

use std::{fmt, sync::Arc};

use fencelock_core::{ForceReleaseRequest, Forced, LockName, Names};
use fencelock_store::{Action, Conditional};

use super::{conditional, one_shot};
use crate::{
    engine::Context,
    types::{Error, ErrorKind, HolderView},
};

/// Administrative operations for when a holder is known to be dead but its lease has not expired.
#[derive(Debug)]
pub struct Danger<'a> {
    context: &'a Arc<Context>,
}

impl<'a> Danger<'a> {
    pub(crate) fn new(context: &'a Arc<Context>) -> Self {
        Self { context }
    }

    /// Releases a lock without its token and returns the former holder, or `None` if it was free.
    ///
    /// This removes all shared holders too: every reader, permit and latch step. To remove one, use
    /// [`Danger::force_release_holder`]. A live holder does not notice until its next renewal, so two
    /// holders may run at the same time.
    ///
    /// # Errors
    ///
    /// Returns `ForeignValue`, leaving the key unchanged, if it does not contain a lock. Returns
    /// `Config` for an invalid name, or the store's error if the request fails.
    ///
    /// # Cancel safety
    ///
    /// A request that was already sent may still take effect.
    ///
    /// # Examples
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), fencelock::Error> {
    /// # let locks = fencelock::connect("memory:").await?;
    /// let _abandoned = locks.mutex("export").lock().await?.leak().await?;
    /// assert!(locks.danger().force_release("export").await?.is_some());
    /// # Ok(()) }
    /// ```
    pub async fn force_release<N>(&self, name: N) -> Result<Option<HolderView>, Error>
    where
        N: TryInto<LockName>,
        N::Error: fmt::Display,
    {
        let context = self.context;
        context.check_open()?;
        let name = name.try_into().map_err(|error| Error::config(error.to_string()))?;
        let names = Names::one(name.clone());
        let named = |error: Error| error.with_lock(&names, &context.display);

        let mut request = ForceReleaseRequest::new(name);
        request.retain = context.settings.retain;
        let forced = one_shot::write(context, |by| context.store.force_release(&request, by));
        match forced.await.map_err(named)? {
            Forced::Removed(holder) => Ok(Some(HolderView::of(&holder))),
            Forced::WasFree => Ok(None),
            Forced::Foreign(kind) => {
                let what = format!("the key contains {kind}");
                Err(named(Error::new(ErrorKind::ForeignValue, what)))
            }
            _ => Err(named(Error::unexpected_reply())),
        }
    }

    /// Like [`Danger::force_release`], but only if the lock still has the inspected `holder`.
    ///
    /// # Errors
    ///
    /// Same as [`Client::revoke_if`](crate::Client::revoke_if).
    ///
    /// # Cancel safety
    ///
    /// A request that was already sent may still take effect.
    pub async fn force_release_if(
        &self,
        name: impl TryInto<LockName, Error: fmt::Display>,
        holder: &HolderView,
    ) -> Result<Conditional, Error> {
        let action = Action::ForceRelease(self.context.settings.retain);
        conditional::if_held(self.context, name, holder, action).await
    }

    /// Like [`Danger::force_release`], but ends only the lease with this
    /// [`number`](HolderView::number). Other readers or permits stay valid.
    ///
    /// # Errors
    ///
    /// Same as [`Client::revoke_holder`](crate::Client::revoke_holder).
    ///
    /// # Cancel safety
    ///
    /// A request that was already sent may still take effect.
    ///
    /// # Examples
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), fencelock::Error> {
    /// # let locks = fencelock::connect("memory:").await?;
    /// let gpus = locks.semaphore("gpu", 2);
    /// let (stuck, _healthy) = (gpus.acquire().await?, gpus.acquire().await?);
    /// let _ = locks.danger().force_release_holder("gpu", stuck.number().unwrap()).await?;
    /// assert_eq!(locks.details("gpu").await?.shares.len(), 1);
    /// # Ok(()) }
    /// ```
    pub async fn force_release_holder(
        &self,
        name: impl TryInto<LockName, Error: fmt::Display>,
        number: u64,
    ) -> Result<Conditional, Error> {
        let action = Action::ForceRelease(self.context.settings.retain);
        conditional::by_number(self.context, name, number, action).await
    }
}
