//! Runs the store conformance suite in the set-ups that `conformance` leaves out.

#[path = "../conformance/harness.rs"]
mod harness;
#[path = "../support/mod.rs"]
mod support;

mod cluster;
mod server;
