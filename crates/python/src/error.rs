//! Converts the library's errors and holder descriptions to Python objects.

use std::{error::Error as _, iter, time::SystemTime};

use fencelock::{Error, ErrorKind, LossReason, admin::HolderView, error::RetryAdvice};
use pyo3::{exceptions::PyValueError, prelude::*, types::PyDict};

use crate::package::Package;

/// Creates an exception of the class `fencelock.<class>`.
pub(crate) fn new(py: Python<'_>, class: &str, message: &str) -> PyErr {
    let created = Package::get().and_then(|it| it.errors.bind(py).call_method1(class, (message,)));
    created.map_or_else(|error| error, PyErr::from_value)
}

pub(crate) fn lost(py: Python<'_>, message: &str, reason: LossReason) -> PyErr {
    let error = new(py, "Lost", message);
    error.value(py).setattr("reason", reason_name(reason)).err().unwrap_or(error)
}

pub(crate) fn convert(py: Python<'_>, error: &Error) -> PyErr {
    // The first source is the store's error, whose text is already part of the message.
    let causes = iter::successors(error.source(), |&cause| cause.source()).skip(1);
    let message = causes.fold(error.to_string(), |message, cause| format!("{message}: {cause}"));
    if let Some(reason) = error.loss_reason() {
        return lost(py, &message, reason);
    }
    let class = match error.kind() {
        ErrorKind::Config => return PyValueError::new_err(message),
        ErrorKind::WaitExpired => "Busy",
        ErrorKind::Denied => "Denied",
        ErrorKind::Unsupported => "Unsupported",
        ErrorKind::Closed => "Closed",
        _ if error.retry() == RetryAdvice::Later => "Unavailable",
        _ => "Error",
    };
    let converted = new(py, class, &message);
    let Some(holder) = error.holder() else { return converted };
    let described = fields(py, holder).and_then(|it| converted.value(py).setattr("_holder", it));
    described.err().unwrap_or(converted)
}

/// Returns the arguments of `fencelock.Holder`.
pub(crate) fn fields<'py>(py: Python<'py>, holder: &HolderView) -> PyResult<Bound<'py, PyDict>> {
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
    Ok(fields)
}

fn reason_name(reason: LossReason) -> &'static str {
    match reason {
        LossReason::Expired => "expired",
        LossReason::Disappeared => "disappeared",
        LossReason::ExpiredAtStore => "expired_at_store",
        LossReason::Released => "released",
        LossReason::Taken => "taken",
        LossReason::Foreign => "foreign",
        LossReason::ClockStep => "clock_step",
        LossReason::Closed => "closed",
        LossReason::Forked => "forked",
        LossReason::MaxHold => "max_hold",
        _ => "unknown",
    }
}
