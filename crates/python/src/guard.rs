//! The native half of `fencelock.Guard`.
//!
//! `__enter__` and `__exit__` are native because a signal handler can raise an exception at the
//! first instruction of a Python method, which would skip the release.

use std::sync::Arc;

use fencelock::LossReason;
use pyo3::prelude::*;

use crate::{
    error,
    lease::{Holding, Lease},
    log,
    nesting::{self, Owner},
    operation::Operation,
    package::Package,
};

/// The argument of the guard's constructor, which Python code cannot create.
#[pyclass(frozen, module = "fencelock._native")]
struct Grant(Arc<Lease>);

#[pyclass(frozen, subclass, module = "fencelock._native")]
pub(crate) struct Guard {
    pub(crate) lease: Arc<Lease>,
}

impl Guard {
    /// Creates an instance of the public subclass.
    pub(crate) fn create(py: Python<'_>, lease: Arc<Lease>) -> PyResult<Py<PyAny>> {
        Package::get()?.guard.call1(py, (Grant(lease),))
    }

    fn lost(&self, py: Python<'_>, reason: LossReason) -> PyErr {
        let key = &self.lease.key;
        let message = match reason {
            LossReason::Released if !self.lease.is_active() => format!("{key}: already released"),
            _ => format!("{key}: lost: {reason}; stop the protected work"),
        };
        error::lost(py, &message, reason)
    }

    /// Releases the lock and waits for the result.
    pub(crate) fn exit(&self, py: Python<'_>, is_failing: bool) -> PyResult<()> {
        self.start_release(py, is_failing)?.map(|release| release.block(py)).transpose().map(drop)
    }
}

#[pymethods]
impl Guard {
    #[new]
    fn new(grant: &Grant) -> Self {
        Self { lease: Arc::clone(&grant.0) }
    }

    /// The number to send with each protected write, or `None` if the grant has none.
    #[getter]
    fn fencing_token(&self) -> Option<u64> {
        self.lease.fencing_token
    }

    /// Whether the lock is still held. This reads the clock and performs no I/O.
    #[getter]
    fn is_valid(&self) -> bool {
        self.lease.loss().is_none()
    }

    /// The seconds for which the lock stays valid without a renewal.
    #[getter]
    fn validity_left(&self) -> f64 {
        self.lease.validity_left().as_secs_f64()
    }

    /// Raises `Lost` unless the lock is still held.
    fn check(&self, py: Python<'_>) -> PyResult<()> {
        // Logging can be slow, so it must not come between the check and the caller's next step.
        log::flush(py)?;
        self.lease.loss().map_or(Ok(()), |reason| Err(self.lost(py, reason)))
    }

    /// Releases the lock, and raises `Lost` if it was lost first. A second call does nothing.
    fn release(&self, py: Python<'_>) -> PyResult<()> {
        self.exit(py, false)
    }

    fn __enter__(this: Bound<'_, Self>) -> PyResult<Bound<'_, Self>> {
        this.get().enter(this.py(), None)?;
        Ok(this)
    }

    #[pyo3(signature = (kind, _value, _traceback, /))]
    fn __exit__(
        &self,
        kind: &Bound<'_, PyAny>,
        _value: &Bound<'_, PyAny>,
        _traceback: &Bound<'_, PyAny>,
    ) -> PyResult<()> {
        self.exit(kind.py(), !kind.is_none())
    }

    fn __repr__(&self) -> String {
        let state = if self.is_valid() { "held" } else { "not held" };
        let token = self.lease.fencing_token.map(|token| format!(", fencing token {token}"));
        format!("<fencelock.Guard of {}: {state}{}>", self.lease.key, token.unwrap_or_default())
    }

    /// Starts a block, unless the lock is already lost.
    #[pyo3(name = "_enter")]
    pub(crate) fn enter(&self, py: Python<'_>, task: Option<usize>) -> PyResult<()> {
        if let Some(reason) = self.lease.loss() {
            let error = self.lost(py, reason);
            self.abandon();
            return Err(error);
        }
        nesting::enter(py, &self.lease, Owner::current(py, task)?)
    }

    /// Ends validity and returns the release, if there is anything to release. If `is_failing`,
    /// another exception is on its way, and a loss is only logged.
    #[pyo3(name = "_start_release")]
    fn start_release(&self, py: Python<'_>, is_failing: bool) -> PyResult<Option<Operation>> {
        // The library logs a loss that it finds before the release.
        let is_logged = self.lease.loss().is_some();
        let run = match self.lease.release() {
            Holding::Held(run) => run,
            Holding::Closed if !is_failing => return Err(self.lost(py, LossReason::Closed)),
            Holding::Closed | Holding::Released => return Ok(None),
        };
        let convert = move |py: Python<'_>, released| match released {
            Err(lost) if !is_failing => Err(error::convert(py, &lost)),
            Err(lost) if !is_logged => {
                tracing::warn!("{lost}");
                log::flush(py).map(|()| py.None())
            }
            _ => Ok(py.None()),
        };
        Operation::new(py, run, convert).map(Some)
    }

    /// Releases the lock in the background.
    #[pyo3(name = "_abandon")]
    fn abandon(&self) {
        drop(self.lease.release());
    }

    /// Returns an operation that completes when the lock is lost.
    #[pyo3(name = "_watch")]
    fn watch(&self, py: Python<'_>) -> PyResult<Operation> {
        let view = self.lease.view().ok_or_else(|| self.lost(py, LossReason::Forked))?;
        Operation::new(py, view.clone().lost(), |py, _reason| Ok(py.None()))
    }

    #[getter(_is_active)]
    fn is_active(&self) -> bool {
        self.lease.is_active()
    }
}

impl Drop for Guard {
    fn drop(&mut self) {
        if self.lease.is_active() {
            tracing::warn!(
                "{}: released because its guard was garbage-collected; keep the guard until the \
                 work has finished, then release it",
                self.lease.key
            );
        }
    }
}
