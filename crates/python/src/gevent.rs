//! Detects greenlets and gevent without importing them. The functions called here are compiled.

use pyo3::{intern, prelude::*, types::PyString};

use crate::package::Package;

/// Returns this thread's gevent hub. If there is one, blocking the thread would stop its greenlets.
pub(crate) fn hub(py: Python<'_>) -> PyResult<Option<Bound<'_, PyAny>>> {
    call(intern!(py, "gevent._hub_local"), intern!(py, "get_hub_if_exists"))
}

/// Identifies the running greenlet. A thread's main greenlet is 0, as if there were no greenlets.
pub(crate) fn greenlet(py: Python<'_>) -> PyResult<usize> {
    match call(intern!(py, "greenlet"), intern!(py, "getcurrent"))? {
        Some(current) if !current.getattr(intern!(py, "parent"))?.is_none() => {
            Ok(current.as_ptr().addr())
        }
        _ => Ok(0),
    }
}

/// Calls a function if its module has been imported.
fn call<'py>(
    module: &Bound<'py, PyString>,
    function: &Bound<'py, PyString>,
) -> PyResult<Option<Bound<'py, PyAny>>> {
    let Some(module) = Package::get()?.modules.bind(module.py()).get_item(module)? else {
        return Ok(None);
    };
    let Some(function) = module.getattr_opt(function)? else { return Ok(None) };
    Ok(Some(function.call0()?).filter(|result| !result.is_none()))
}
