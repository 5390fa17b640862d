//! Recognises a lease that ran out because the store refused to renew it.
//!
//! On Redis, renewals have their own connection. After a password or certificate is withdrawn, an
//! older connection stays logged in, so a client can still acquire leases that it cannot renew.
//!
//! Keep this in step with `pause_if_refused` in the library's `election/campaigns.rs`.

use std::time::Duration;

use fencelock::{
    Error, ErrorKind, LossReason, Released,
    config::Drift,
    error::RetryAdvice,
    sync::{LeaseState, Moment},
};

use crate::base::failure::Failure;
use crate::locking::context::{CLOSE_WITHIN, Context, close_within};
use crate::locking::guard::AnyGuard;

/// The refused renewal that cost a holder its lease.
pub(crate) struct Refusal {
    error: Error,
    /// When the lease expires in the store, unless the store has confirmed its release.
    lease_end: Option<Moment>,
}

impl Refusal {
    /// Examines a guard that could not be kept. Returns `None` if that had another cause.
    pub(super) fn of(guard: &AnyGuard, ttl: Duration, now: Moment) -> Option<Self> {
        // A store that reported the loss itself has accepted this client since the error.
        if matches!(guard.state(), LeaseState::Lost(reason) if reason != LossReason::Expired) {
            return None;
        }

        let error = guard.renewal_error()?;
        if !is_refusal(&error) {
            return None;
        }

        let drift = ttl.saturating_sub(Drift::DEFAULT.validity(ttl));
        let lease_end = now.saturating_add(guard.validity_left()).saturating_add(drift);
        Some(Self { error, lease_end: Some(lease_end) })
    }

    /// Records the result of the release, which the store may refuse too.
    pub(super) fn after(self, released: Released) -> Self {
        match released {
            Released::Unknown => self,
            _ => Self { lease_end: None, ..self },
        }
    }

    /// Returns how long the lease may still keep rivals out.
    pub(crate) fn lease_left(&self, now: Moment) -> Duration {
        self.lease_end.map_or(Duration::ZERO, |end| end.saturating_since(now))
    }

    /// Returns whether a password file or command may still supply the right password.
    pub(crate) fn may_be_transient(&self) -> bool {
        self.error.retry() == RetryAdvice::Later
    }

    /// Fails if the store refuses a new connection.
    ///
    /// A renewal's error is not enough, because it may have been a brief refusal beside an outage.
    pub(crate) async fn check_new_login(context: &Context) -> Result<(), Failure> {
        let client = context.store.open()?;
        client.warm_up().await;
        let login = client.connect_now().await;
        close_within(client, CLOSE_WITHIN).await;

        match login {
            Err(error) if is_refusal(&error) => Err(context.failure(&error)),
            _ => Ok(()),
        }
    }
}

fn is_refusal(error: &Error) -> bool {
    // An untrusted server and a missing database are `Config` errors.
    matches!(error.kind(), ErrorKind::Denied | ErrorKind::Config)
}
