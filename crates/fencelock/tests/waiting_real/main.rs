//! Tests waiting on Redis and SQLite with real processes, which are also killed and frozen.
//!
//! Each process re-executes this binary (see `driver`) and reports system-wide monotonic times. The
//! assertions allow for a loaded machine. Pass `--nocapture` to see the measured latencies.
#![cfg(all(target_os = "linux", feature = "redis", feature = "sqlite"))]
#![allow(clippy::unwrap_used, clippy::expect_used)] // A test has nothing better to do.

mod acl;
mod child;
mod crashes;
mod delays;
mod driver;
mod embedded;
mod latency;
mod many_waiters;
mod order;
mod outages;
mod stores;
mod token_ranges;
