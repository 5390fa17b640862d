//! Tests the process supervision of `run` with real processes.
//!
//! Each test starts the `child_driver` example, which runs a command as `run` does but with a
//! simulated lease. Tests poll the system's state with a timeout instead of relying on sleeps.
#![cfg(target_os = "linux")]
// Tests report failures by panicking.
#![allow(clippy::unwrap_used)]

mod exit_status;
mod failures;
mod leaks;
mod signals;
mod stops;
#[path = "../support/mod.rs"]
mod support;
mod terminal;
