//! Lets a child of `fork` create its own clients, whatever the parent's other threads were doing.
//!
//! Only the forking thread exists in the child, so a lock that another thread held stays locked.
//!
//! | State | Protection |
//! |---|---|
//! | A static mutex | [`PerProcess`] gives the child a new one. |
//! | A static that is computed once | [`Lazy`] never waits for another thread. |
//! | Locks in SQLite, libc and the standard library | A fork waits for each [`Delay`] to end. |
//! | A descriptor that other processes can observe | [`CloseOnFork`] closes it in the child. |
//!
//! The last two use `pthread_atfork`. `posix_spawn` runs no handlers and needs none.

mod delay;
mod descriptors;
mod statics;

pub(crate) use self::delay::{delay_for_authorities, delay_for_pool};
pub use self::{
    delay::{
        Delay, SqliteDelay, delay, delay_for_lookup, delay_for_sqlite, delay_until_thread_ends,
        spawn,
    },
    descriptors::{CloseOnFork, connect_tcp, connect_unix},
    statics::{Lazy, PerProcess},
};
use crate::rt::sys;

fn register_handlers() {
    sys::at_fork(before_fork, in_parent, in_child);
}

extern "C" fn before_fork() {
    delay::close_gates();
    descriptors::note_parent();
}

extern "C" fn in_parent() {
    delay::open_gates();
}

/// This must be async-signal-safe.
extern "C" fn in_child() {
    descriptors::close_inherited();
    delay::reset_gates();
}
