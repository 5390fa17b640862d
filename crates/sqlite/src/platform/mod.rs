//! Everything in this crate that differs between operating systems.
//!
//! Linux has its own implementation; macOS uses the portable one. To test the portable one on
//! Linux, set `TEST_FENCELOCK_PORTABLE`. Release builds ignore that variable.

#[cfg(target_os = "linux")]
mod linux;
mod portable;
#[cfg(target_os = "linux")]
mod proc_locks;
mod sys;

use std::{
    io,
    os::fd::OwnedFd,
    path::{Path, PathBuf},
};

use fencelock_core::ProcessId;
use rustix::process::Pid;

pub(crate) use self::sys::{RangeLocks, chmod_no_follow};

/// The operating system services that the store needs.
pub(crate) trait Platform {
    /// Returns the UUID of the current boot, as text.
    fn boot_id(&self) -> io::Result<String>;

    /// Identifies this process's `time` or `pid` namespace.
    fn namespace(&self, kind: &str) -> Option<u64>;

    /// Identifies this process.
    fn current_process(&self) -> io::Result<ProcessId>;

    /// Identifies a running process.
    fn find_process(&self, pid: u32) -> io::Result<ProcessId>;

    /// Returns `true` only if the process has certainly exited.
    fn has_exited(&self, pid: Pid, started: u64) -> bool;

    /// Describes the file system at `path` if its locks or shared memory may not work.
    fn untrusted_file_system(&self, path: &Path) -> io::Result<Option<String>>;

    /// Returns whether this file is mounted on its own.
    fn is_mounted_file(&self, path: &Path) -> bool;

    /// Lists the open files of the visible processes that have a lock on this inode number.
    fn files_of_lockers(&self, inode: u64) -> Vec<PathBuf>;

    /// Returns the most reliable kind of byte-range lock available.
    fn range_locks(&self) -> RangeLocks;

    /// Returns the shortest path to an open folder, for use in socket addresses.
    fn short_path(&self, folder: &OwnedFd, path: &Path) -> PathBuf;

    /// Returns a non-blocking descriptor that is readable after a path is moved or removed.
    fn watch_removal(&self, paths: &[&Path]) -> io::Result<OwnedFd>;
}

/// Returns the implementation for this system.
pub(crate) fn platform() -> &'static dyn Platform {
    #[cfg(target_os = "linux")]
    if !cfg!(debug_assertions) || std::env::var_os("TEST_FENCELOCK_PORTABLE").is_none() {
        return &linux::Linux;
    }
    &portable::Portable
}
