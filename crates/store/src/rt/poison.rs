//! Recovers the standard library's locks after a panic.

use std::sync::{LockResult, PoisonError};

/// Unwraps the result of locking, even if another thread panicked while it held the lock.
///
/// A panic in one caller must not stop the renewal or release of other callers' leases. Critical
/// sections must therefore leave their state consistent wherever they can panic.
pub trait IgnorePoison<T> {
    /// Returns the guard, whether or not the lock is poisoned.
    fn ignore_poison(self) -> T;
}

impl<T> IgnorePoison<T> for LockResult<T> {
    fn ignore_poison(self) -> T {
        self.unwrap_or_else(PoisonError::into_inner)
    }
}
