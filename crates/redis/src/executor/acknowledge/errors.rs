//! Explains why a grant was not acknowledged.

use std::time::Duration;

use fencelock_store::{Outcome, StoreError, StoreErrorKind};

use super::Rounds;
use crate::{config::url::Acknowledge, connection::ServerInfo};

pub(super) const RECONNECTED: &str = "the connection was lost after the write";

/// Follows the advice to keep the replicas running, at the default level.
pub(super) const DEFAULT_ADVICE: &str = ", or raise acknowledge_within in the URL for a distant \
    one; replicas=0 waits for none, but lets a failover give two holders";

impl Rounds {
    /// Explains a failed acknowledgement request.
    pub(super) fn failed(&self, within: Duration, error: StoreError) -> StoreError {
        let is_default = self.level == Acknowledge::OnlineReplicas;
        match error.kind() {
            StoreErrorKind::Denied if is_default && !error.is_login_rejected() => {
                let message = format!(
                    "{} has a replica, but does not let this user check that a lock has reached it; \
                     allow +wait +pexpiretime +pexpireat; if two holders after a failover only \
                     waste work, add replicas=0 to the URL instead",
                    self.connections.at()
                );
                StoreError::new(StoreErrorKind::Denied, Outcome::NotDone, message)
                    .with_source_of(error)
            }
            StoreErrorKind::Denied | StoreErrorKind::Closed => error,
            StoreErrorKind::Config | StoreErrorKind::Protocol if self.awaits_disk() => {
                let message = format!(
                    "{} cannot confirm that a grant is on disk; this requires Redis 7.2 or newer \
                     with appendonly yes; on a server with data, use CONFIG SET for that, because \
                     changing only the configuration file loses the data",
                    self.connections.at()
                );
                StoreError::new(StoreErrorKind::Config, Outcome::NotDone, message)
                    .with_source(error)
            }
            _ => self.missing(within, "the acknowledgement request failed").with_source(error),
        }
    }

    /// Builds the error for a server that cannot be identified as the one that granted.
    pub(super) fn missing_run_id(&self, within: Duration, server_info: &ServerInfo) -> StoreError {
        if !server_info.is_denied {
            return self.missing(within, "the server did not report its run ID");
        }

        let message = format!(
            "{} denies INFO, which is needed to verify that the same server process granted and \
             acknowledged the lock; grant +info",
            self.connections.at()
        );
        StoreError::new(StoreErrorKind::Denied, Outcome::NotDone, message)
    }

    pub(super) fn missing(&self, within: Duration, description: &str) -> StoreError {
        let at = self.connections.at();
        let level = self.level;
        let message = format!(
            "{at} accepted a write, but it was not acknowledged by {level} within {within:?}: \
                 {description}"
        );
        let error = StoreError::new(StoreErrorKind::NotAcknowledged, Outcome::Unknown, message);

        if level == Acknowledge::OnlineReplicas { error.replica_silent() } else { error }
    }
}
