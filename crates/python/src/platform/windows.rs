//! The platform's interface on Windows.

mod loopback;
mod sys;

use std::{
    os::windows::io::RawSocket,
    sync::atomic::{AtomicBool, Ordering},
};

use pyo3::prelude::*;

pub(crate) use self::loopback::{Socket, descriptor, socket_pair};

pub(crate) type Descriptor = RawSocket;

/// Makes the interpreter wait for pending releases as the last step of its finalisation.
///
/// The library's own exit hook is too late in a DLL, because Windows has killed the other threads
/// by then. Python's `atexit` hooks are too early, because finalisation drops guards after them.
pub(crate) fn release_at_exit(py: Python<'_>) -> PyResult<()> {
    // The module can be imported again, and each hook would wait anew for a store that is down.
    static HAS_HOOK: AtomicBool = AtomicBool::new(false);
    if HAS_HOOK.swap(true, Ordering::Relaxed) {
        return Ok(());
    }

    let is_registered = sys::after_finalisation(py, wait_after_finalisation);
    if !is_registered {
        // This still covers the releases that are under way, but not the guards that are left.
        let hook = wrap_pyfunction!(wait_before_finalisation, py)?;
        py.import("atexit")?.call_method1("register", (hook,))?;
    }
    Ok(())
}

/// The interpreter has gone, so this must not use Python.
extern "C" fn wait_after_finalisation() {
    fencelock::wait_for_releases();
}

#[pyfunction]
fn wait_before_finalisation(py: Python<'_>) {
    py.detach(fencelock::wait_for_releases);
}
