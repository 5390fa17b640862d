//! The runtime that performs a process's I/O, and the choice of the thread that drives it.
//!
//! The runtime has a thread of its own. Each reply then wakes two threads, that one and the caller,
//! and the second switch can cost more than a nearby server does. A caller whose operation is the
//! only one therefore drives the runtime itself while it waits, and the runtime's thread rests.
//!
//! That thread goes on resting while such calls keep coming. It resumes as soon as any other
//! operation needs it, and otherwise after a [`REST`] without a new call. Background work, such as
//! the clean-up after a cancellation, can thus be delayed by twice that time. Renewals never are,
//! because the library has another thread for them.

use std::{
    io,
    sync::{Arc, Condvar, Mutex},
    thread,
    time::Duration,
};

use fencelock::store::rt::IgnorePoison;
use tokio::{
    runtime::{Builder, Handle},
    sync::Notify,
};

use crate::{caller::ThreadId, process::locked};

const REST: Duration = Duration::from_millis(5);

pub(crate) struct Runtime {
    tokio: tokio::runtime::Runtime,
    state: Mutex<State>,
    /// Asks the runtime's thread to rest.
    relieved: Notify,
    /// Ends its rest.
    needed: Condvar,
}

#[derive(Default)]
struct State {
    /// The number of operations that rely on the runtime's thread.
    dependants: usize,
    /// The calling thread that is driving the runtime.
    caller: Option<ThreadId>,
    /// Whether a caller has begun to drive since the runtime's thread last looked.
    is_in_demand: bool,
    is_resting: bool,
}

impl Runtime {
    /// Creates a runtime, and starts its thread. The thread never stops.
    pub(crate) fn start() -> io::Result<Arc<Self>> {
        let runtime = Arc::new(Self {
            tokio: Builder::new_current_thread().enable_all().build()?,
            state: Mutex::default(),
            relieved: Notify::new(),
            needed: Condvar::new(),
        });

        let own = Arc::clone(&runtime);
        thread::Builder::new().name("fencelock-io".to_owned()).spawn(move || {
            loop {
                own.tokio.block_on(own.relieved.notified());
                own.rest();
            }
        })?;
        Ok(runtime)
    }

    pub(crate) fn handle(&self) -> &Handle {
        self.tokio.handle()
    }

    /// Drives the runtime on this thread until `wait` completes, and returns `true`. Returns `false`
    /// at once if another operation is in progress.
    pub(crate) fn try_drive(&self, wait: impl Future<Output = ()>) -> bool {
        let mut state = locked(&self.state);
        if state.caller.is_some() || state.dependants > 0 {
            return false;
        }

        state.caller = Some(ThreadId::current());
        state.is_in_demand = true;
        if !state.is_resting {
            self.relieved.notify_one();
        }
        drop(state);

        // Of the threads in `block_on`, one drives the runtime, and another takes over when it leaves.
        self.tokio.block_on(wait);
        locked(&self.state).caller = None;
        true
    }

    /// Returns `true` if this thread is in a C signal handler that has interrupted its own
    /// [`try_drive`](Self::try_drive). No I/O can then complete until that handler returns.
    pub(crate) fn is_interrupted(&self) -> bool {
        locked(&self.state).caller == Some(ThreadId::current())
    }

    /// Keeps the runtime's thread from resting until the result is dropped.
    pub(crate) fn depend(&'static self) -> Dependant {
        let mut state = locked(&self.state);
        state.dependants += 1;
        if state.is_resting {
            self.needed.notify_one();
        }
        Dependant(self)
    }

    fn rest(&self) {
        let mut state = locked(&self.state);
        state.is_resting = true;

        while state.is_in_demand && state.dependants == 0 {
            state.is_in_demand = false;
            let is_unneeded = |state: &mut State| state.dependants == 0;
            (state, _) = self.needed.wait_timeout_while(state, REST, is_unneeded).ignore_poison();
        }
        state.is_resting = false;
    }
}

/// An operation that relies on the runtime's thread.
pub(crate) struct Dependant(&'static Runtime);

impl Drop for Dependant {
    fn drop(&mut self) {
        locked(&self.0.state).dependants -= 1;
    }
}
