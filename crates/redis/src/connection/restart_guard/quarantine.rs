//! The default protection of a store that has no restart guard.
//!
//! It watches the run ID and uptime in each connection's `INFO`. A new run without the append-only
//! file may have forgotten leases, so this client sends it no acquire until it has been up for the
//! period. Nothing is stored on the server, and so a client's first contact is always trusted.
//!
//! A cluster's node can return at another address, where its run is the first that its quarantine
//! meets. Such a run is therefore trusted only if it began before the first contact with the cluster.
//!
//! The uptime has whole seconds, so it cannot always tell which came first. In doubt, a run counts as
//! a restart, unless it started together with the first server that the client met. That exception
//! lets a client use a cluster or a Sentinel service that has only just been set up. A client that
//! meets such a young server is new to it, and cannot see that server's own restart either.
//!
//! Only acquires need to be refused. A waiter that a snapshot has restored gets no hand-off, because
//! its subscription ended with the old run and only an acquire can register another. A local pass
//! continues a lease that the period already covers.

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use fencelock_core::{Drift, Incarnation, Moment};
use fencelock_store::rt;

use super::{ROUNDING, Restart, left_of};
use crate::{
    config::url::Endpoint,
    connection::session::{Needs, ServerInfo, Session},
    error::{self, Failure},
};

/// The most by which the uptimes of servers differ if they were started together. That is a second,
/// plus the rounding of both.
const START_SPREAD: Duration = Duration::from_secs(3);

/// The quarantine of one server, or of the successive primaries of a Sentinel service.
#[derive(Debug)]
pub(crate) struct Quarantine {
    /// The uptime from which a restarted server may grant locks.
    period: Duration,
    drift: Drift,
    /// This precedes the first contact, so every restart that the client can witness is later.
    created_at: Moment,
    first: OnceLock<Run>,
    cluster_met_at: Arc<OnceLock<Moment>>,
    first_server_info: Arc<OnceLock<Arc<ServerInfo>>>,
}

/// One process of a server.
#[derive(Debug)]
struct Run {
    id: Incarnation,
    endpoint: Endpoint,
}

impl Quarantine {
    /// Covers a lease with the default TTL of 30 s, and the rounding of the uptime.
    pub(crate) const DEFAULT_PERIOD: Duration = Duration::from_secs(31);

    pub(crate) fn new(period: Duration, needs: &Needs) -> Self {
        Self {
            period,
            drift: needs.drift,
            created_at: rt::boottime_now(),
            first: OnceLock::new(),
            cluster_met_at: Arc::clone(&needs.cluster_met_at),
            first_server_info: Arc::clone(&needs.first_server_info),
        }
    }

    /// Records the session's run if it is the first that this client has met.
    pub(super) fn meet(&self, session: &Session) {
        let Some(server_info) = session.known_server_info() else { return };
        let Some(id) = &server_info.incarnation else { return };

        self.first_server_info.get_or_init(|| Arc::clone(server_info));
        self.first.get_or_init(|| Run { id: id.clone(), endpoint: session.endpoint().clone() });
    }

    /// Returns whether `INFO` could show a restart, because an earlier run or the cluster is known.
    ///
    /// A cluster's primary refuses writes for its first two seconds, so the requests of the client's
    /// first second cannot get a lock from a run that began after the first contact.
    pub(super) fn can_see_a_restart(&self) -> bool {
        self.first.get().is_some() || self.time_with_cluster().is_some_and(|time| time >= ROUNDING)
    }

    fn time_with_cluster(&self) -> Option<Duration> {
        let met_at = self.cluster_met_at.get()?;
        Some(rt::boottime_now().saturating_since(*met_at))
    }

    /// Returns the restart for which the session's server is still quarantined, if there is one.
    pub(super) fn restart(&self, session: &Session, server_info: &ServerInfo) -> Option<Restart> {
        let first = self.first.get()?;
        let run_id = server_info.incarnation.as_ref()?;
        let uptime = server_info.uptime?;
        if !server_info.lacks_aof {
            return None;
        }

        let age = server_info.age();
        let ago = uptime.saturating_add(age);
        let is_original = self.is_as_old_as_first_server(ago);
        let is_trusted = if *run_id == first.id {
            self.time_with_cluster().is_none_or(|time| was_already_running(ago, time, is_original))
        } else {
            let client_age = rt::boottime_now().saturating_since(self.created_at);
            let is_other_server = *session.endpoint() != first.endpoint;
            was_already_running(ago, client_age, is_original && is_other_server)
        };
        if is_trusted {
            return None;
        }

        let left = left_of(self.period, uptime, self.drift).saturating_sub(age);
        if left.is_zero() { None } else { Some(Restart { ago, left }) }
    }

    /// Returns whether a run with this uptime is about as old as the first that the client met, or older.
    fn is_as_old_as_first_server(&self, uptime: Duration) -> bool {
        let Some(first) = self.first_server_info.get() else { return false };
        let Some(reported) = first.uptime else { return false };

        reported.saturating_add(first.age()) <= uptime.saturating_add(START_SPREAD)
    }

    /// Builds the error for a quarantined server.
    pub(super) fn refusal(at: &str, restart: &Restart) -> Failure {
        let message = format!(
            "{}, because it may have forgotten locks that are still held; to avoid this after later \
             restarts, set `appendonly yes` as `fencelock doctor` shows, which sends all of the \
             server's writes to disk, or accept two holders with `quarantine=0` in the URL",
            restart.describe(at)
        );
        Failure { message, is_too_soon: true, ..error::unreachable(at, "") }
    }
}

/// Returns whether a run is older than the client, or `trusts_doubt` if the uptime cannot tell.
fn was_already_running(uptime: Duration, client_age: Duration, trusts_doubt: bool) -> bool {
    if trusts_doubt {
        uptime.saturating_add(ROUNDING) > client_age
    } else {
        uptime > client_age.saturating_add(ROUNDING)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn uptime_leaves_doubt_only_within_its_rounding() {
        let client_age = Duration::from_secs(10);
        let judge = |uptime| {
            let uptime = Duration::from_secs(uptime);
            [false, true].map(|trusts_doubt| was_already_running(uptime, client_age, trusts_doubt))
        };

        assert_eq!(judge(9), [false, false]);
        assert_eq!(judge(10), [false, true]);
        assert_eq!(judge(11), [false, true]);
        assert_eq!(judge(12), [true, true]);
    }
}
