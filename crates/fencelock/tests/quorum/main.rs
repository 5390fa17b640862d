//! Tests the client on quorums of memory stores with a manual clock, and of real servers.
#![allow(clippy::unwrap_used, clippy::expect_used)]

mod contention;
mod settings;
mod timing;
mod wakeups;

#[cfg(feature = "redis")]
mod observer;
mod redisson;
#[cfg(feature = "redis")]
mod reentrant;
#[cfg(feature = "redis")]
mod restarts;
#[cfg(feature = "redis")]
mod servers;
#[cfg(feature = "redis")]
mod support;
