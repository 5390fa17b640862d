//! Everything in this crate that differs between operating systems.
//!
//! Linux has its own implementation; macOS uses the portable one. To test the portable one on
//! Linux, set `TEST_FENCELOCK_PORTABLE`. Release builds ignore that variable.

#[cfg(target_os = "linux")]
mod linux;
#[cfg(target_os = "macos")]
mod macos;
mod portable;

use std::fmt::Debug;
use std::io;
use std::os::fd::{BorrowedFd, OwnedFd, RawFd};
use std::process::Command;

use rustix::process::{Pid, Signal};
use rustix::time::{ClockId, Timespec};

use super::status::Status;
use super::sys::ChildSetup;
use super::tree::{Lineage, Tree};

/// The clock that keeps counting during suspend. On macOS, the monotonic clock does.
pub(super) const BOOTTIME: ClockId = cfg_select! {
    target_os = "linux" => { ClockId::Boottime }
    _ => { ClockId::Monotonic }
};

/// The operating system services that supervising a command needs.
pub(super) trait Platform {
    /// Starts `command` in its own process group, registered with the watchdog.
    fn spawn(&self, command: Command, setup: ChildSetup) -> io::Result<Box<dyn Monitor>>;

    /// Starts tracking a command that has not been reaped, and its descendants.
    fn tree(&self, lineage: Lineage) -> Box<dyn Tree>;

    /// Redirects `signals` to a non-blocking descriptor. Call it once, before starting any thread.
    fn catch_signals(&self, signals: &[Signal]) -> io::Result<OwnedFd>;

    /// Reads the next signal from that descriptor, skipping those that this process sent itself.
    fn read_signal(&self, source: BorrowedFd<'_>) -> io::Result<Option<Signal>>;

    /// Returns a descriptor that becomes readable at `at`, or `None` if the caller has to poll.
    fn timer(&self, clock: ClockId, at: Timespec) -> Option<OwnedFd>;

    /// Returns the parent of a process.
    fn parent_of(&self, pid: Pid) -> Option<Pid>;

    /// Returns the start time of a process, as the embedded store records it.
    fn start_time(&self, pid: Pid) -> Option<u64>;

    /// Fails if another thread is known to be able to take the wrapper's signals.
    fn check_threads(&self) -> io::Result<()>;

    /// Fails if the system lacks a feature that [`Platform::spawn`] needs.
    fn check_can_supervise(&self) -> io::Result<()>;

    /// Names the watchdog process, and closes its descriptors above 2 except those in `keep`.
    fn become_watchdog(&self, keep: [RawFd; 2]);

    /// Prevents this process from dumping core.
    fn disable_core_dumps(&self);
}

/// Reports what happens to a running command. The wrapper receives SIGCHLD after each change.
pub(super) trait Monitor: Debug {
    /// Returns the command and its ancestors.
    fn lineage(&self) -> Lineage;

    /// Returns the changes since the last call, oldest first.
    fn changes(&mut self) -> io::Result<Vec<Change>>;

    /// Cleans up after a command that has ended. Its remaining descendants are no longer tracked.
    fn finish(&mut self) -> io::Result<()>;
}

/// An event reported by a [`Monitor`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Change {
    /// The signal with this number suspended the command.
    Stopped(i32),
    Continued,
    Ended(Status),
    /// The reaper received this signal, for example from `kill $PPID`.
    Relayed(Signal),
    /// The reaper was killed before the command ended.
    ReaperDied,
}

/// Returns the implementation for this system.
pub(super) fn platform() -> &'static dyn Platform {
    #[cfg(target_os = "linux")]
    if !cfg!(debug_assertions) || std::env::var_os("TEST_FENCELOCK_PORTABLE").is_none() {
        return &linux::Linux;
    }
    &portable::Portable
}

/// Returns the parent of a process.
pub(crate) fn parent_of(pid: u32) -> Option<u32> {
    let raw = i32::try_from(pid).ok()?;
    let pid = Pid::from_raw(raw)?;
    let parent = platform().parent_of(pid)?;
    u32::try_from(parent.as_raw_pid()).ok()
}

/// Returns the start time of a process, as the embedded store records it.
pub(crate) fn start_time(pid: Pid) -> Option<u64> {
    platform().start_time(pid)
}

/// Lets `edit` change the arguments that `ps` shows, each of which ends in NUL. Call it before
/// starting any thread. It does nothing if the system does not say where they are.
pub(crate) fn edit_command_line(edit: fn(&mut [u8])) {
    cfg_select! {
        target_os = "linux" => { linux::edit_command_line(edit); }
        target_os = "macos" => { macos::edit_command_line(edit); }
        _ => { let _ = edit; }
    }
}
