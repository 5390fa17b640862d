//! Tests replication and failovers of Redis.

mod planned;
mod replication;
mod unacknowledged;
