//! The process on Windows, which has no SQLite store.
//!
//! [`ExitProcess`] first kills the other threads, with any locks that they hold, and then lets each
//! DLL run its exit hooks. That affects this crate in a DLL, such as a Python module, and in a program
//! that calls `std::process::exit`. A thread that never ends by itself shows when it has happened.
//!
//! [`ExitProcess`]: https://learn.microsoft.com/windows/win32/api/processthreadsapi/nf-processthreadsapi-exitprocess
#![allow(unsafe_code)]

use std::{
    os::windows::io::AsRawHandle as _,
    sync::{Arc, OnceLock},
    thread::{self, JoinHandle},
};

use fencelock_core::ProcessId;
use fencelock_store::{
    Store,
    fork::{self, PerProcess},
};
use windows_sys::Win32::{
    Foundation::{STILL_ACTIVE, WAIT_TIMEOUT},
    System::{
        SystemInformation::{ComputerNamePhysicalDnsHostname, GetComputerNameExW},
        Threading::{GetExitCodeThread, WaitForSingleObject},
    },
};

use super::LONGEST_HOST_NAME;
use crate::types::Error;

/// The forms of URL that need no network, for error messages.
pub(crate) const LOCAL_URLS: &str = "memory:";

/// What to do about a SQLite URL that cannot be used.
pub(crate) const SQLITE_ADVICE: &str = "the SQLite store is not available on Windows; use a \
    redis:// or postgres:// URL, or memory: for locks that are private to this client";

/// A thread that only the exit of the process ends.
static WITNESS: PerProcess<OnceLock<JoinHandle<()>>> = PerProcess::new();

/// Returns the name that `hostname` prints. `COMPUTERNAME` is in capitals, and cut to 15 bytes.
pub(super) fn host_name() -> String {
    let mut name = [0; LONGEST_HOST_NAME + 1];
    let mut length = u32::try_from(name.len()).unwrap_or(0);

    // SAFETY: the call writes at most `length` characters, which is the size of `name`.
    let status = unsafe {
        GetComputerNameExW(ComputerNamePhysicalDnsHostname, name.as_mut_ptr(), &raw mut length)
    };
    match name.get(..length as usize) {
        Some(name) if status != 0 => String::from_utf16_lossy(name),
        _ => String::new(),
    }
}

/// Runs `hook` at exit, and returns `false` if it cannot. Call this only once.
///
/// The hook must do nothing if [`other_threads_are_gone`].
pub(crate) fn at_exit(hook: extern "C" fn()) -> bool {
    let spawned = fork::spawn("fencelock-exit", || {
        loop {
            thread::park();
        }
    });
    let Ok(witness) = spawned else { return false };
    WITNESS.get().get_or_init(|| witness);

    // SAFETY: `hook` is a safe function, and a panic in it aborts instead of unwinding into C.
    unsafe { libc::atexit(hook) == 0 }
}

/// Returns `true` once the exit has killed the other threads. This takes no lock.
pub(crate) fn other_threads_are_gone() -> bool {
    let Some(witness) = WITNESS.get().get() else { return false };
    let thread = witness.as_raw_handle();

    // SAFETY: the static keeps the handle open.
    let is_signalled = unsafe { WaitForSingleObject(thread, 0) } != WAIT_TIMEOUT;

    // Windows guarantees the signal by now. The exit code is a precaution against an emulator that
    // signals later. Alone, it would miss an exit with 259, which is the value of `STILL_ACTIVE`.
    let mut code = 0;
    // SAFETY: the handle is open, and the call writes one integer.
    let is_read = unsafe { GetExitCodeThread(thread, &raw mut code) } != 0;
    let has_exit_code = is_read && code != STILL_ACTIVE.cast_unsigned();

    is_signalled || has_exit_code
}

/// Only the SQLite store can observe processes.
pub(crate) fn this_process() -> Option<ProcessId> {
    None
}

pub(crate) fn open_sqlite(_: &str) -> Result<Arc<dyn Store>, Error> {
    Err(Error::config(SQLITE_ADVICE))
}
