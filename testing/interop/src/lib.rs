//! Fencelock and the real other libraries, on the same locks at the same time.
//!
//! ```text
//!   peers.rs    the table: which library, which dialect, what can't be checked
//!   driver.rs   one process that calls such a library; its lines are in peers/PROTOCOL.md
//!   stage.rs    a server, our client, and how each side is asked
//!   checks.rs   what is checked, and checks/ how
//!   report.rs   the table in README.md
//! ```
//!
//! The small matrix is part of the tests (`tests/it/matrix.rs`); `FENCELOCK_SOAK=1` makes it the whole;
//! `testing/interop/run --write` runs the whole and writes its results into `README.md`.
//!
//! Tests that need a peer are `#[ignore]`d, and fail if they are run without its toolchain.
//! `testing/run` selects them. Fencelock is used through its public API only.

pub mod checks;
pub mod driver;
pub mod fixture;
pub mod peers;
pub mod report;

/// The former names of [`fixture`] and its items.
#[doc(hidden)]
pub mod stage {
    pub use crate::fixture::{Fixture as Stage, LONG};
}
