//! Registers a function to run when the process exits.
#![allow(unsafe_code)]

/// Runs `hook` when `main` returns or `exit` is called. Returns `false` if there is no room for it.
pub(super) fn at_exit(hook: extern "C" fn()) -> bool {
    // SAFETY: `hook` is a safe function, and a panic in it aborts instead of unwinding into C.
    unsafe { libc::atexit(hook) == 0 }
}
