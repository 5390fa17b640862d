//! Changes the command line that other processes see.
//!
//! A helper inherits the wrapper's arguments, which name the job. `pkill -9 -f JOB` would then kill
//! the very processes that must stop the job's descendants.

use std::ffi::CStr;
use std::{fs, ptr, slice};

use crate::child::platform::linux::tree::fields_after_name;

/// The memory that the kernel shows as this process's arguments. It is never empty.
#[derive(Clone, Copy)]
pub(in crate::child) struct CommandLine {
    start: usize,
    length: usize,
}

impl CommandLine {
    /// Returns `None` if the kernel withholds the addresses, as an emulated one may. This allocates.
    pub(in crate::child) fn find() -> Option<Self> {
        const FIELDS_BEFORE_ARG_START: usize = 45;

        let stat = fs::read("/proc/self/stat").ok()?;
        let mut fields = fields_after_name(&stat)?.skip(FIELDS_BEFORE_ARG_START);
        let start: usize = fields.next()?.parse().ok()?;
        let end: usize = fields.next()?.parse().ok()?;

        if start == 0 || end <= start {
            return None;
        }
        Some(Self { start, length: end - start })
    }

    /// Passes the arguments, each of which ends in NUL, to `edit`. Call it before starting a thread.
    pub(in crate::child) fn edit(self, edit: impl FnOnce(&mut [u8])) {
        let start = ptr::with_exposed_provenance_mut::<u8>(self.start);

        // SAFETY: as in `replace`.
        edit(unsafe { slice::from_raw_parts_mut(start, self.length) });
    }

    /// Overwrites the arguments with as much of `name` as fits. Only for forked helpers.
    pub(in crate::child) fn replace(self, name: &CStr) {
        // Without a final NUL, the kernel would go on to show the environment.
        let shown = name.count_bytes().min(self.length - 1);
        let start = ptr::with_exposed_provenance_mut::<u8>(self.start);

        // SAFETY: the range is part of the initial stack, which stays mapped and writable. The standard
        // library only hands out copies of it, and a new child has no other thread that could read it.
        unsafe {
            ptr::write_bytes(start, 0, self.length);
            ptr::copy_nonoverlapping(name.as_ptr().cast(), start, shown);
        }
    }
}
