//! An environment that a child can complete with its pid between fork and exec.

use std::collections::BTreeMap;
use std::ffi::{OsString, c_char};
use std::io::{self, Write as _};
use std::sync::atomic::AtomicPtr;

/// Room for the digits of any pid, and the terminating NUL.
const PID_BYTES: usize = 11;

/// A prepared replacement for the C library's `environ`.
#[derive(Debug)]
pub(in crate::child) struct Environ {
    /// `NAME=value` strings, each ending in NUL.
    entries: Vec<Vec<u8>>,
    /// The entries from this index on end in [`PID_BYTES`] zeros.
    first_pid_entry: usize,
    /// One slot per entry and a final null. `AtomicPtr` has a pointer's layout, and is `Send`.
    pointers: Vec<AtomicPtr<c_char>>,
}

impl Environ {
    /// Prepares `variables`, plus `pid_variables` with the child's pid as their value.
    pub(in crate::child) fn new(
        variables: &BTreeMap<OsString, OsString>,
        pid_variables: &[&str],
    ) -> Self {
        let mut entries = Vec::with_capacity(variables.len() + pid_variables.len());
        for (name, value) in variables {
            entries.push([name.as_encoded_bytes(), b"=", value.as_encoded_bytes(), b"\0"].concat());
        }
        for name in pid_variables {
            entries.push([name.as_bytes(), b"=", &[0; PID_BYTES]].concat());
        }

        let length_with_null = entries.len() + 1;
        let pointers = (0..length_with_null).map(|_| AtomicPtr::default()).collect();
        Self { entries, first_pid_entry: variables.len(), pointers }
    }

    /// Makes this the environment of the process, without allocating.
    ///
    /// # Safety
    /// The process must have one thread, and exec or exit before `self` is dropped.
    pub(super) unsafe fn install(&mut self) -> io::Result<()> {
        for entry in self.entries.iter_mut().skip(self.first_pid_entry) {
            if let Some(room) = entry.last_chunk_mut::<PID_BYTES>() {
                write!(room.as_mut_slice(), "{}", std::process::id())?;
            }
        }

        for (pointer, entry) in self.pointers.iter_mut().zip(&mut self.entries) {
            *pointer.get_mut() = entry.as_mut_ptr().cast();
        }

        // SAFETY: the array ends in null, and the caller keeps it alive and excludes other readers.
        unsafe { *location() = self.pointers.as_mut_ptr().cast() };
        Ok(())
    }
}

#[cfg(target_os = "macos")]
fn location() -> *mut *mut *mut c_char {
    // SAFETY: the function has no precondition.
    unsafe { libc::_NSGetEnviron() }
}

#[cfg(not(target_os = "macos"))]
fn location() -> *mut *mut *mut c_char {
    unsafe extern "C" {
        static mut environ: *mut *mut c_char;
    }
    &raw mut environ
}
