//! Describes a cluster's nodes for diagnostics, with the addresses and TLS names that requests use.

use fencelock_core::Moment;
use fencelock_store::{Clock, StoreError};

use super::Cluster;
use crate::{config::url::RedisUrl, keys::slot::SLOTS};

/// The nodes in a cluster's slot map.
pub(crate) struct Layout {
    /// Each primary, with one of its slots.
    pub(crate) primaries: Vec<(RedisUrl, u16)>,
    pub(crate) replicas: Vec<RedisUrl>,
    pub(crate) assigned_slots: usize,
}

impl Cluster {
    /// Fetches the slot map and returns its nodes.
    pub(crate) async fn layout(&self, clock: &Clock, by: Moment) -> Result<Layout, StoreError> {
        self.check_open()?;
        self.shared.load(clock, by).await?;

        let map = self.shared.map().clone();
        let nodes = &self.shared.nodes;
        let primary_by_slot = map.primaries();
        let primaries =
            primary_by_slot.iter().map(|(slot, node)| (nodes.url(node), *slot)).collect();

        let mut replicas = Vec::new();
        for node in &map.members {
            let is_primary = primary_by_slot.values().any(|primary| primary == node);
            if !is_primary {
                replicas.push(nodes.url(node));
            }
        }

        let assigned_slots = (0..SLOTS).filter(|&slot| map.primary(slot).is_some()).count();
        Ok(Layout { primaries, replicas, assigned_slots })
    }
}
