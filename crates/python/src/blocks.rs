//! The open `with` blocks of one lock object.
//!
//! `__exit__` is not told which block is ending, so the block is recognised by its [`Site`]. A
//! `with` statement or `ExitStack` that enters the lock itself is always recognised. Any other exit
//! may not be, and is then only counted: the guards of the blocks that it could have ended are kept
//! until all of them must have ended.

use std::sync::Mutex;

use fencelock::store::rt;
use pyo3::{PyTraverseError, PyVisit, exceptions::PyRuntimeError, prelude::*};

use crate::{guard::Guard, lease::Lease, nesting::Owner, process::locked, site::Site};

/// Python code never runs while the mutex is locked, so no `Block` may be dropped then.
#[derive(Default)]
pub(crate) struct Blocks(Mutex<State>);

#[derive(Default)]
struct State {
    /// Oldest first.
    open: Vec<Block>,
    /// How many of the counted blocks have ended unrecognised. It is always fewer than all of them.
    unrecognised: usize,
    /// The process in which they ended.
    process: u32,
    has_warned: bool,
}

struct Block {
    site: Site,
    guard: Py<Guard>,
    /// Whether the block's exit may go unrecognised.
    is_loose: bool,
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

    /// Returns `true` if a parent process started the block, which may never end in this one.
    fn is_inherited(&self) -> bool {
        self.lease().view().is_none()
    }

    fn is_counted(&self) -> bool {
        self.is_loose && !self.is_inherited()
    }

    /// Returns `true` if no exit can be recognised as this block's.
    fn is_anonymous(&self) -> bool {
        !self.site.has_scope() && !self.site.is_wrapped()
    }

    fn is_owned_by(&self, owner: &Owner) -> bool {
        self.lease().block_owner() == Some(owner)
    }

    /// Returns `true` if the lease is lost and its holder has yet to release it.
    fn is_lost(&self) -> bool {
        self.lease().is_active() && self.lease().loss().is_some()
    }
}

impl Blocks {
    pub(crate) fn push(&self, site: Site, guard: Py<Guard>) {
        let is_loose = !site.has_scope() || site.is_wrapped();
        locked(&self.0).open.push(Block { site, guard, is_loose });
    }

    /// Ends the block of the caller at `exit`.
    pub(crate) fn pop(
        &self,
        py: Python<'_>,
        exit: &Site,
        task: Option<&Bound<'_, PyAny>>,
    ) -> PyResult<Ending> {
        let own = locked(&self.0).take_own(exit);
        let ending = match own {
            Some(block) => Ending(Some(block.guard), true, None),
            None => self.end_unrecognised(py, task)?,
        };

        let Ending(returned, ..) = &ending;
        let ended = locked(&self.0).take_ended();
        for block in ended {
            let is_returned = returned.as_ref().is_some_and(|guard| guard.is(&block.guard));
            if !is_returned {
                drop(block.lease().release());
            }
        }

        Ok(ending)
    }

    fn end_unrecognised(
        &self,
        py: Python<'_>,
        task: Option<&Bound<'_, PyAny>>,
    ) -> PyResult<Ending> {
        let owner = Owner::of_block(py, task)?;
        let ending = locked(&self.0).count_unrecognised(py, &owner);
        ending.ok_or_else(|| PyRuntimeError::new_err("the lock has no open `with` block"))
    }

    pub(crate) fn traverse(&self, visit: &PyVisit<'_>) -> Result<(), PyTraverseError> {
        let Ok(state) = self.0.try_lock() else { return Ok(()) };
        for block in &state.open {
            visit.call(&block.guard)?;
        }
        Ok(())
    }
}

impl State {
    fn counted(&self) -> impl DoubleEndedIterator<Item = &Block> {
        self.open.iter().filter(|block| block.is_counted())
    }

    fn has_counted(&self) -> bool {
        self.open.iter().any(Block::is_counted)
    }

    fn take_own(&mut self, exit: &Site) -> Option<Block> {
        let process = rt::process_id();
        if self.process != process {
            self.process = process;
            self.unrecognised = 0;
        }

        let index = self
            .find_by_scope(exit)
            .or_else(|| self.find_by_wrapper(exit))
            .or_else(|| self.find_inherited())?;
        Some(self.open.remove(index))
    }

    /// Finds a block of the exiting scope, preferring one with the same wrapper.
    fn find_by_scope(&self, exit: &Site) -> Option<usize> {
        let is_in_scope = |block: &Block| block.site.shares_scope(exit);

        // Of equal blocks, `rposition` picks the newest.
        let with_same_wrapper = self
            .open
            .iter()
            .rposition(|block| is_in_scope(block) && block.site.shares_wrapper(exit));
        with_same_wrapper.or_else(|| self.open.iter().rposition(is_in_scope))
    }

    /// Finds the only block without a scope that the exiting wrapper entered.
    fn find_by_wrapper(&self, exit: &Site) -> Option<usize> {
        let mut wrapped = self
            .open
            .iter()
            .enumerate()
            .filter(|(_, block)| !block.site.has_scope() && block.site.shares_wrapper(exit));
        let (index, _) = wrapped.next()?;

        // A wrapper that is itself shared does not tell its blocks apart.
        if wrapped.next().is_some() {
            return None;
        }
        Some(index)
    }

    /// Finds a loose block of a parent process, unless this process has one of its own.
    fn find_inherited(&self) -> Option<usize> {
        let index = self.open.iter().position(|block| block.is_loose && block.is_inherited())?;
        if self.has_counted() {
            return None;
        }
        Some(index)
    }

    /// Marks as loose the blocks that an unrecognised exit by `owner` may be ending early.
    fn loosen(&mut self, owner: &Owner) {
        // A caller that entered no block by hand may be ending its scope's block early, in order to
        // enter it again. If no block is loose, it is certainly ending some scope's.
        let is_early = !self.has_counted();
        let may_be_early =
            !self.counted().any(|block| block.is_owned_by(owner) && block.is_anonymous());

        for block in &mut self.open {
            if is_early || (may_be_early && block.is_owned_by(owner)) {
                block.is_loose = true;
            }
        }
    }

    fn count_unrecognised(&mut self, py: Python<'_>, owner: &Owner) -> Option<Ending> {
        if self.open.is_empty() {
            return None;
        }
        self.loosen(owner);

        let count = self.counted().count();
        if count == 0 {
            // Only a parent's blocks are open, and there is nothing to release.
            return Some(Ending(None, false, None));
        }

        self.unrecognised += 1;
        let is_last = self.unrecognised == count;
        if !is_last {
            self.warn_once();
        }

        // The caller's own block has probably ended, so it must be free to start another.
        let own = self.likeliest_block_of(owner);
        if let Some(block) = own {
            block.lease().end_block();
        }

        let guess = if is_last {
            let oldest = self.counted().next();
            own.or(oldest)
        } else {
            // A block that may yet be recognised keeps its loss watch.
            own.filter(|block| block.is_anonymous())
        };
        let guard = guess.map(|block| block.guard.clone_ref(py));

        let lost = self.counted().find(|block| block.is_lost());
        let lost_guard = lost.map(|block| block.guard.clone_ref(py));
        Some(Ending(guard, is_last, lost_guard))
    }

    /// Returns the newest counted block of `owner`, preferring an anonymous one.
    fn likeliest_block_of(&self, owner: &Owner) -> Option<&Block> {
        let anonymous =
            self.counted().rfind(|block| block.is_owned_by(owner) && block.is_anonymous());
        anonymous.or_else(|| self.counted().rfind(|block| block.is_owned_by(owner)))
    }

    /// Warns that a release is delayed, unless this lock has done so before.
    fn warn_once(&mut self) {
        if self.has_warned {
            return;
        }
        self.has_warned = true;

        let Some(oldest) = self.counted().next() else { return };
        tracing::warn!(
            "{}: cannot tell which block has ended, so its release waits for the other blocks \
             of this lock object; use a `with` statement, or one lock object for each block",
            oldest.lease().key
        );
    }

    /// Takes all counted blocks if as many have ended.
    fn take_ended(&mut self) -> Vec<Block> {
        if self.unrecognised == 0 || self.unrecognised < self.counted().count() {
            return Vec::new();
        }

        self.unrecognised = 0;
        self.open.extract_if(.., |block| block.is_counted()).collect()
    }
}
