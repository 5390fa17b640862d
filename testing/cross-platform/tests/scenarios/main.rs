//! Runs Windows programs under Wine against real servers, beside Linux clients.
//!
//! Every test is ignored, and names no requirement for `testing/run`, because only
//! `testing/cross-platform/run` builds the programs that they start.
#![cfg(target_os = "linux")]
#![allow(clippy::unwrap_used)]

mod conformance;
mod counter;
mod exit;
mod holders;
mod libpq_files;
mod listener;
mod localhost;
mod programs;
mod unsupported;
