//! Chooses the server for new connections, and drops the connections to a former primary.
//!
//! All connections of a store lead to one server at a time. When that server turns out to be a
//! replica, or the Sentinels start to replace it, all of them are dropped, including idle ones.

use std::{
    sync::{Arc, Mutex, MutexGuard, Weak},
    time::Duration,
};

use fencelock_store::{
    Failovers, Outcome, StoreErrorKind,
    rt::{self, IgnorePoison},
};

use super::sentinels::Sentinels;
use crate::{
    config::url::{Endpoint, RedisUrl},
    connection::session::Session,
    error::{self, Failure},
    protocol::request::Request,
};

/// Tracks the current server and the connections to it.
#[derive(Debug)]
pub(crate) struct Router {
    has_sentinels: bool,
    pub(crate) failovers: Arc<Failovers>,
    state: Mutex<State>,
}

/// The router's mutable state.
#[derive(Debug, Default)]
struct State {
    /// The Sentinel watcher, from the first connection until the store is closed.
    sentinels: Option<Arc<Sentinels>>,
    /// How often all connections were abandoned because of the server's role.
    generation: u64,
    sessions: Vec<Weak<Session>>,
    /// Prevents new connections.
    closed: bool,
}

/// The endpoint chosen for a connection attempt.
#[derive(Clone, Debug)]
pub(crate) struct Destination {
    pub(crate) endpoint: Endpoint,
    /// The value of `State::generation` when the endpoint was chosen.
    generation: u64,
}

impl Router {
    /// The connect timeout with Sentinel. A frozen or dead primary may never reply, and the
    /// Sentinels may name another by the next attempt.
    const PRIMARY_WITHIN: Duration = Duration::from_secs(1);
    /// The pause before resending a request that reached the wrong server.
    pub(crate) const PAUSE: Duration = Duration::from_millis(20);

    pub(crate) fn new(url: &RedisUrl) -> Self {
        let has_sentinels = matches!(url.endpoint, Endpoint::Sentinels(_));
        let failovers = Arc::default();
        Self { has_sentinels, failovers, state: Mutex::default() }
    }

    /// Returns the server for the next connection.
    ///
    /// # Errors
    /// Fails if the Sentinels name no primary, or if the store is closed.
    pub(crate) async fn destination(
        self: &Arc<Self>,
        url: &RedisUrl,
        at: &str,
    ) -> Result<Destination, Failure> {
        let (sentinels, generation) = {
            let mut state = self.state();
            if state.closed {
                return Err(error::closed(at));
            }

            if let Endpoint::Sentinels(service) = &url.endpoint
                && state.sentinels.is_none()
            {
                let sentinels = Sentinels::watch(service, url, Arc::downgrade(self))?;
                state.sentinels = Some(sentinels);
            }
            (state.sentinels.clone(), state.generation)
        };

        let endpoint = match sentinels {
            Some(sentinels) => sentinels.primary().await?,
            None => url.endpoint.clone(),
        };
        Ok(Destination { endpoint, generation })
    }

    /// Adds what the Sentinels report, if any have replied, to a failure to connect.
    pub(crate) fn explain(&self, failure: Failure) -> Failure {
        let sentinels = self.state().sentinels.clone();
        match sentinels {
            Some(sentinels) => sentinels.explain(failure),
            None => failure,
        }
    }

    /// Returns whether any Sentinel reports on the service.
    pub(crate) fn has_reports(&self) -> bool {
        let sentinels = self.state().sentinels.clone();
        sentinels.is_some_and(|sentinels| sentinels.has_reports())
    }

    /// Returns the timeout for one connection attempt.
    pub(crate) fn dial_within(&self, otherwise: Duration) -> Duration {
        if self.has_sentinels { Self::PRIMARY_WITHIN.min(otherwise) } else { otherwise }
    }

    /// Returns whether the role must be verified before the first request. At a fixed address, the
    /// request is sent at once unless the handshake reported a replica.
    pub(crate) fn must_be_primary(&self) -> bool {
        self.has_sentinels
    }

    /// Registers a new connection.
    ///
    /// # Errors
    /// Fails if the primary changed while connecting, or if the store is closed.
    pub(crate) fn take(
        &self,
        destination: &Destination,
        session: &Arc<Session>,
        at: &str,
    ) -> Result<(), Failure> {
        let mut state = self.state();
        if state.closed {
            return Err(error::closed(at));
        }

        // Checked under the lock, so that either this fails or `depose` finds the connection.
        if let Some(sentinels) = &state.sentinels {
            let is_current = destination.generation == state.generation
                && sentinels.is_primary(&destination.endpoint);
            if !is_current {
                return Err(error::unreachable(at, "the primary changed while connecting"));
            }
        }

        state.sessions.retain(|session| session.strong_count() > 0);
        state.sessions.push(Arc::downgrade(session));
        Ok(())
    }

    /// Closes all connections because the Sentinels are replacing their server.
    pub(super) fn depose(&self) {
        let sessions = std::mem::take(&mut self.state().sessions);
        for session in sessions.iter().filter_map(Weak::upgrade) {
            session.abort();
        }
        self.failovers.record(rt::boottime_now());
    }

    /// Permanently abandons all connections, including those being opened.
    pub(crate) fn close(&self) {
        let mut state = self.state();
        state.closed = true;
        state.sentinels = None;
        let sessions = std::mem::take(&mut state.sessions);
        drop(state);

        abandon(&sessions);
    }

    /// Abandons all connections to the wrong server, including those being opened.
    ///
    /// A report from an already abandoned connection is ignored, because newer connections have
    /// checked the role themselves.
    pub(crate) fn disconnect(&self, reported_on: Option<&Arc<Session>>) {
        let mut state = self.state();
        let is_news = match reported_on {
            Some(session) => {
                state.sessions.iter().any(|known| known.as_ptr() == Arc::as_ptr(session))
            }
            None => !state.sessions.is_empty(),
        };
        if !is_news {
            return;
        }

        state.generation += 1;
        let sessions = std::mem::take(&mut state.sessions);
        drop(state);

        // Reconnecting to a server that is still a replica is not another failover.
        let was_primary = sessions.iter().filter_map(Weak::upgrade).any(|session| {
            session.known_server_info().is_some_and(|server_info| server_info.is_primary)
        });
        abandon(&sessions);
        if was_primary {
            self.failovers.record(rt::boottime_now());
        }
    }

    /// Returns whether to resend a failed request after `times` retries.
    ///
    /// The request must be unexecuted or idempotent. A fixed address is retried once, in case it
    /// was just repointed. With Sentinel, retries continue until the deadline.
    pub(crate) fn follows(&self, failure: &Failure, request: &Request, times: u32) -> bool {
        if failure.kind != StoreErrorKind::Unavailable || !failure.retire {
            return false;
        }

        let is_unexecuted = failure.outcome == Outcome::NotDone;
        if self.has_sentinels {
            is_unexecuted || request.is_idempotent()
        } else {
            is_unexecuted && times == 0
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        // No critical section can panic and leave the state inconsistent.
        self.state.lock().ignore_poison()
    }
}

/// Call this without the lock, because notified subscribers may use the store immediately.
fn abandon(sessions: &[Weak<Session>]) {
    for session in sessions.iter().filter_map(Weak::upgrade) {
        session.retire();
    }
}
