//! Tests replication and failovers of Redis.

mod first_limit;
mod late_withdrawal;
mod online_replicas;
mod ownership;
mod planned;
mod replication;
mod slow_replica;
mod unacknowledged;
