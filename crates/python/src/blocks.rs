//! The open `with` blocks of one lock object.
//!
//! `__exit__` is not told which block is ending, so the block is recognised by its [`Site`]. If that
//! fails, the exit is only counted, and the guards are kept until every block must have ended.

use std::{mem, sync::Mutex};

use pyo3::{PyTraverseError, PyVisit, exceptions::PyRuntimeError, prelude::*};

use crate::{guard::Guard, lease::Lease, nesting::Owner, process::locked, site::Site};

/// Python code never runs while the mutex is locked, so no `Block` may be dropped then.
#[derive(Default)]
pub(crate) struct Blocks(Mutex<State>);

#[derive(Default)]
struct State {
    /// Oldest first.
    open: Vec<Block>,
    /// How many of the open blocks have ended unrecognised. It is always fewer than all of them.
    unrecognised: usize,
    has_warned: bool,
}

struct Block {
    site: Site,
    guard: Py<Guard>,
}

/// What the end of a block must do.
#[derive(IntoPyObject)]
pub(crate) struct Ending(
    /// The block's guard, or a guess at it.
    pub(crate) Option<Py<Guard>>,
    /// Whether that guard's block has certainly ended.
    pub(crate) bool,
    /// A lost guard that may be the block's.
    pub(crate) Option<Py<Guard>>,
);

impl Block {
    fn lease(&self) -> &Lease {
        &self.guard.get().lease
    }
}

impl Blocks {
    pub(crate) fn push(&self, site: Site, guard: Py<Guard>) {
        locked(&self.0).open.push(Block { site, guard });
    }

    /// Ends the caller's block.
    pub(crate) fn pop(&self, py: Python<'_>, task: Option<usize>) -> PyResult<Ending> {
        let site = Site::current(py)?;
        let own = locked(&self.0).take_own(&site);
        let ending = match own {
            Some(block) => Ending(Some(block.guard), true, None),
            None => {
                let owner = Owner::of_block(py, task)?;
                let ending = locked(&self.0).count_unrecognised(py, owner);
                ending
                    .ok_or_else(|| PyRuntimeError::new_err("the lock has no open `with` block"))?
            }
        };
        let ended = locked(&self.0).take_ended();
        for block in ended {
            if !ending.0.as_ref().is_some_and(|guard| guard.is(&block.guard)) {
                drop(block.lease().release());
            }
        }
        Ok(ending)
    }

    pub(crate) fn traverse(&self, visit: &PyVisit<'_>) -> Result<(), PyTraverseError> {
        let Ok(state) = self.0.try_lock() else { return Ok(()) };
        state.open.iter().try_for_each(|block| {
            visit.call(&block.guard)?;
            block.site.objects().try_for_each(|object| visit.call(object))
        })
    }
}

impl State {
    fn take_own(&mut self, exit: &Site) -> Option<Block> {
        let own = self.open.iter().rposition(|block| block.site.is_ended_by(exit));
        Some(self.open.remove(own.or((self.open.len() == 1).then_some(0))?))
    }

    fn count_unrecognised(&mut self, py: Python<'_>, owner: Owner) -> Option<Ending> {
        let oldest = self.open.first()?;
        self.unrecognised += 1;
        let is_last = self.unrecognised == self.open.len();
        if !is_last && !mem::replace(&mut self.has_warned, true) {
            tracing::warn!(
                "{}: cannot tell which block has ended, so its release waits for the other blocks \
                 of this lock object; use a `with` statement, or one lock object for each block",
                oldest.lease().key
            );
        }
        // The caller's own block has probably ended, so it must be free to start another.
        let guess = self.open.iter().rfind(|block| block.lease().block_owner() == Some(owner));
        guess.inspect(|block| block.lease().end_block());
        let is_lost = |block: &&Block| block.lease().is_active() && block.lease().loss().is_some();
        let guard = |block: &Block| block.guard.clone_ref(py);
        let guess = guess.or(is_last.then_some(oldest));
        Some(Ending(guess.map(guard), is_last, self.open.iter().find(is_lost).map(guard)))
    }

    /// Takes all blocks if as many have ended.
    fn take_ended(&mut self) -> Vec<Block> {
        if self.unrecognised < self.open.len() {
            return Vec::new();
        }
        self.unrecognised = 0;
        mem::take(&mut self.open)
    }
}
