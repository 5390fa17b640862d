//! Tests the client against real servers and files.
#![allow(clippy::unwrap_used)]

mod chosen_tokens;
mod cluster;
mod credentials;
mod exit;
mod failover;
mod fork;
mod fork_blocking;
mod fork_waiting;
mod redislock;
mod reentrant;
mod registry;
mod restart;
mod sharing;
mod stores;
mod tower;
mod unacknowledged;
mod validity;
