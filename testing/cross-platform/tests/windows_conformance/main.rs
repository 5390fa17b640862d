//! The conformance suite as a Windows program. `scenarios/conformance.rs` starts it and its servers.
#![cfg(windows)]

mod on_postgres;
mod on_redis;
mod remote;
