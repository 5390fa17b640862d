//! Limits the number of trials that are active at once, across all tests of the process.

use std::{
    num::NonZero,
    sync::{Condvar, Mutex},
    thread,
};

/// A trial mostly waits for timeouts. More than this would make callers time out without a fault.
const SLOTS_PER_CORE: usize = 12;

/// Bounds the threads, ports and server connections on a large machine.
const SLOTS_MAX: usize = 48;

static TAKEN: Mutex<usize> = Mutex::new(0);
static FREED: Condvar = Condvar::new();

/// The right to be active, which ends on drop.
#[derive(Debug)]
pub(crate) struct Slot(());

impl Slot {
    /// Waits for a free slot.
    pub(crate) fn take() -> Self {
        let cores = thread::available_parallelism().map_or(1, NonZero::get);
        let slots = (cores * SLOTS_PER_CORE).min(SLOTS_MAX);

        let taken = TAKEN.lock().expect("not poisoned");
        let mut taken = FREED.wait_while(taken, |taken| *taken >= slots).expect("not poisoned");
        *taken += 1;
        Self(())
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        *TAKEN.lock().expect("not poisoned") -= 1;
        FREED.notify_one();
    }
}
