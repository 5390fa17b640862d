//! Fixtures and helpers for all test binaries of this crate.

#![allow(dead_code)] // Each binary uses only some of them.

pub(crate) mod loss_log;
pub(crate) mod quorum;
pub(crate) mod skewed_store;
pub(crate) mod stores;
pub(crate) mod world;
