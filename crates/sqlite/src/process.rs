//! Identifies the processes of this machine and detects when one has exited.
//!
//! A process that is merely invisible is never reported as gone, because that would free the lease
//! of a running holder. On Linux the start time distinguishes processes that had the same pid.

use std::io;

use fencelock_core::ProcessId;
use rustix::process::Pid;

use crate::platform::platform;

/// Identifies this process.
///
/// # Errors
/// On Linux, fails if `/proc` is not mounted or belongs to another pid namespace.
pub fn current() -> io::Result<ProcessId> {
    platform().current_process()
}

/// Identifies the process with this pid.
///
/// # Errors
/// Fails if there is no such process, or it is hidden (`hidepid`).
pub fn find(pid: u32) -> io::Result<ProcessId> {
    platform().find_process(pid)
}

/// Whether a process is known to have exited.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Presence {
    /// The pid is unused or, on Linux, belongs to a zombie or a later process.
    Gone,
    /// The process is running, or its state is unknown.
    PerhapsAlive,
}

/// Checks whether a process has certainly exited.
#[must_use]
pub fn presence(process: ProcessId) -> Presence {
    match i32::try_from(process.pid).ok().and_then(Pid::from_raw) {
        Some(pid) if platform().has_exited(pid, process.started) => Presence::Gone,
        _ => Presence::PerhapsAlive,
    }
}

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use super::*;

    #[test]
    fn start_time_distinguishes_processes_with_one_pid_on_linux() {
        let own = current().expect("/proc lists this process");
        assert_eq!(presence(own), Presence::PerhapsAlive);
        let earlier = ProcessId { started: own.started - 1, ..own };
        assert_eq!(presence(earlier), Presence::Gone);
    }

    #[test]
    fn invalid_pid_is_not_reported_as_exited() {
        for pid in [0, u32::MAX] {
            assert_eq!(presence(ProcessId { pid, started: 1 }), Presence::PerhapsAlive);
        }
    }

    #[test]
    fn exited_child_is_gone_before_it_is_reaped_on_linux() {
        let mut child = std::process::Command::new("cat")
            .stdin(std::process::Stdio::piped())
            .spawn()
            .expect("a child");
        let id = find(child.id()).expect("a running child");
        assert_eq!(presence(id), Presence::PerhapsAlive);
        drop(child.stdin.take());
        let pid = Pid::from_child(&child);
        let ended = rustix::process::WaitIdOptions::EXITED | rustix::process::WaitIdOptions::NOWAIT;
        rustix::process::waitid(rustix::process::WaitId::Pid(pid), ended).expect("the child exits");
        assert_eq!(presence(id), Presence::Gone, "a zombie");
        child.wait().expect("the child is reaped");
        assert_eq!(presence(id), Presence::Gone);
    }
}
