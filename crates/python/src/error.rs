//! Converts the library's errors to Python exceptions.

use std::{error::Error as _, iter};

use fencelock::{Error, ErrorKind, LossReason, error::RetryAdvice, store::StoreError};
use pyo3::{exceptions::PyValueError, prelude::*};

use crate::{inspection, package};

/// Creates an exception of the class `fencelock.<class>`.
pub(crate) fn new(py: Python<'_>, class: &str, message: &str) -> PyErr {
    let created = package::error_class(py, class).and_then(|class| class.call1((message,)));
    match created {
        Ok(exception) => PyErr::from_value(exception),
        Err(failure) => failure,
    }
}

pub(crate) fn lost(py: Python<'_>, message: &str, reason: LossReason) -> PyErr {
    let error = new(py, "Lost", message);
    match error.value(py).setattr("reason", reason_name(reason)) {
        Ok(()) => error,
        Err(failure) => failure,
    }
}

pub(crate) fn convert(py: Python<'_>, error: &Error) -> PyErr {
    let message = message_with_causes(error);
    if let Some(reason) = error.loss_reason() {
        return lost(py, &message, reason);
    }

    let class = match error.kind() {
        ErrorKind::Config if is_store_failure(error) || error.stored_limit().is_some() => {
            "Misconfigured"
        }
        ErrorKind::Config => return PyValueError::new_err(message),
        ErrorKind::Busy | ErrorKind::WaitExpired => "Busy",
        ErrorKind::Denied => "Denied",
        ErrorKind::Unsupported => "Unsupported",
        ErrorKind::Closed => "Closed",
        _ if error.retry() == RetryAdvice::Later => "Unavailable",
        _ => "Error",
    };

    let converted = new(py, class, &message);
    if error.is_busy()
        && let Err(failure) = describe_busy(converted.value(py), error)
    {
        return failure;
    }
    converted
}

/// Sets the private attributes of `fencelock.Busy`.
fn describe_busy(exception: &Bound<'_, PyAny>, error: &Error) -> PyResult<()> {
    exception.setattr("_summary", error.summary())?;

    let Some(holder) = error.holder() else { return Ok(()) };
    let fields = inspection::holder(exception.py(), holder)?;
    exception.setattr("_holder", fields)
}

/// Converts an error of `connect`, which checks its arguments without contacting the store.
pub(crate) fn convert_for_connect(py: Python<'_>, error: &Error) -> PyErr {
    match error.kind() {
        ErrorKind::Config => PyValueError::new_err(message_with_causes(error)),
        _ => convert(py, error),
    }
}

fn is_store_failure(error: &Error) -> bool {
    let cause = error.source().and_then(|cause| cause.downcast_ref::<StoreError>());
    cause.is_some_and(|cause| !cause.is_invalid_argument())
}

fn message_with_causes(error: &Error) -> String {
    // The first source is the store's error, whose text is already part of the message.
    let causes = iter::successors(error.source(), |&cause| cause.source()).skip(1);

    let mut message = describe(error);
    for cause in causes {
        message = format!("{message}: {cause}");
    }
    message
}

/// Returns the error's message, with other advice where the library's names a Rust method.
fn describe(error: &Error) -> String {
    // The store's advice is part of this error's summary, so none of its text is used.
    if error.kind() == ErrorKind::CrossSlot
        && let Some(names) = error.names()
        && let Some(store) = error.store()
    {
        return format!(
            "lock `{names}` in {store}: its keys are in different slots, so it cannot be acquired \
             atomically; use a common hash tag, as in `{{order}}:a` and `{{order}}:b`, or nest one \
             `with` block for each name, in a fixed order"
        );
    }

    error.to_string()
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
        LossReason::NoProgress => "no_progress",
        _ => "unknown",
    }
}
