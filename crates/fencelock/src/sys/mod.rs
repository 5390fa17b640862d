//! What differs between systems: this process's identity, its exit, and the SQLite store.

#[cfg(unix)]
mod unix;
#[cfg(windows)]
mod windows;

#[cfg(unix)]
use self::unix as system;
#[cfg(windows)]
use self::windows as system;
pub(crate) use system::{
    LOCAL_URLS, SQLITE_ADVICE, at_exit, open_sqlite, other_threads_are_gone, this_process,
};

/// The POSIX maximum, which fits the 1 KiB metadata limit.
const LONGEST_HOST_NAME: usize = 255;

/// Returns the name of this machine, for holder metadata.
pub(crate) fn host_name() -> Option<String> {
    let name = system::host_name();
    if name.is_empty() {
        return None;
    }
    Some(name.chars().take(LONGEST_HOST_NAME).collect())
}
