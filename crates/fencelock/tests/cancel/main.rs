//! Tests cancel safety on Redis, SQLite and the memory store: futures dropped at each poll or
//! outside a runtime, runtime shutdown, and panics.
//!
//! Timeouts are generous, but far below the one-minute TTL and the ten-second heartbeat, so neither
//! can hide a missing cleanup.
#![cfg(all(feature = "redis", feature = "sqlite"))]
#![allow(clippy::unwrap_used, clippy::expect_used)]

mod drops;
mod hand_off;
mod queue;
mod runtimes;
mod stores;
mod stress;
