//! Finds servers that look new to `init` only because they lost their data.
//!
//! A server that restarted empty looks like a new one. Each lock of a quorum is on a majority, so
//! an empty server whose peers hold locks needs confirmation. This module only reads.

use std::collections::BTreeMap;
use std::time::Duration;

use fencelock::{
    admin::{IfUsed, Initialised, Inspection},
    config::{ClientBuilder, QuorumBuilder},
};

use crate::locking::context::{self, Context};

/// A server that holds locks.
#[derive(Clone, Debug)]
pub(super) struct Peer {
    /// Its URL, without its password.
    pub(super) store: String,
    pub(super) locks: usize,
}

/// Maps the index of each empty server to a peer that holds locks. Also warns if the maximum TTL
/// is about to be raised while locks are held.
///
/// Servers that cannot be probed are skipped. Initialising them reports the error.
pub(super) async fn suspects(context: &Context, max_ttl: Duration) -> BTreeMap<usize, Peer> {
    let nodes = context.store.nodes();
    if nodes.len() < 2 {
        return BTreeMap::new();
    }

    let probes = probe_all(context, max_ttl).await;
    let busiest = nodes.iter().zip(&probes).max_by_key(|(_, probe)| probe.locks);
    let Some((node, probe)) = busiest else { return BTreeMap::new() };
    let locks = probe.locks.unwrap_or(0);
    if locks == 0 {
        return BTreeMap::new();
    }
    let peer = Peer { store: context.store.label(node), locks };

    let recorded = probes.iter().filter_map(|probe| probe.max_ttl).max();
    let old_max_ttl = recorded.unwrap_or(QuorumBuilder::MAX_TTL);
    if max_ttl > old_max_ttl {
        context.console.warning(&format!(
            "raising the maximum TTL while locks are held on {}; running clients still assume the \
             old value, so restart them before any client takes a longer lease",
            peer.store
        ));
    }

    let suspects = probes.iter().enumerate().filter(|(_, probe)| probe.is_empty());
    suspects.map(|(position, _)| (position, peer.clone())).collect()
}

/// Probes all servers concurrently, and returns the results in the order of the servers.
async fn probe_all(context: &Context, max_ttl: Duration) -> Vec<Probe> {
    let nodes = context.store.nodes();
    let dialect = context.store.selected_dialect();

    let mut tasks = Vec::with_capacity(nodes.len());
    for node in nodes {
        let builder = context.store.builder(node, dialect);
        let task = tokio::spawn(probe(builder, max_ttl));
        tasks.push(task);
    }

    let mut probes = Vec::with_capacity(tasks.len());
    for (node, task) in nodes.iter().zip(tasks) {
        let probe = task.await.unwrap_or_default();
        if probe.locks.is_none() {
            context
                .console
                .detail(|| format!("{}: can't list its locks", context.store.label(node)));
        }
        probes.push(probe);
    }
    probes
}

/// The result of probing one server.
#[derive(Debug, Default)]
struct Probe {
    /// It was never initialised.
    is_blank: bool,
    /// The recorded maximum TTL.
    max_ttl: Option<Duration>,
    /// The number of held locks, if they could be listed.
    locks: Option<usize>,
}

impl Probe {
    fn is_empty(&self) -> bool {
        self.is_blank && self.locks == Some(0)
    }
}

async fn probe(builder: ClientBuilder, max_ttl: Duration) -> Probe {
    let builder = builder.request_timeout(PROBE_TIMEOUT);
    let marker = builder.clone().initialise(max_ttl, IfUsed::Look).await;
    let Ok(marker) = marker else {
        // Do not wait a second time for an unreachable or unsuitable server.
        return Probe::default();
    };

    let is_blank = matches!(marker, Initialised::Blank);
    let max_ttl = match marker {
        Initialised::Already { max_ttl } => Some(max_ttl),
        _ => None,
    };

    let Ok(client) = builder.build() else { return Probe { is_blank, max_ttl, locks: None } };
    let listed = client.list(b"").await;
    context::close(client).await;

    let Ok(listed) = listed else { return Probe { is_blank, max_ttl, locks: None } };
    let held = listed.iter().filter(|(_, state)| matches!(state, Inspection::Held(_)));
    Probe { is_blank, max_ttl, locks: Some(held.count()) }
}

/// Generous, because a probe that times out lets an empty server pass the check.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
