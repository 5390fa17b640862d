//! Tests mutual exclusion end to end, while processes and servers are killed and frozen.
//!
//! The witness (`fencelock_testkit::witness`) detects overlaps independently of Fencelock, using a
//! log and a non-blocking flock(2) held by the command's process group. `FENCELOCK_SOAK=1` runs the
//! long variants. `testing/chaos` covers random faults.
#![cfg(target_os = "linux")]
#![allow(clippy::unwrap_used)] // Tests report failures by panicking.

mod cluster;
mod counting;
mod elect;
mod failover;
mod leftovers;
mod outages;
mod sharing;
#[path = "../support/mod.rs"]
mod support;
mod takeover;
