//! Starts the command: in its own group, watched by the watchdog before its first instruction.
//!
//! ```text
//!   wrapper        child (after fork)                            watchdog
//!     | deadline -------------------------------------------------> |
//!     | fork ------> start the reaper (Linux), setpgid              |
//!     |                | hello(pid) --------------------------------> |
//!     |                | <------------------------------- watched     |
//!     |              take the terminal, reset signals                |
//!     | <-- ok ----- exec                                            |
//! ```
//!
//! The command inherits the standard streams and any other descriptors that the wrapper was given,
//! such as a job server's. It inherits none that the wrapper opened.

use std::error::Error;
use std::ffi::OsString;
use std::fmt;
use std::io;
use std::os::fd::AsRawFd;
use std::path::Path;
use std::process::Command;

use rustix::io::Errno;
use rustix::process::Pid;

use super::activation;
use super::clock::Deadline;
use super::platform::{Monitor, platform};
use super::sys::{self, ChildSetup};
use super::terminal::Terminal;
use super::watchdog::Watchdog;

/// The running command; `supervise` takes it from here. It is killed if this process ends.
#[derive(Debug)]
#[must_use = "the command runs and must be supervised"]
pub(crate) struct Child {
    pub(super) pid: Pid,
    pub(super) monitor: Box<dyn Monitor>,
    pub(super) terminal: Option<Terminal>,
}

impl Child {
    /// Returns the pid, which is also the id of the process group.
    #[allow(dead_code)] // Only `examples/child_driver.rs` calls this.
    pub(crate) fn pid(&self) -> Pid {
        self.pid
    }
}

/// Why the command did not start.
#[derive(Debug)]
pub(crate) struct SpawnError {
    program: OsString,
    kind: SpawnErrorKind,
    source: io::Error,
}

/// The kinds of [`SpawnError`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SpawnErrorKind {
    /// There is no such command: 127.
    NotFound,
    /// There is a file, but it can't be executed: 126.
    NotExecutable,
    /// The watchdog could not register it, or system resources ran out: 70.
    Internal,
}

/// Starts `command`, to be killed at `kill_at` unless the watchdog receives a new deadline.
///
/// The environment is what `command` says; its standard streams are the wrapper's own. Blocks until
/// the command is executed, which takes about a millisecond.
///
/// # Errors
/// [`SpawnError`] says whether there is no such command (127), it can't be executed (126), or it
/// could not be protected (70). Nothing runs then.
pub(crate) fn spawn(
    mut command: Command,
    watchdog: &mut Watchdog,
    kill_at: Option<Deadline>,
) -> Result<Child, SpawnError> {
    let program = command.get_program().to_os_string();
    let fail = |kind, source| SpawnError { program: program.clone(), kind, source };
    let internal = |source| fail(SpawnErrorKind::Internal, source);

    watchdog.ready().map_err(internal)?;
    watchdog.kill_at(kill_at).map_err(internal)?;

    let mut terminal = Terminal::open();
    let hello_socket = watchdog.hello_socket().map_err(internal)?;
    let lent_terminal = terminal.as_mut().and_then(Terminal::lend_at_start);
    let environ = activation::redirect(&mut command);
    let setup = ChildSetup {
        control_socket: watchdog.control().as_raw_fd(),
        hello_socket: hello_socket.as_raw_fd(),
        terminal: lent_terminal,
        environ,
    };

    let started = platform().spawn(command, setup);
    watchdog.finish_registration();

    match started {
        Ok(monitor) => Ok(Child { pid: monitor.lineage().command, monitor, terminal }),
        Err(error) => {
            if let Some(terminal) = &mut terminal {
                terminal.reclaim();
            }
            watchdog.disarm();
            Err(fail(kind_of(&error), error))
        }
    }
}

impl SpawnError {
    #[allow(dead_code)] // Only `examples/child_driver.rs` calls this.
    pub(crate) fn kind(&self) -> SpawnErrorKind {
        self.kind
    }

    pub(crate) fn exit_code(&self) -> u8 {
        match self.kind {
            SpawnErrorKind::NotFound => 127,
            SpawnErrorKind::NotExecutable => 126,
            SpawnErrorKind::Internal => 70,
        }
    }
}

impl fmt::Display for SpawnError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let program = self.program.to_string_lossy();
        let program = program.escape_debug();
        let has_path = self.program.to_string_lossy().contains('/');
        let has_unknown_format = Errno::from_io_error(&self.source) == Some(Errno::NOEXEC);

        match self.kind {
            SpawnErrorKind::NotFound if has_path && Path::new(&self.program).exists() => {
                write!(f, "cannot run {program}: its interpreter or loader is missing")
            }
            SpawnErrorKind::NotFound => write!(f, "cannot run {program}: command not found"),
            // glibc passes such a file to a shell, but musl does not.
            SpawnErrorKind::NotExecutable if has_unknown_format => write!(
                f,
                "cannot run {program}: a script needs a first line such as `#!/bin/sh`, and a \
                 binary must be built for this machine"
            ),
            SpawnErrorKind::NotExecutable => {
                write!(f, "cannot run {program}: not executable")
            }
            SpawnErrorKind::Internal => {
                write!(f, "cannot start {program} under supervision")
            }
        }
    }
}

impl Error for SpawnError {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        Some(&self.source)
    }
}

/// Classifies an error from fork, the child's set-up or exec, which share one channel.
fn kind_of(error: &io::Error) -> SpawnErrorKind {
    let Some(raw) = error.raw_os_error() else {
        // The only error without an OS code is a NUL byte in an argument.
        return SpawnErrorKind::NotExecutable;
    };

    let no_room = [Errno::NOMEM, Errno::AGAIN, Errno::MFILE, Errno::NFILE];
    let lacks_resources = no_room.iter().any(|errno| errno.raw_os_error() == raw);
    if raw == Errno::NOENT.raw_os_error() {
        SpawnErrorKind::NotFound
    } else if sys::HANDSHAKE_ERRORS.contains(&raw) || lacks_resources {
        SpawnErrorKind::Internal
    } else {
        SpawnErrorKind::NotExecutable
    }
}
