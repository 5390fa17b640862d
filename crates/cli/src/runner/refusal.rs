//! Recognises a lease that ran out because the store refused to renew it.
//!
//! On Redis, renewals have their own connection. After a password or certificate is withdrawn, an
//! older connection stays logged in, so a client can still acquire leases that it cannot renew.

use std::time::Duration;

use fencelock::{
    Error, ErrorKind, LossReason,
    config::Drift,
    error::RetryAdvice,
    sync::{LeaseState, Moment},
};

use crate::locking::guard::AnyGuard;

/// The refused renewal that cost a holder its lease.
pub(crate) struct Refusal {
    pub(crate) error: Error,
    /// When the lease expires in the store, which may refuse the release too.
    pub(crate) lease_end: Moment,
}

impl Refusal {
    /// Examines a guard that could not be kept. Returns `None` if that had another cause.
    pub(super) fn of(guard: &AnyGuard, ttl: Duration, now: Moment) -> Option<Self> {
        // A store that reported the loss itself has accepted this client since the error.
        if matches!(guard.state(), LeaseState::Lost(reason) if reason != LossReason::Expired) {
            return None;
        }

        // An untrusted server and a missing database are `Config` errors.
        let error = guard.renewal_error()?;
        if !matches!(error.kind(), ErrorKind::Denied | ErrorKind::Config) {
            return None;
        }

        let drift = ttl.saturating_sub(Drift::DEFAULT.validity(ttl));
        let lease_end = now.saturating_add(guard.validity_left()).saturating_add(drift);
        Some(Self { error, lease_end })
    }

    /// Returns whether a password file or command may still supply the right password.
    pub(crate) fn may_be_transient(&self) -> bool {
        self.error.retry() == RetryAdvice::Later
    }
}
