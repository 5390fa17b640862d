//! Tells tasks and greenlets apart, although a new one can get the address of one that has ended.

use pyo3::{prelude::*, types::PyWeakrefReference};

/// Identifies an object without keeping it alive, so that an abandoned task is still collected.
///
/// Drop it only with the GIL. That runs no Python code, because the reference has no callback.
pub(crate) enum Identity {
    /// CPython has one weak reference without a callback for each living object. Keeping that
    /// reference also keeps its address from passing to the reference of a later object.
    Reference(Py<PyWeakrefReference>),
    /// For an object that allows no weak reference. Greenlets and asyncio's own tasks allow one.
    Address(usize),
}

impl Identity {
    pub(crate) fn of(object: &Bound<'_, PyAny>) -> Self {
        match PyWeakrefReference::new(object) {
            Ok(reference) => Self::Reference(reference.unbind()),
            Err(_) => Self::Address(object.as_ptr().addr()),
        }
    }
}

impl PartialEq for Identity {
    fn eq(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Reference(one), Self::Reference(other)) => one.is(other),
            (Self::Address(one), Self::Address(other)) => one == other,
            _ => false,
        }
    }
}
