//! The identity of this process, used in holder metadata and for process binding in SQLite.

use fencelock_core::ProcessId;

pub(crate) fn host_name() -> Option<String> {
    let name = rustix::system::uname();
    let name = name.nodename().to_string_lossy();
    if name.is_empty() {
        return None;
    }
    Some(name.chars().take(LONGEST_HOST_NAME).collect())
}

/// The POSIX maximum, which fits the 1 KiB metadata limit.
const LONGEST_HOST_NAME: usize = 255;

/// Returns this process's ID and start time, if the system provides them.
#[cfg(feature = "sqlite")]
pub(crate) fn this_process() -> Option<ProcessId> {
    fencelock_sqlite::process::current().ok()
}

/// Only the SQLite store can observe processes.
#[cfg(not(feature = "sqlite"))]
pub(crate) fn this_process() -> Option<ProcessId> {
    None
}
