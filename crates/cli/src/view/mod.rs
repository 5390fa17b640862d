//! Prints locks as JSON lines or as text. No other module writes to standard output.
//!
//! Holder metadata is untrusted: control characters are removed from text and escaped in JSON.

mod holders;
mod record;
mod text;

pub(crate) use holders::{
    Entry, any_unattended, count_holders, describe_holders, find_holder, is_held_by,
};
pub(crate) use record::{HolderRecord, Record, escape_invisible, millis, rfc3339};
pub(crate) use text::{list, show, show_free};

use std::io::{self, Write};

use crate::base::failure::Failure;

/// Writes and flushes standard output. A broken pipe fails silently with the code of SIGPIPE.
pub(crate) fn print(text: &str) -> Result<(), Failure> {
    try_print(text).map_err(|error| match error.kind() {
        io::ErrorKind::BrokenPipe => Failure::silent(SIGPIPE_CODE),
        _ => Failure::internal(format!("can't write the output: {error}")),
    })
}

/// Writes and flushes standard output, and leaves error handling to the caller.
pub(crate) fn try_print(text: &str) -> io::Result<()> {
    if crate::base::sys::output_was_closed() {
        return Err(io::Error::other("standard output is closed"));
    }

    let mut output = io::stdout().lock();
    output.write_all(text.as_bytes())?;
    output.flush()
}

/// 128 + SIGPIPE.
const SIGPIPE_CODE: u8 = 141;
