//! Tests metrics and tracing.
//!
//! The recorder, subscriber and logger are global, so each test uses its own class and lock names.
#![cfg(all(
    target_os = "linux",
    feature = "metrics",
    feature = "redis",
    feature = "sqlite",
    feature = "tracing"
))]
#![allow(clippy::unwrap_used, clippy::expect_used)] // A test has nothing better to do.

mod capture;
mod metric_docs;
mod metric_values;
mod scrape;
mod secrets;
#[allow(dead_code)] // It does more than is needed here.
#[path = "../it/skewed_store.rs"]
mod skewed_store;
mod spans;
#[allow(dead_code)]
#[path = "../it/world.rs"]
mod world;
