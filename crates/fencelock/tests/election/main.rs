//! Tests leader election on the memory store with a manual clock, and on real stores.
#![allow(clippy::unwrap_used, clippy::expect_used)]

mod campaign;
mod lead;
mod lead_until;
mod model;
mod observe;
#[allow(dead_code)] // The rest of it is for `it`.
#[path = "../it/world.rs"]
mod world;

#[cfg(all(feature = "redis", feature = "sqlite", feature = "quorum"))]
mod stores;
