//! Validates the settings of a quorum.

use std::{sync::Arc, time::Duration};

use fencelock_core::{Drift, Ttl};
use fencelock_store::{Clock, Outcome, Store, StoreError, StoreErrorKind};

use crate::{
    notice,
    quorum::{Policy, Quorum},
    store::QuorumStore,
    voting::max_ttl,
};

impl QuorumStore {
    /// Returns a builder for a quorum of `nodes`.
    ///
    /// The nodes must be independent: a primary and its replicas count as one node.
    pub fn builder(nodes: impl IntoIterator<Item = Arc<dyn Store>>) -> QuorumStoreBuilder {
        QuorumStoreBuilder::new(nodes.into_iter().collect())
    }
}

/// A builder for a [`QuorumStore`].
#[derive(Clone, Debug)]
#[must_use = "a builder does nothing until you call `build`"]
pub struct QuorumStoreBuilder {
    nodes: Vec<Arc<dyn Store>>,
    quorum: Option<usize>,
    node_timeout: Duration,
    max_ttl: Duration,
    verify_max_ttl: bool,
    quarantine: Option<Duration>,
    drift: Drift,
}

impl QuorumStoreBuilder {
    /// The default timeout for one request to one node: 250 ms.
    ///
    /// An unresponsive node then leaves time for a second round within a one-second call.
    pub const NODE_TIMEOUT: Duration = Duration::from_millis(250);
    /// The default maximum ttl: 60 s. A restarted node cannot vote for that long.
    pub const MAX_TTL: Duration = max_ttl::DEFAULT;
    /// The maximum number of nodes.
    pub const MAX_NODES: usize = 15;

    fn new(nodes: Vec<Arc<dyn Store>>) -> Self {
        Self {
            nodes,
            quorum: None,
            node_timeout: Self::NODE_TIMEOUT,
            max_ttl: Self::MAX_TTL,
            verify_max_ttl: false,
            quarantine: None,
            drift: Drift::DEFAULT,
        }
    }

    /// Sets how many nodes must hold a lock. The default and minimum is a majority.
    ///
    /// A larger quorum tolerates fewer unreachable nodes, and more nodes that lose their data.
    pub fn quorum(self, quorum: usize) -> Self {
        Self { quorum: Some(quorum), ..self }
    }

    /// Sets the timeout for one request to one node.
    ///
    /// It grows, within the caller's deadline, while a majority of the nodes needs longer. Renewals
    /// have only the caller's deadline.
    pub fn node_timeout(self, node_timeout: Duration) -> Self {
        Self { node_timeout, ..self }
    }

    /// Sets the maximum ttl of any lock. All clients of the quorum must use the same value.
    pub fn max_ttl(self, max_ttl: Duration) -> Self {
        Self { max_ttl, ..self }
    }

    /// Requires [`max_ttl`](Self::max_ttl) to equal the value that `fencelock init` recorded.
    ///
    /// Until it does, acquiring and renewing fail with `Config`. Without a record, only the default
    /// is accepted. Nodes without a restart guard are not checked.
    pub fn verify_max_ttl(self) -> Self {
        Self { verify_max_ttl: true, ..self }
    }

    /// Sets the clock drift that the default quarantine allows for.
    pub fn drift(self, drift: Drift) -> Self {
        Self { drift, ..self }
    }

    /// Sets how long a node cannot vote after this client detects that it restarted.
    ///
    /// The default is `max_ttl` plus one second, or plus the drift if that is larger. The value must
    /// be at least `max_ttl`, or zero for nodes that keep every lease across a restart (on Redis,
    /// `appendfsync always`). A node's uptime counts towards the quarantine only if the node started
    /// after its predecessor's last reply.
    pub fn quarantine(self, quarantine: Duration) -> Self {
        Self { quarantine: Some(quarantine), ..self }
    }

    /// Builds the store without connecting. Logs a warning for two nodes, which tolerate no failure.
    ///
    /// # Errors
    /// Returns `Config` if there are no nodes, too many or duplicates; if the quorum, the timeout,
    /// `max_ttl` or the quarantine is out of range; or if the nodes differ in clock type or dialect.
    pub fn build(self) -> Result<QuorumStore, StoreError> {
        let count = self.nodes.len();
        check_nodes(&self.nodes)?;

        let majority = count / 2 + 1;
        let needed = self.quorum.unwrap_or(majority);
        if needed < majority || needed > count {
            return Err(config(format!(
                "a quorum of {count} nodes is between {majority} and {count}, not {needed}: fewer \
                 than a majority would allow two holders"
            )));
        }

        if self.node_timeout < Duration::from_millis(1) {
            return Err(config("the node timeout must be at least 1ms"));
        }

        let max_ttl = Ttl::new(self.max_ttl)
            .map_err(|error| config(format!("max_ttl can't be {:?}: {error}", self.max_ttl)))?;
        let quarantine = self.quarantine.unwrap_or_else(|| quarantine(self.max_ttl, self.drift));
        if !quarantine.is_zero() && quarantine < self.max_ttl {
            return Err(config(format!(
                "a quarantine of {quarantine:?} is shorter than the max_ttl of {:?}; make it longer, \
                 or zero if the nodes keep their data across restarts",
                self.max_ttl
            )));
        }

        let is_size_chosen = self.quorum.is_some();
        let policy = Policy { unverified: self.verify_max_ttl.into(), drift: self.drift };
        let quorum =
            Quorum::new(self.nodes, needed, self.node_timeout, max_ttl, quarantine, policy);

        // Do not warn if the user chose the quorum size explicitly.
        if count == 2 && !is_size_chosen {
            notice::no_spare(&quorum);
        }
        Ok(QuorumStore::assemble(quorum))
    }
}

/// Checks the number of nodes, and that they are distinct and alike.
fn check_nodes(nodes: &[Arc<dyn Store>]) -> Result<(), StoreError> {
    let count = nodes.len();
    let Some(first) = nodes.first() else {
        return Err(config("a quorum needs at least one node"));
    };
    if count > QuorumStoreBuilder::MAX_NODES {
        return Err(config(format!(
            "a quorum has at most {} nodes, not {count}; three or five are usual",
            QuorumStoreBuilder::MAX_NODES
        )));
    }

    for (index, node) in nodes.iter().enumerate() {
        let address = node.identity();
        // Distinct memory stores have the same address, even when wrapped in another store.
        let is_memory = address.trim_end_matches(')').ends_with("memory:");
        let same = |other: &Arc<dyn Store>| {
            Arc::ptr_eq(other, node) || (!is_memory && other.identity() == address)
        };
        if nodes[..index].iter().any(same) {
            return Err(config(format!("the node {node} is named twice: list each server once")));
        }

        if kind(&node.clock()) != kind(&first.clock()) {
            return Err(config(format!(
                "the nodes {first} and {node} use clocks of different kinds: do not mix \
                 local stores and servers"
            )));
        }
        if node.capabilities().dialect != first.capabilities().dialect {
            return Err(config(format!("the nodes {first} and {node} have different formats")));
        }
    }

    Ok(())
}

/// Returns the local duration after which a lease of `max_ttl` has expired on any node.
fn quarantine(max_ttl: Duration, drift: Drift) -> Duration {
    drift.longest(max_ttl).max(max_ttl.saturating_add(Duration::from_secs(1)))
}

/// Classifies a clock. Clocks of one kind advance and pause together.
fn kind(clock: &Clock) -> u8 {
    match clock {
        Clock::Boottime => 0,
        Clock::Monotonic | Clock::Tokio(_) => 1,
        _ => 2,
    }
}

fn config(message: impl Into<std::borrow::Cow<'static, str>>) -> StoreError {
    StoreError::new(StoreErrorKind::Config, Outcome::NotDone, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quarantine_allows_for_clock_drift() {
        let of = |seconds, ppm| {
            quarantine(Duration::from_secs(seconds), Drift::DEFAULT.rate_ppm(ppm)).as_secs()
        };
        assert_eq!(of(60, 10_000), 61);
        assert_eq!(of(3_600, 10_000), 3_636);
        assert_eq!(of(60, 83_000), 64);
    }
}
