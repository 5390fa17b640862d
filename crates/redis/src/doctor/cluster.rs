//! Checks that a cluster serves every slot and can promote its replicas.

use fencelock_store::{StoreError, doctor::Check, shell::quoted};
use futures_util::future::join_all;

use super::{
    Members, Setup,
    server::{Server, text},
};
use crate::{
    config::url::{Endpoint, RedisUrl},
    keys::slot::SLOTS,
    topology::cluster::Cluster,
};

const NAME: &str = "cluster";

pub(super) async fn discover(
    setup: &Setup<'_>,
    cluster: &Cluster,
    seeds: &[(String, u16)],
) -> Members {
    if let Ok(members) = members(setup, cluster).await {
        return members;
    }

    let results = join_all(seeds.iter().map(|seed| query(setup, seed))).await;
    let Some(seed) = results.iter().find_map(|result| result.as_ref().ok()) else {
        let checks = results.into_iter().filter_map(Result::err).collect();
        return Members { checks, ..Members::default() };
    };

    // The store's first connection may only have been slow to open.
    match members(setup, cluster).await {
        Ok(members) => members,
        Err(error) => {
            let checks = vec![Check::fail(NAME, error.to_string(), repair(seed, "fix"))];
            Members { checks, ..Members::default() }
        }
    }
}

async fn members(setup: &Setup<'_>, cluster: &Cluster) -> Result<Members, StoreError> {
    let layout = cluster.layout(&setup.executor.clock, setup.by).await?;
    Ok(Members {
        primaries: layout.primaries.into_iter().map(|(url, slot)| (url, Some(slot))).collect(),
        replicas: layout.replicas,
        assigned_slots: Some(layout.assigned_slots),
        ..Members::default()
    })
}

/// Returns the seed if it supplies a slot map, or else the reason why it does not.
async fn query(setup: &Setup<'_>, (host, port): &(String, u16)) -> Result<Server, Check> {
    let url = RedisUrl { endpoint: Endpoint::Tcp(host.clone(), *port), ..setup.url.clone() };
    let seed = Server::connect(&url, None, setup.by).await?;
    let Err(error) = seed.probe.call(&["CLUSTER", "SLOTS"]).await else { return Ok(seed) };

    let scheme = setup.scheme();
    let fix = if error.contains("cluster support disabled") {
        format!("for a standalone server, use {scheme}://{}", seed.address)
    } else if seed.mode() == Some("sentinel") {
        format!("for a Sentinel, use {scheme}+sentinel://{}/SERVICE", seed.address)
    } else {
        seed.advice.remedy(&error, "'+cluster|slots'")
    };
    Err(Check::fail(NAME, format!("{}: {error}", seed.address), fix))
}

pub(super) fn slots(assigned: usize, node: &Server) -> Check {
    let detail = format!("{assigned} of {SLOTS} slots are assigned");
    if assigned == usize::from(SLOTS) {
        Check::ok(NAME, detail)
    } else {
        Check::fail(NAME, detail, repair(node, "fix"))
    }
}

/// Checks one primary's view of the cluster.
pub(super) async fn state(server: &Server) -> Check {
    match server.probe.call(&["CLUSTER", "INFO"]).await {
        Ok(info) if text(&info).is_some_and(|info| info.contains("cluster_state:ok")) => {
            Check::ok(NAME, "the cluster is up")
        }
        Ok(_) => Check::fail(NAME, "the cluster is down", repair(server, "check")),
        Err(error) => Check::unknown(NAME, &error, server.advice.remedy(&error, "'+cluster|info'")),
    }
}

/// Warns if neither this replica nor another of its shard can be promoted.
pub(super) fn promotion(replica: &Server, replicas: &[Server]) -> Option<Check> {
    for other in replicas {
        let is_in_shard = other.info("master_host") == replica.info("master_host")
            && other.info("master_port") == replica.info("master_port");
        if is_in_shard && other.config("cluster-replica-no-failover") != Some("yes") {
            return None;
        }
    }

    let detail = "cluster-replica-no-failover leaves its shard with no replica to promote";
    let fix = replica.advice.configure("cluster-replica-no-failover no");
    Some(Check::warn("failover", detail, fix))
}

fn repair(node: &Server, action: &str) -> String {
    node.advice.command(&format!("--cluster {action} {}", quoted(&node.address)))
}
