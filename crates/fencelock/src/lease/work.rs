//! Records whether scoped work is running under a lease.
//!
//! Work cannot be interrupted in a synchronous step, so a lease that is lost meanwhile must not be
//! released until the work has ended.

use std::sync::atomic::Ordering;

use crate::types::sync::AtomicU8;

const RUNNING: u8 = 1;
const RELEASE_DUE: u8 = 2;

/// Every operation reads and writes the same atomic, so the later of two sees the earlier.
pub(crate) struct Work(AtomicU8);

impl Work {
    pub(super) fn new() -> Self {
        Self(AtomicU8::new(0))
    }

    /// Marks the work as running. The caller must then check that the lease is still valid.
    pub(crate) fn begin(&self) {
        self.0.fetch_or(RUNNING, Ordering::AcqRel);
    }

    /// Records that the lost lease needs a release. Returns `true` if that must wait for the work.
    pub(crate) fn defers_release(&self) -> bool {
        let before = self.0.fetch_or(RELEASE_DUE, Ordering::AcqRel);
        before & RUNNING != 0
    }

    /// Marks any work as ended. Returns `true` if a release may be waiting for that.
    pub(crate) fn end(&self) -> bool {
        let before = self.0.fetch_and(!RUNNING, Ordering::AcqRel);
        before == (RUNNING | RELEASE_DUE)
    }
}
