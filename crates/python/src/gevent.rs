//! Detects greenlets and gevent without importing them. The functions called here are compiled.

use pyo3::prelude::*;

use crate::{identity::Identity, package::call_if_imported, statics::intern};

/// Returns this thread's gevent hub. If there is one, blocking the thread would stop its greenlets.
pub(crate) fn hub(py: Python<'_>) -> PyResult<Option<Bound<'_, PyAny>>> {
    call_if_imported(intern!(py, "gevent._hub_local"), intern!(py, "get_hub_if_exists"))
}

/// Identifies the running greenlet. A thread's main one is `None`, as if there were no greenlets.
pub(crate) fn greenlet(py: Python<'_>) -> PyResult<Option<Identity>> {
    let current = call_if_imported(intern!(py, "greenlet"), intern!(py, "getcurrent"))?;
    let Some(current) = current else { return Ok(None) };

    let is_main = current.getattr(intern!(py, "parent"))?.is_none();
    if is_main {
        return Ok(None);
    }
    Ok(Some(Identity::of(&current)))
}
