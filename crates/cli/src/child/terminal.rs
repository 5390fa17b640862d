//! Lends the terminal to the command's process group, and reclaims it.
//!
//! The command can read the terminal only in the foreground, where it also receives `^C` and `^Z`.
//! It starts there if standard input and output are both the terminal. In a pipeline such as `run
//! .. | less`, another process may be the reader, so the terminal is lent only once the command is
//! suspended for using it. TTOU must be blocked (`signals.rs`).

use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd, RawFd};

use rustix::fs::{Mode, OFlags};
use rustix::io::Errno;
use rustix::process::{Pid, getpid};
use rustix::termios::{isatty, tcgetpgrp, tcsetpgrp};

use super::sys;

/// Returns whether another process group has the terminal on standard input.
pub(crate) fn is_in_background() -> bool {
    tcgetpgrp(rustix::stdio::stdin()).is_ok_and(|group| Some(group) != sys::group_of(getpid()))
}

/// The controlling terminal of this session.
#[derive(Debug)]
pub(super) struct Terminal {
    fd: OwnedFd,
    lent: bool,
    lend_at_start: bool,
}

impl Terminal {
    /// The terminal, if a standard stream is one and the session has it.
    pub(super) fn open() -> Option<Self> {
        let input = isatty(rustix::stdio::stdin());
        let output = isatty(rustix::stdio::stdout());
        if !input && !output && !isatty(rustix::stdio::stderr()) {
            return None;
        }

        let flags = OFlags::RDWR | OFlags::NOCTTY | OFlags::CLOEXEC;
        let fd = rustix::fs::open("/dev/tty", flags, Mode::empty()).ok()?;
        let lend_at_start = input && output && is_foreground(fd.as_fd());
        Some(Self { fd, lent: false, lend_at_start })
    }

    /// The descriptor, if the command is to start in the foreground: it takes the terminal itself,
    /// before it is executed.
    pub(super) fn lend_at_start(&mut self) -> Option<RawFd> {
        self.lent = self.lend_at_start;
        if self.lend_at_start { Some(self.fd.as_raw_fd()) } else { None }
    }

    /// Whether our own group is in the foreground.
    pub(super) fn is_ours(&self) -> bool {
        is_foreground(self.fd.as_fd())
    }

    /// Whether the command's group has, or had, the terminal.
    pub(super) fn is_lent(&self) -> bool {
        self.lent
    }

    /// Puts `group` in the foreground.
    pub(super) fn lend(&mut self, group: Pid) -> io::Result<()> {
        self.lent = true;
        Ok(tcsetpgrp(self.fd.as_fd(), group)?)
    }

    /// Returns the wrapper's group to the foreground if the terminal was lent.
    pub(super) fn reclaim(&self) {
        if self.lent
            && !self.is_ours()
            && let Some(group) = sys::group_of(getpid())
        {
            // A terminal that was hung up needs no taking back.
            let _ = tcsetpgrp(self.fd.as_fd(), group);
        }
    }
}

/// Returns whether the wrapper's group is in the foreground.
///
/// If neither group is visible in this pid namespace (`unshare --pid` without a new session), they
/// count as equal. The command gets the terminal, and the outer shell reclaims it.
fn is_foreground(terminal: BorrowedFd<'_>) -> bool {
    let front = match tcgetpgrp(terminal) {
        Ok(group) => Some(group),
        // rustix returns this error for group 0.
        Err(Errno::OPNOTSUPP) => None,
        Err(_) => return false,
    };
    front == sys::group_of(getpid())
}
