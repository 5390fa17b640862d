//! Converts descriptions of holders and waiters to the arguments of the classes in `_holder.py`.

use std::{iter, time::SystemTime};

use fencelock::{
    LockName,
    admin::{DetailsView, HolderView, Inspection, WaiterView},
};
use pyo3::{prelude::*, types::PyDict};

use crate::error;

/// Returns the holder, or `None` if the lock is free.
pub(crate) fn held<'a>(
    py: Python<'_>,
    name: &LockName,
    state: &'a Inspection,
) -> PyResult<Option<&'a HolderView>> {
    match state {
        Inspection::Free { .. } => Ok(None),
        Inspection::Held(holder) => Ok(Some(holder)),
        Inspection::Foreign(kind) => {
            Err(error::new(py, "Error", &format!("the key of `{name}` contains {kind}")))
        }
        _ => Err(error::new(py, "Error", "unexpected reply from the store")),
    }
}

pub(crate) fn details<'py>(
    py: Python<'py>,
    name: &LockName,
    details: &DetailsView,
) -> PyResult<Bound<'py, PyDict>> {
    let views: Vec<_> = match held(py, name, &details.state)? {
        Some(newest) if details.shares.is_empty() => {
            let others = newest.sharing.iter().flat_map(|sharing| &sharing.others);
            iter::once(newest).chain(others).collect()
        }
        _ => details.shares.iter().collect(),
    };

    let mut holders = Vec::new();
    for view in views {
        holders.push(holder(py, view)?);
    }

    let mut waiters = Vec::new();
    for view in &details.waiters {
        waiters.push(waiter(py, view)?);
    }

    let fields = PyDict::new(py);
    fields.set_item("holders", holders)?;
    fields.set_item("waiters", waiters)?;
    fields.set_item("waiting", details.waiting)?;
    fields.set_item("limit", details.limit)?;
    Ok(fields)
}

fn waiter<'py>(py: Python<'py>, waiter: &WaiterView) -> PyResult<Bound<'py, PyDict>> {
    let fields = PyDict::new(py);
    fields.set_item("host", &waiter.host)?;
    fields.set_item("pid", waiter.pid)?;
    fields.set_item("label", &waiter.label)?;
    fields.set_item("metadata", &waiter.metadata)?;
    fields.set_item("is_shared", waiter.shared)?;
    fields.set_item("permits", waiter.permits)?;
    fields.set_item("last_seen", waiter.last_seen.as_secs_f64())?;
    Ok(fields)
}

pub(crate) fn holder<'py>(py: Python<'py>, holder: &HolderView) -> PyResult<Bound<'py, PyDict>> {
    let since = holder.since.and_then(|since| since.duration_since(SystemTime::UNIX_EPOCH).ok());
    let sharing = holder.sharing.as_deref();

    let fields = PyDict::new(py);
    fields.set_item("kind", holder.kind.as_str())?;
    fields.set_item("host", &holder.host)?;
    fields.set_item("pid", holder.pid)?;
    fields.set_item("label", &holder.label)?;
    fields.set_item("metadata", &holder.metadata)?;
    fields.set_item("fencing_token", holder.fencing_token.map(u64::from))?;
    fields.set_item("since", since.map(|since| since.as_secs_f64()))?;
    fields.set_item("remaining", holder.remaining.map(|left| left.as_secs_f64()))?;
    fields.set_item("waiting", holder.waiting)?;
    fields.set_item("holders", sharing.map_or(1, |sharing| sharing.holders))?;
    fields.set_item("used", sharing.map(|sharing| sharing.used))?;
    fields.set_item("limit", sharing.and_then(|sharing| sharing.limit))?;
    fields.set_item("permits", holder.permits)?;
    fields.set_item("is_revoked", holder.revoked)?;
    Ok(fields)
}
