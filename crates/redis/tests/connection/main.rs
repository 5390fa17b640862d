//! Tests connections and topologies against real servers.

#[path = "../support/mod.rs"]
mod support;

mod acknowledge;
mod bundles;
mod cluster;
mod connections;
mod credentials;
mod demotion;
mod hosted;
mod listing;
mod managed;
mod network;
mod replica_outage;
mod replies;
mod restart_guard;
mod script_cache;
mod sentinel;
mod stalled_failover;
mod sync_policy;
mod tls;
mod tls_topologies;
mod unnamed_nodes;
mod unpolled;
