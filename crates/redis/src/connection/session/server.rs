//! The settings of a server, and what its sessions have learned about it.

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use fencelock_core::{Drift, Moment};
use fencelock_store::StoreError;
use redis::Value;

use super::{CompareAndDelete, ServerInfo, replicas::ReplicaSeen};
use crate::{
    config::url::{Endpoint, RedisUrl},
    connection::transport::handshake,
    error::Failure,
    protocol::script::{EvalSupport, Script},
};

/// A server's role in the deployment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    /// The server, or its promoted replica, stores all locks.
    Standalone,
    /// The server stores the locks of some slots.
    ClusterNode,
}

/// Judges a reply to `CLUSTER SLOTS`. The second argument is the server's name in messages.
type SlotsCheck = dyn Fn(&Value, &str) -> Result<(), Failure> + Send + Sync;

/// What a dialect and a topology need from each server.
#[derive(Clone, Default)]
pub(crate) struct Needs {
    /// The scripts that each handshake looks for in the server's cache.
    pub(crate) scripts: Vec<&'static Script>,
    /// Whether a Redis 6 that withholds `INFO` is used with a warning, instead of being refused.
    pub(crate) accepts_redis_6: bool,
    /// Rejects a new connection whose server does not belong to the cluster.
    pub(crate) check_slots: Option<Arc<SlotsCheck>>,
    /// Makes each connection count its server's replicas, and record here that it has seen one.
    pub(crate) replica_seen: Option<Arc<ReplicaSeen>>,
    /// How long a server that restarts without the append-only file must be up before it grants.
    pub(crate) quarantine: Option<Duration>,
    /// The drift that the quarantine allows between this clock and the holders' clocks.
    pub(crate) drift: Drift,
    /// When the client got its first slot map. It stays empty outside a cluster.
    pub(crate) cluster_met_at: Arc<OnceLock<Moment>>,
    /// The first `INFO` that the quarantine saw, from any of the store's servers.
    pub(crate) first_server_info: Arc<OnceLock<Arc<ServerInfo>>>,
}

/// The settings and capabilities shared by all sessions with a server.
pub(crate) struct Server {
    pub(crate) url: RedisUrl,
    pub(crate) role: Role,
    /// The server's name in messages.
    pub(crate) at: String,
    pub(super) needs: Needs,
    /// Which script commands the server allows.
    pub(crate) allowed: EvalSupport,
    pub(crate) compare_and_delete: Arc<CompareAndDelete>,
}

impl Server {
    /// Validates the settings without connecting.
    pub(crate) fn new(url: &RedisUrl, role: Role, needs: &Needs) -> Result<Self, StoreError> {
        let at = url.to_string();

        // Report invalid settings before the first call.
        match &url.endpoint {
            Endpoint::Sentinels(service) => {
                let sentinel = service.url(url, &service.sentinels[0]);
                handshake::check(&sentinel, &sentinel.endpoint, &at)?;
            }
            endpoint => handshake::check(url, endpoint, &at)?,
        }

        Ok(Self {
            url: url.clone(),
            role,
            at,
            needs: needs.clone(),
            allowed: EvalSupport::default(),
            compare_and_delete: Arc::default(),
        })
    }

    /// Returns the settings for connections that run no dialect's scripts and count no replicas.
    pub(crate) fn for_blocking_commands(&self) -> Result<Self, StoreError> {
        let needs = Needs { scripts: Vec::new(), replica_seen: None, ..self.needs.clone() };
        Self::new(&self.url, self.role, &needs)
    }
}
