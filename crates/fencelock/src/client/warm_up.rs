//! Completes a slow first connection before calls that do not retry.

use std::time::Duration;

use fencelock_core::Moment;

use super::Client;

/// An attempt that fails sooner than this was refused, so more time would not help.
const SLOW_FAILURE: Duration = Duration::from_millis(100);

impl Client {
    /// Returns `false` if [`Client::warm_up`] does nothing for this store.
    #[doc(hidden)] // For the command line's `--verbose`.
    #[must_use]
    pub fn needs_warm_up(&self) -> bool {
        self.context().settings.needs_warm_up
    }

    /// Waits for the parts of a first connection that can outlast one request.
    ///
    /// Calls that do not wait, such as `try_lock` and `inspect`, must connect and finish within the
    /// request timeout. Call this first in a short-lived program. It waits for the first DNS lookup
    /// up to `dns_timeout`, and retries a slow connection within the
    /// [connect timeout](crate::config::ClientBuilder::connect_timeout).
    ///
    /// It does nothing unless the store is a quorum or PostgreSQL, or its URL has a host name. A
    /// failure is left for the next call to report.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    pub async fn warm_up(&self) {
        let context = self.context();
        let settings = &context.settings;
        // Reserve part of the connect timeout for the caller's own request.
        let patience = settings.connect_timeout.saturating_sub(settings.request_timeout);
        let start = context.clock.now();
        // A cluster counts as reached once a seed replies, but its nodes have names of their own.
        let mut is_pending = false;
        while settings.needs_warm_up
            && (is_pending || !context.was_reached())
            && context.check_open().is_ok()
        {
            let by = context.timeouts().single(Moment::NEVER);
            let response = context.call(context.store.connect(by)).await;
            let Err(error) = response.result else { return };
            let now = context.clock.now();
            let is_worth_retrying = now.saturating_since(response.sent) >= SLOW_FAILURE
                && now.saturating_since(start.max(context.last_pending())) < patience;
            is_pending = error.is_pending();
            if !is_pending && !is_worth_retrying {
                return;
            }
        }
    }
}
