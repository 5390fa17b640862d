//! Runs the store conformance suite in the main dialects. `other_dialects` covers the rest.

#[path = "../support/mod.rs"]
mod support;

mod cluster;
mod harness;
mod server;
