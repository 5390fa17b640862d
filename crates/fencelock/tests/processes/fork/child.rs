//! Runs a closure in a forked child.

use std::panic::{AssertUnwindSafe, catch_unwind};

/// A child that hangs is killed by `SIGALRM` after this many seconds.
const LIMIT: u32 = 90;

/// A running child.
pub(crate) struct Forked(libc::pid_t);

/// Forks. The child runs `body` and then exits normally, so the exit hooks run too.
pub(crate) fn fork(body: impl FnOnce()) -> Forked {
    // SAFETY: the child never returns to the caller, and a lock that it inherits can only hang it.
    let pid = unsafe { libc::fork() };
    assert!(pid >= 0, "fork failed");
    if pid > 0 {
        return Forked(pid);
    }
    // SAFETY: this only sets a timer.
    unsafe { libc::alarm(LIMIT) };
    std::process::exit(i32::from(catch_unwind(AssertUnwindSafe(body)).is_err()))
}

impl Forked {
    /// Waits for the child, and panics if it panicked or hung.
    #[track_caller]
    pub(crate) fn join(self) {
        let mut status = 0;
        // SAFETY: `status` outlives the call.
        assert_eq!(unsafe { libc::waitpid(self.0, &raw mut status, 0) }, self.0);
        assert!(libc::WIFEXITED(status), "the child got signal {}", libc::WTERMSIG(status));
        assert_eq!(libc::WEXITSTATUS(status), 0, "the child panicked");
    }
}
