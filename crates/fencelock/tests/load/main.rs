//! Tests bursts, slow stores and stalled tasks on real servers. The tests bound request counts and
//! order, not speed.
#![allow(clippy::unwrap_used, clippy::expect_used)]

mod back_pressure;
mod blocked_runtime;
mod bursts;
mod local_queues;
mod postgres;
mod silent_connection;
mod stalled_tasks;
#[path = "../support/mod.rs"]
mod support;
