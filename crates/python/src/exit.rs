//! Keeps an exiting interpreter from stopping a thread that runs bytecode below a Rust frame.

use std::{
    sync::{
        OnceLock,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    thread,
    time::{Duration, Instant},
};

use pyo3::prelude::*;

use crate::{caller::ThreadId, interruption, log, metrics, process::Process};

/// How long the exit waits for other threads to return from Python code.
const LIMIT: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(crate) struct Exit {
    /// The number of calls into Python code that have not returned.
    calls: AtomicUsize,
    /// The thread that is shutting down the interpreter. No other may call Python code any more.
    thread: OnceLock<ThreadId>,
    /// Whether an uncaught interruption, such as Ctrl-C, has ended the program.
    is_interrupted: AtomicBool,
}

/// Returns whether the work under the remaining locks was interrupted by what ended the program.
pub(crate) fn is_interrupted() -> bool {
    Process::find().is_some_and(|process| process.exit.is_interrupted.load(Ordering::Relaxed))
}

pub(crate) fn has_begun(py: Python<'_>) -> bool {
    Process::current(py).exit.thread.get().is_some()
}

/// Runs `call`, which may run bytecode, unless another thread is shutting down the interpreter.
pub(crate) fn guarded<T>(
    py: Python<'_>,
    call: impl FnOnce() -> PyResult<T>,
) -> PyResult<Option<T>> {
    let exit = &Process::current(py).exit;
    if let Some(exiting_thread) = exit.thread.get()
        && *exiting_thread != ThreadId::current()
    {
        return Ok(None);
    }

    exit.calls.fetch_add(1, Ordering::Relaxed);
    let result = call();
    exit.calls.fetch_sub(1, Ordering::Relaxed);
    result.map(Some)
}

/// Waits for other threads to return from Python code, and passes on the last samples and warnings.
#[pyfunction]
pub(crate) fn prepare_exit(py: Python<'_>) -> PyResult<()> {
    let process = Process::current(py);
    process.exit.thread.get_or_init(ThreadId::current);
    process.log.stop_forwarding();

    // The interpreter clears this before it drops the guards.
    if let Ok(uncaught) = py.import("sys")?.getattr("last_value") {
        let is_interrupted = interruption::is_in_chain(&uncaught, None);
        process.exit.is_interrupted.store(is_interrupted, Ordering::Relaxed);
    }

    let start = Instant::now();
    while process.exit.calls.load(Ordering::Relaxed) > 0 && start.elapsed() < LIMIT {
        py.detach(|| thread::sleep(Duration::from_millis(1)));
    }

    metrics::flush(py)?;
    log::flush(py)
}
