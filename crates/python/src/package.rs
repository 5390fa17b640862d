//! The objects that the package's Python half provides.

use std::sync::OnceLock;

use pyo3::{exceptions::PyImportError, prelude::*, types::PyDict};

static PACKAGE: OnceLock<Package> = OnceLock::new();

#[derive(FromPyObject)]
#[pyo3(from_item_all)]
pub(crate) struct Package {
    /// The module that defines the exception classes.
    pub(crate) errors: Py<PyAny>,
    /// The public subclass of the native guard.
    pub(crate) guard: Py<PyAny>,
    /// Logs one warning.
    pub(crate) warn: Py<PyAny>,
    /// A `ContextVar` for the blocks that enclose the running code.
    pub(crate) enclosing: Py<PyAny>,
    /// Waits for an operation on a gevent hub.
    pub(crate) wait_on_hub: Py<PyAny>,
    /// `sys.modules`.
    pub(crate) modules: Py<PyDict>,
}

impl Package {
    pub(crate) fn get() -> PyResult<&'static Self> {
        PACKAGE.get().ok_or_else(|| PyImportError::new_err("fencelock is not fully imported"))
    }
}

/// Connects this module to the package. Only the first call has an effect.
#[pyfunction]
#[pyo3(signature = (**parts))]
pub(crate) fn install(parts: Option<&Bound<'_, PyDict>>) -> PyResult<()> {
    if let Some(parts) = parts {
        let _first = PACKAGE.set(parts.extract()?);
    }
    Ok(())
}
