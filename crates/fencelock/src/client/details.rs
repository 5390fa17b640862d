//! Lists the holders and waiters of a lock, and acts on one holder.

use std::fmt;

use fencelock_core::{InspectRequest, LockName, Names};
use fencelock_store::{Action, Conditional};

use super::{Client, conditional, one_shot, parse_name};
use crate::types::{DetailsView, Error};

impl Client {
    /// Reads the state of a lock with every holder, the first waiters and the stored limit.
    ///
    /// This is one atomic read, but it costs more than [`Client::inspect`] on a busy lock. A quorum
    /// and the dialects of other libraries return only what `inspect` does.
    ///
    /// # Errors
    ///
    /// Same as [`Client::inspect`].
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
    /// let _permit = locks.semaphore("gpu", 1).acquire().await?;
    /// let _queued = locks.semaphore("gpu", 1).label("training").enqueue_many(1).await?;
    /// let details = locks.details("gpu").await?;
    /// assert_eq!((details.shares.len(), details.limit), (1, Some(1)));
    /// assert_eq!(details.waiters[0].label.as_deref(), Some("training"));
    /// # Ok(()) }
    /// ```
    #[doc(alias("waiters", "holders"))]
    pub async fn details(
        &self,
        name: impl TryInto<LockName, Error: fmt::Display>,
    ) -> Result<DetailsView, Error> {
        let context = self.context();
        context.check_open()?;
        let name = parse_name(name).map_err(Error::config)?;
        let request = InspectRequest::new(name);
        let names = Names::one(request.name.clone());
        let named = |error: Error| error.with_lock(&names, &context.display);

        let details = one_shot::read(context, |by| context.store.details(&request, by)).await;
        let details = details.map_err(named)?;
        DetailsView::of(details).ok_or_else(|| named(Error::unexpected_reply()))
    }

    /// Like [`Client::revoke`], but asks only the holder with this
    /// [`number`](crate::admin::HolderView::number). Other readers or permits are not affected.
    ///
    /// # Errors
    ///
    /// Returns `Unsupported` without [`conditional`](crate::store::Capabilities::conditional)
    /// actions, `Config` for an invalid name, or the store's error if a request fails.
    ///
    /// # Cancel safety
    ///
    /// Same as [`Client::revoke`].
    pub async fn revoke_holder(
        &self,
        name: impl TryInto<LockName, Error: fmt::Display>,
        number: u64,
    ) -> Result<Conditional, Error> {
        conditional::by_number(self.context(), name, number, Action::Revoke).await
    }
}
