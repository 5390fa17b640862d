//! The one call of Python's C API for which PyO3 has no safe form.
#![allow(unsafe_code)]

use pyo3::{Python, ffi};

/// Has `Py_FinalizeEx` call `hook` last. Returns `false` if all 32 places for such hooks are taken.
pub(super) fn after_finalisation(_py: Python<'_>, hook: extern "C" fn()) -> bool {
    // SAFETY: The caller holds the GIL. The pointer stays valid, because CPython never unloads an
    // extension module.
    unsafe { ffi::Py_AtExit(Some(hook)) == 0 }
}
