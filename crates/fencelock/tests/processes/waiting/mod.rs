//! Tests waiting on real stores with real processes, which are also killed and frozen.
//!
//! Each process re-executes this binary (see `driver`) and reports system-wide monotonic times. The
//! assertions allow for a loaded machine. Pass `--nocapture` to see the measured latencies.

#![cfg(target_os = "linux")]

mod acl;
mod child;
mod crashes;
mod driver;
mod latency;
mod many_waiters;
mod order;
mod outages;
mod sqlite;
