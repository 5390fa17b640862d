//! Compares the native scripts with `LockTable` on random sequences of operations.

pub(crate) mod layout;
mod operations;
mod shares;
