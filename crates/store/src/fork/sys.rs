//! Registers the fork handlers, and replaces descriptors in the child.
#![allow(unsafe_code)]

use std::{
    os::fd::RawFd,
    sync::atomic::{AtomicBool, Ordering},
};

/// Registers the handlers on first use. Concurrent threads may each do so, which the handlers
/// tolerate. A `Once` could be left locked by the very fork that it is meant to prepare for.
pub(super) fn register_handlers() {
    static REGISTERED: AtomicBool = AtomicBool::new(false);

    if !REGISTERED.load(Ordering::Acquire) {
        // SAFETY: the handlers are safe functions, and the child's is async-signal-safe.
        let error = unsafe {
            libc::pthread_atfork(
                Some(super::before_fork),
                Some(super::in_parent),
                Some(super::in_child),
            )
        };
        if error == 0 {
            REGISTERED.store(true, Ordering::Release);
        }
    }
}

/// Makes each descriptor refer to an unconnected socket, unless none can be created.
pub(super) fn disconnect(descriptors: impl Iterator<Item = RawFd>) {
    // SAFETY: these calls take no pointers and are async-signal-safe. Each descriptor belongs to a
    // `CloseOnFork`, and stays open for its owner to close.
    unsafe {
        let dead = libc::socket(libc::AF_UNIX, libc::SOCK_STREAM, 0);
        if dead == -1 {
            return;
        }

        for descriptor in descriptors {
            libc::dup2(dead, descriptor);
            libc::fcntl(descriptor, libc::F_SETFD, libc::FD_CLOEXEC);
        }
        libc::close(dead);
    }
}
