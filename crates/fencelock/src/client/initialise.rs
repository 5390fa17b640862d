//! Marks a Redis server as new, so that the restart guard admits it immediately.

use std::{sync::Arc, time::Duration};

use fencelock_core::{Moment, Ttl};
pub use fencelock_redis::{IfUsed, Initialised};
use fencelock_store::Store;

use super::{Client, ClientBuilder};
use crate::types::Error;

impl ClientBuilder {
    /// Initialises a new Redis server so that it can grant leases of up to `max_ttl` immediately.
    ///
    /// This writes the restart guard's marker for the server's current run, like `fencelock init`.
    /// Without it, a quorum server grants nothing until its uptime exceeds the longest lease it
    /// might have lost in a restart. `if_used` decides what happens if the server has a marker from
    /// an earlier run.
    ///
    /// A server that lost all its data has no marker and looks new. Before initialising several
    /// servers, check them with [`IfUsed::Look`] and list their locks: an empty server among others
    /// that hold locks is probably not new.
    ///
    /// A request that times out is repeated within the connect timeout. After a lost reply, the
    /// call may therefore report its own marker as already there.
    ///
    /// # Errors
    ///
    /// Returns `Config` for an invalid TTL, URL or setting, `Unsupported` if the store is not Redis
    /// or uses the plain dialect, or the store's error if the request fails.
    ///
    /// # Cancel safety
    ///
    /// A cancelled call may still have written the marker.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// # async fn example() -> Result<(), fencelock::Error> {
    /// use std::time::Duration;
    ///
    /// use fencelock::{Client, admin::IfUsed};
    ///
    /// for url in ["redis://a.example/", "redis://b.example/", "redis://c.example/"] {
    ///     let max_ttl = Duration::from_secs(60);
    ///     let _ = Client::builder(url).initialise(max_ttl, IfUsed::Refuse).await?;
    /// }
    /// # Ok(()) }
    /// ```
    pub async fn initialise(
        mut self,
        max_ttl: Duration,
        if_used: IfUsed,
    ) -> Result<Initialised, Error> {
        let max_ttl = Ttl::new(max_ttl)
            .map_err(|error| Error::config(format!("invalid max_ttl {max_ttl:?}: {error}")))?;
        self.apply_url();
        let store = self.only_redis()?;
        let store = Arc::new(store);
        let client = Client::assemble(Arc::clone(&store) as Arc<dyn Store>, self.settings, None);

        // A repeated request finds the marker of the first, and changes nothing.
        let initialise = || async {
            let context = client.context();
            let by = context.timeouts().single(Moment::NEVER);
            let response = context.call(store.initialise(max_ttl, if_used, by)).await;
            response.result.map_err(Error::from_non_acquire)
        };
        let reply = client.retry_first_call(initialise).await;

        client.close().await;
        reply.map(|reply| reply.answer)
    }
}
