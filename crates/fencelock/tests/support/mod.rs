//! Fixtures and helpers for all test binaries of this crate.
//!
//! [`Simulation`] provides memory stores with a manual clock and injected faults. [`TestStore`]
//! provides real stores.

#![allow(dead_code, unused_imports)] // Each binary uses only some of them.

mod blocking;
mod clients;
pub(crate) mod loss_log;
mod quorum;
mod simulation;
mod skewed_store;
mod stores;
mod time;

pub(crate) use self::{
    blocking::*, clients::*, quorum::*, simulation::*, skewed_store::*, stores::*, time::*,
};
