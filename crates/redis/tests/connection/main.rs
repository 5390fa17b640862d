//! Tests connections and topologies against real servers.

#[path = "../support/mod.rs"]
mod support;

mod acknowledge;
mod announced;
mod batching;
mod cluster;
mod credentials;
mod listing;
mod managed;
mod old_servers;
mod reconnect;
mod replica;
mod replies;
mod restart_guard;
mod runtimes;
mod script_cache;
mod sentinel;
mod tls;
mod unpolled;
