//! Finds the target of a slot migration when `ASK` names it as `?`.
//!
//! The slot map cannot always tell: several nodes may share the port, and a new node has no slots
//! yet. Trying each node in turn is not safe, because one that is left importing the slot from an
//! abandoned migration would grant the lock again.

use fencelock_core::Moment;
use fencelock_store::{Clock, StoreError, StoreErrorKind};

use super::{Shared, map::address, nodes::Node};
use crate::{
    connection::NoResponse,
    protocol::{
        command::Command,
        request::{Order, Request, Resend},
        route::Address,
    },
};

impl Shared {
    /// Asks `source` where it is migrating `slot`. Returns `None` if the request should simply be
    /// retried, for example because the migration has ended.
    pub(super) async fn migration_target(
        &self,
        source: &Node,
        (slot, port): (u16, u16),
        clock: &Clock,
        by: Moment,
    ) -> Result<Option<Address>, StoreError> {
        let mut command = Command::new("CLUSTER");
        command.arg("NODES");
        let mut request = Request::command(command, Resend::Idempotent, Order::Any);

        match source.connections.execute(&mut request, clock, by).await {
            Ok(response) => {
                let nodes: String = redis::from_redis_value(response.value).unwrap_or_default();
                Ok(target_host(&nodes, slot).map(|host| address(host, port, &source.address)))
            }
            Err(NoResponse::Failed(failure)) if failure.kind != StoreErrorKind::Unavailable => {
                self.only_primary_on(port, source).map(Some)
            }
            Err(_) => Ok(None),
        }
    }

    /// Identifies the target by its port alone, for a user that may not run `CLUSTER NODES`.
    fn only_primary_on(&self, port: u16, source: &Node) -> Result<Address, StoreError> {
        let suffix = format!(":{port}");
        let primaries = self.map().primaries().into_values();
        let mut others =
            primaries.filter(|primary| primary.ends_with(&suffix) && *primary != source.address);

        match (others.next(), others.next()) {
            (None, _) => Ok(address("?", port, &source.address)),
            (Some(only), None) => Ok(only),
            (Some(_), Some(_)) => Err(StoreError::unavailable(format!(
                "the key is migrating to a node of the cluster at {} that announces no host name; \
                 set cluster-announce-hostname on every node, or grant +cluster|nodes",
                self.at
            ))),
        }
    }
}

/// Returns the IP address to which the replying node is migrating `slot`, from `CLUSTER NODES`.
fn target_host(nodes: &str, slot: u16) -> Option<&str> {
    let marker = format!("[{slot}->-");
    let id = nodes.split_whitespace().find_map(|word| {
        let after_marker = word.strip_prefix(&marker)?;
        after_marker.strip_suffix(']')
    })?;

    // A node's line starts with its ID and its endpoint.
    let endpoint = nodes.lines().find_map(|line| {
        let after_id = line.strip_prefix(id)?;
        let (_, from_endpoint) = after_id.split_once(' ')?;
        from_endpoint.split(' ').next()
    })?;
    let (address, _bus_port) = endpoint.split_once('@')?;
    let (host, _port) = address.rsplit_once(':')?;
    Some(host)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn target_is_found_by_its_node_id() {
        let nodes = "aa 10.0.0.1:7@17 myself,master - 0 0 1 connected 0-99 [5->-cc] [15->-bb] [6-<-bb]\n\
                     bb 10.0.0.2:7@17,,shard-id=cc master - 0 0 2 connected 100-16383\n\
                     cc ::1:7@17 master - 0 0 3 connected\n";
        let hosts = [5, 15, 6, 1].map(|slot| target_host(nodes, slot));
        assert_eq!(hosts, [Some("::1"), Some("10.0.0.2"), None, None]);
    }
}
