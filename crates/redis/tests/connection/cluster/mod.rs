//! Tests a cluster of three primaries.

mod failover;
mod loading;
mod membership;
mod migration;
mod routing;
mod setup;
mod sharing;
mod unnamed_nodes;

use fencelock_redis::Dialect;
use fencelock_testkit::RedisCluster;

use crate::support::{key_of, name};

/// Returns the slot of a name and the index of its server.
fn locate(cluster: &RedisCluster, dialect: Dialect, at: &str) -> (u16, usize) {
    let slot = cluster.slot(&key_of(dialect, &name(at)));
    (slot, cluster.primary(slot))
}

/// Returns lock names that cover every primary.
fn names_on_all_primaries() -> Vec<String> {
    (0..40).map(|number| format!("job:{number}")).collect()
}
