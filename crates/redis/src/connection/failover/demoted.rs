//! Keeps the connection to a server that turned out to be a replica.
//!
//! No request is sent on that connection. Each later attempt to connect asks it for its role
//! instead, which costs one command. The client connects again once the server is promoted or its
//! host name resolves differently. A proxy or virtual address can be repointed without either sign,
//! so the client also reconnects at growing intervals.

use std::{
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use fencelock_core::Moment;
use fencelock_store::rt::{self, IgnorePoison};

use crate::{
    config::url::Endpoint,
    connection::{
        session::{Server, Session},
        transport::dns,
    },
    error::Failure,
};

/// The replica that a runtime's last connection attempt reached, if any.
#[derive(Debug, Default)]
pub(crate) struct Demoted(Mutex<Option<Kept>>);

#[derive(Clone, Debug)]
struct Kept {
    session: Arc<Session>,
    endpoint: Endpoint,
    refusal: Failure,
    /// When the first of the consecutive attempts reached a replica.
    since: Moment,
    reconnect_at: Moment,
}

impl Demoted {
    const RECONNECT_MIN: Duration = Duration::from_millis(500);
    const RECONNECT_MAX: Duration = Duration::from_secs(5);
    /// How long the replica may take to report its role before another connection is opened.
    const REPLY_WITHIN: Duration = Duration::from_millis(500);

    /// Keeps a new connection to a replica.
    pub(crate) fn keep(&self, session: Arc<Session>, endpoint: Endpoint, refusal: Failure) {
        let now = rt::boottime_now();
        let mut kept = self.kept();
        let since = kept.as_ref().map_or(now, |kept| kept.since);
        let pause = now.saturating_since(since).clamp(Self::RECONNECT_MIN, Self::RECONNECT_MAX);

        *kept = Some(Kept {
            session,
            endpoint,
            refusal,
            since,
            reconnect_at: now.saturating_add(pause),
        });
    }

    /// Closes the kept connection, so that the next attempt opens a new one.
    pub(crate) fn forget(&self) {
        self.kept().take();
    }

    /// Fails if a new connection to `endpoint` would most likely reach the same replica.
    pub(crate) async fn check(&self, endpoint: &Endpoint, server: &Server) -> Result<(), Failure> {
        let Some(kept) = self.current(endpoint) else { return Ok(()) };

        let resolved = dns::resolve(endpoint, &server.url.network, &server.at).await?;
        let known = kept.session.addresses();
        if resolved.addresses.iter().any(|address| !known.contains(address)) {
            return Ok(());
        }

        let is_replica = rt::timeout(Self::REPLY_WITHIN, kept.session.is_replica()).await;
        if is_replica == Some(true) {
            return Err(kept.refusal);
        }
        Ok(())
    }

    /// Returns the kept connection to `endpoint`, unless it is time to reconnect.
    fn current(&self, endpoint: &Endpoint) -> Option<Kept> {
        let slot = self.kept();
        let kept = slot.as_ref()?;
        let is_current = kept.endpoint == *endpoint && rt::boottime_now() < kept.reconnect_at;
        if is_current { Some(kept.clone()) } else { None }
    }

    fn kept(&self) -> MutexGuard<'_, Option<Kept>> {
        self.0.lock().ignore_poison()
    }
}
