//! Changes the command line that other processes see on macOS.
#![allow(unsafe_code)]

use std::os::unix::ffi::OsStrExt;
use std::{env, slice};

pub(in crate::child::platform) fn edit_command_line(edit: impl FnOnce(&mut [u8])) {
    let length = env::args_os().map(|argument| argument.as_bytes().len() + 1).sum();

    // SAFETY: the kernel puts the arguments one after the other on the initial stack, which stays
    // mapped and writable. The standard library only hands out copies, and no other thread runs.
    let arguments = unsafe {
        let first = **libc::_NSGetArgv();
        slice::from_raw_parts_mut(first.cast::<u8>(), length)
    };
    edit(arguments);
}
