//! The second grant of a `run_in_thread` call whose wait for a thread has used up too much of the
//! first.

use std::{sync::Arc, time::Duration};

use fencelock::{Error, RetryAdvice, store::rt, sync::Moment};

use crate::{
    lease::{self, Holding, Lease, Unclaimed},
    nesting::Mode,
};

const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// A grant under which no work has run. Dropping it releases the lock in the background.
pub(crate) struct Unused {
    holding: Holding,
    valid_until: Moment,
}

impl Unused {
    /// Ends `lease` for its holder, and waives its `min_hold`.
    pub(crate) fn take(lease: &Lease) -> Self {
        let valid_until = rt::boottime_now().saturating_add(lease.validity_left());
        if let Some(view) = lease.view() {
            view.waive_min_hold();
        }

        Self { holding: lease.release(), valid_until }
    }

    /// Releases this grant, and tries `mutex` until the store answers or this grant would have ended.
    ///
    /// A busy lock is an answer. Waiting for it could take every thread from its holder.
    pub(crate) async fn replace(
        self,
        mutex: fencelock::Mutex,
        mode: Mode,
    ) -> Result<Unclaimed, Error> {
        // A release in the background could first have to open the keeper's connection.
        if let Holding::Held(run) = self.holding {
            // No work has relied on this grant, so a loss does no harm.
            let _lost = run.await;
        }

        loop {
            let error = match lease::acquire(mutex.clone(), mode).await {
                Ok(grant) => return Ok(grant),
                Err(error) => error,
            };

            let is_outage = error.retry() == RetryAdvice::Later && !error.is_wait_expired();
            let next_attempt = rt::boottime_now().saturating_add(RETRY_INTERVAL);
            if !is_outage || next_attempt >= self.valid_until {
                return Err(error);
            }

            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }
}

/// A lease that waits for its thread. Unlike an [`Unclaimed`] grant, it is known to `close`.
///
/// If it is dropped while it waits, no work was done, so `min_hold` must not keep the lock.
pub(crate) struct Waiting {
    lease: Arc<Lease>,
    is_claimed: bool,
}

impl Waiting {
    pub(crate) fn new(lease: Arc<Lease>) -> Self {
        Self { lease, is_claimed: false }
    }

    pub(crate) fn claim(mut self) -> Arc<Lease> {
        self.is_claimed = true;
        Arc::clone(&self.lease)
    }
}

impl Drop for Waiting {
    fn drop(&mut self) {
        if !self.is_claimed
            && let Some(view) = self.lease.view()
        {
            view.waive_min_hold();
        }
    }
}
