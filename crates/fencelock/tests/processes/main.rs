//! Tests that fork, exit or start other processes.

#![allow(clippy::unwrap_used, clippy::expect_used)]

mod exit;
mod fork;
mod logging;
#[path = "../support/mod.rs"]
mod support;
mod waiting;
