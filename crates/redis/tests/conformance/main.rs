//! Runs the store conformance suite in the main dialects. `extended_conformance` covers the rest.

#[path = "../support/mod.rs"]
mod support;

mod harness;
mod server;
