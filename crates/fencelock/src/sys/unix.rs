//! The process and the SQLite store on Unix.
#![allow(unsafe_code)]

use std::sync::Arc;

use fencelock_core::ProcessId;
use fencelock_store::Store;

use crate::types::Error;

/// The forms of URL that need no network, for error messages.
pub(crate) const LOCAL_URLS: &str = "redis+unix:///path, sqlite:path, memory:";

/// What to do about a SQLite URL that cannot be used.
pub(crate) const SQLITE_ADVICE: &str = "use sqlite:path or sqlite:/absolute/path";

pub(super) fn host_name() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}

/// Runs `hook` when `main` returns or `exit` is called. Returns `false` if there is no room for it.
pub(crate) fn at_exit(hook: extern "C" fn()) -> bool {
    // SAFETY: `hook` is a safe function, and a panic in it aborts instead of unwinding into C.
    unsafe { libc::atexit(hook) == 0 }
}

/// Returns `false`, because every thread runs until the exit hooks have returned.
pub(crate) fn other_threads_are_gone() -> bool {
    false
}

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

#[cfg(feature = "sqlite")]
pub(crate) fn open_sqlite(path: &str) -> Result<Arc<dyn Store>, Error> {
    let store = fencelock_sqlite::SqliteStore::open(path).map_err(Error::from_store)?;
    Ok(Arc::new(store))
}

#[cfg(not(feature = "sqlite"))]
pub(crate) fn open_sqlite(_: &str) -> Result<Arc<dyn Store>, Error> {
    Err(Error::config("SQLite support is not compiled in; enable the `sqlite` feature"))
}
