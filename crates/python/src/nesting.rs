//! Detects an acquire that would wait for an enclosing `with` block of the same thread or task.
//!
//! The blocks are listed in a context variable. A framework that runs each step of a generator in
//! a copied context, on a thread pool, therefore leaves nothing behind on those threads.

use std::{
    fmt,
    sync::{Arc, Weak},
    thread::{self, ThreadId},
};

use fencelock::LockName;
use pyo3::{intern, prelude::*};

use crate::{error, gevent, lease::Lease, package::Package};

/// Identifies a lock among all clients of the process.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Key {
    pub(crate) store: Arc<StoreId>,
    pub(crate) name: LockName,
    pub(crate) is_semaphore: bool,
}

#[derive(PartialEq, Eq)]
pub(crate) struct StoreId {
    /// The address, without its password.
    pub(crate) display: String,
    /// Tells apart the sets of locks at one address.
    pub(crate) namespace: String,
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "lock `{}` in {}", self.name, self.store.display)
    }
}

/// The code that runs a block.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Owner {
    thread: ThreadId,
    greenlet: usize,
    /// The `id` of the asyncio task, or `None` for a synchronous call.
    task: Option<usize>,
}

impl Owner {
    pub(crate) fn current(py: Python<'_>, task: Option<usize>) -> PyResult<Self> {
        Ok(Self { thread: thread::current().id(), greenlet: gevent::greenlet(py)?, task })
    }

    /// Returns `true` if this owner's block cannot end while `waiter` waits.
    fn is_blocked_by(self, waiter: Self) -> bool {
        let are_two_tasks = self.task.zip(waiter.task).is_some_and(|(one, other)| one != other);
        (self.thread, self.greenlet) == (waiter.thread, waiter.greenlet) && !are_two_tasks
    }
}

/// The value of the context variable. Leaving a block does not update it, because that can happen
/// in another context.
#[pyclass(frozen, module = "fencelock._native")]
struct Blocks(Vec<Weak<Lease>>);

fn enclosing(py: Python<'_>) -> PyResult<Vec<Arc<Lease>>> {
    let variable = Package::get()?.enclosing.bind(py);
    let value = variable.call_method1(intern!(py, "get"), (py.None(),))?;
    let Ok(blocks) = value.cast::<Blocks>() else { return Ok(Vec::new()) };
    Ok(blocks.get().0.iter().filter_map(Weak::upgrade).filter(|it| it.is_active()).collect())
}

/// Records that `owner` runs a block under `lease`.
pub(crate) fn enter(py: Python<'_>, lease: &Arc<Lease>, owner: Owner) -> PyResult<()> {
    if lease.owner.set(owner).is_err() {
        let message = format!("{}: its guard was already used in a `with` block", lease.key);
        return Err(error::new(py, "AlreadyHeld", &message));
    }
    let blocks = Blocks(enclosing(py)?.iter().chain([lease]).map(Arc::downgrade).collect());
    Package::get()?.enclosing.call_method1(py, intern!(py, "set"), (blocks,))?;
    Ok(())
}

/// Fails if a block that encloses the caller holds `key`.
pub(crate) fn check(py: Python<'_>, key: &Key, task: Option<usize>) -> PyResult<()> {
    for lease in enclosing(py)?.iter().filter(|lease| lease.key == *key) {
        let waiter = Owner::current(py, task)?;
        if lease.owner.get().is_some_and(|owner| owner.is_blocked_by(waiter)) {
            let message = format!(
                "{key}: already held by an enclosing `with` block; reuse its guard instead of \
                 locking again"
            );
            return Err(error::new(py, "AlreadyHeld", &message));
        }
    }
    Ok(())
}
