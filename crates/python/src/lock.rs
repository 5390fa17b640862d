//! The native half of `fencelock.Lock`: a name and its options, which any number of threads and
//! tasks can acquire.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
    time::Duration,
};

use fencelock::{Semaphore, Wait};
use pyo3::{exceptions::PyRuntimeError, prelude::*};

use crate::{
    client::{Client, parse_name},
    error,
    guard::Guard,
    lease::{Lease, Request},
    nesting::{self, Key, Owner},
    operation::Operation,
    process::{Process, locked},
};

/// The fields of `fencelock._arguments.Options`, which has checked their types.
#[derive(FromPyObject)]
struct Options {
    ttl: f64,
    wait: Option<f64>,
    min_hold: Option<f64>,
    max_hold: Option<f64>,
    metadata: BTreeMap<String, String>,
    /// The limit and the number of permits.
    semaphore: Option<(u32, u32)>,
}

impl Options {
    fn request(&self, mutex: fencelock::Mutex, once: bool) -> Request {
        let mut mutex = mutex.ttl(Duration::from_secs_f64(self.ttl));
        if once {
            mutex = mutex.wait(Wait::Never);
        } else if let Some(wait) = self.wait {
            mutex = mutex.wait(Duration::from_secs_f64(wait));
        }
        if let Some(min_hold) = self.min_hold {
            mutex = mutex.min_hold(Duration::from_secs_f64(min_hold));
        }
        if let Some(max_hold) = self.max_hold {
            mutex = mutex.max_hold(Duration::from_secs_f64(max_hold));
        }
        for (key, value) in &self.metadata {
            mutex = mutex.metadata(key, value);
        }
        match self.semaphore {
            None => Request::Mutex(mutex),
            Some((limit, permits)) => {
                Request::Permits(Semaphore::from_mutex(mutex, limit), permits)
            }
        }
    }
}

#[pyclass(frozen, subclass, module = "fencelock._native")]
pub(crate) struct Lock {
    client: Py<Client>,
    key: Key,
    options: Options,
    /// The guards of the `with` blocks that are open on this object, oldest first.
    entered: Mutex<Vec<Py<Guard>>>,
}

#[pymethods]
impl Lock {
    #[new]
    fn new(client: Py<Client>, name: &Bound<'_, PyAny>, options: Options) -> PyResult<Self> {
        let store = Arc::clone(&client.get().store);
        let key = Key { store, name: parse_name(name)?, is_semaphore: options.semaphore.is_some() };
        Ok(Self { client, key, options, entered: Mutex::default() })
    }

    /// Waits for the lock and returns its guard. Raises `Busy` if the wait limit expires.
    fn acquire(&self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        self.start_acquire(py, false, None)?.block(py)
    }

    /// Makes one attempt. Returns the guard, or `None` if the lock is busy.
    fn try_acquire(&self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        self.start_acquire(py, true, None)?.block(py)
    }

    fn __enter__<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, Guard>> {
        let guard = self.acquire(py)?.into_bound(py).cast_into::<Guard>()?;
        guard.get().enter(py, None)?;
        self.push(guard.clone().unbind());
        Ok(guard)
    }

    #[pyo3(signature = (kind, _value, _traceback, /))]
    fn __exit__(
        &self,
        kind: &Bound<'_, PyAny>,
        _value: &Bound<'_, PyAny>,
        _traceback: &Bound<'_, PyAny>,
    ) -> PyResult<()> {
        self.pop(kind.py(), None)?.get().exit(kind.py(), !kind.is_none())
    }

    fn __repr__(&self) -> String {
        format!("<fencelock.Lock for {}>", self.key)
    }

    #[pyo3(name = "_start_acquire")]
    fn start_acquire(
        &self,
        py: Python<'_>,
        once: bool,
        task: Option<usize>,
    ) -> PyResult<Operation> {
        let session = self.client.get().session(py)?;
        // One attempt at further permits can succeed, and cannot deadlock.
        if !(self.key.is_semaphore && (once || self.options.wait == Some(0.0))) {
            nesting::check(py, &self.key, task)?;
        }
        let request = self.options.request(session.client.mutex(self.key.name.clone()), once);
        let key = self.key.clone();
        Operation::new(py, request.acquire(), move |py, granted| match granted {
            Ok(grant) => {
                let lease = Arc::new(Lease::new(Process::current(py), key, grant));
                session.register(&lease);
                Guard::create(py, lease)
            }
            Err(busy) if once && busy.is_wait_expired() => Ok(py.None()),
            Err(failure) => Err(error::convert(py, &failure)),
        })
    }

    /// Keeps the guard of a block that has started.
    #[pyo3(name = "_push")]
    fn push(&self, guard: Py<Guard>) {
        locked(&self.entered).push(guard);
    }

    /// Takes the guard of the caller's innermost block. A generator can leave its block in another
    /// thread or task, and then gets the oldest guard.
    #[pyo3(name = "_pop")]
    fn pop(&self, py: Python<'_>, task: Option<usize>) -> PyResult<Py<Guard>> {
        let owner = Owner::current(py, task)?;
        let mut entered = locked(&self.entered);
        if entered.is_empty() {
            return Err(PyRuntimeError::new_err("the lock has no open `with` block"));
        }
        let own = entered.iter().rposition(|guard| guard.get().lease.owner.get() == Some(&owner));
        Ok(entered.remove(own.unwrap_or(0)))
    }
}
