//! Writes messages to standard error, one line each, without passwords or control characters.
//!
//! Write errors are ignored and output that would block is dropped, because this thread also stops
//! the command when the lock is lost. Erasing the status line assumes that nothing else writes to
//! standard error.

use std::io::{self, IsTerminal, Write};
use std::sync::Mutex;

use fencelock::store::core::invisible::is_invisible;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use unicode_width::UnicodeWidthChar as _;

use crate::base::redact::redact;

/// The verbosity of standard error.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub(crate) enum Level {
    /// Errors only.
    Quiet,
    /// Errors, warnings and progress messages.
    #[default]
    Normal,
    /// Also lease events and the source of each setting.
    Verbose,
}

/// Standard error.
#[derive(Debug)]
pub(crate) struct Console {
    level: Level,
    terminal: bool,
    /// Whether a status line is on the terminal.
    transient: Mutex<bool>,
}

impl Console {
    pub(crate) fn new(level: Level) -> Self {
        Self { level, terminal: io::stderr().is_terminal(), transient: Mutex::new(false) }
    }

    pub(crate) fn is_terminal(&self) -> bool {
        self.terminal
    }

    pub(crate) fn wants_notices(&self) -> bool {
        self.level != Level::Quiet
    }

    pub(crate) fn wants_details(&self) -> bool {
        self.level == Level::Verbose
    }

    /// Prints an error, at every level.
    pub(crate) fn error(&self, message: &str) {
        self.line(message);
    }

    /// Prints a message, unless the level is quiet.
    pub(crate) fn notice(&self, message: &str) {
        if self.wants_notices() {
            self.line(message);
        }
    }

    /// Prints a warning, unless the level is quiet.
    pub(crate) fn warning(&self, message: &str) {
        self.notice(&format!("warning: {message}"));
    }

    /// Prints a warning at every level, for a mistake that would otherwise do harm unnoticed.
    pub(crate) fn urgent_warning(&self, message: &str) {
        self.line(&format!("warning: {message}"));
    }

    /// Prints a message if the level is verbose.
    pub(crate) fn detail(&self, message: impl FnOnce() -> String) {
        if self.wants_details() {
            self.line(&message());
        }
    }

    /// Prints a line as is, such as JSON output while the command owns standard output.
    pub(crate) fn raw_line(&self, line: &str) {
        self.write(&format!("{line}\n"), false);
    }

    /// Draws a status line that the next output replaces. Does nothing without a terminal.
    pub(crate) fn transient(&self, message: &str) {
        if !self.terminal || !self.wants_notices() {
            return;
        }

        let columns = self.columns();
        let mut width = 0;
        let mut text = String::new();
        for character in clean(message).chars() {
            width += character.width().unwrap_or(0);
            if width > columns {
                break;
            }
            text.push(character);
        }

        self.write(&text, true);
    }

    /// Erases the status line.
    pub(crate) fn clear_transient(&self) {
        self.write("", false);
    }

    fn line(&self, message: &str) {
        self.write(&format!("fencelock: {}\n", clean(&redact(message))), false);
    }

    fn write(&self, text: &str, transient: bool) {
        let Ok(mut shows_transient) = self.transient.lock() else { return };
        let erase = if *shows_transient { "\r\x1b[K" } else { "" };
        *shows_transient = transient;

        if erase.is_empty() && text.is_empty() {
            return;
        }
        if !has_room() {
            return;
        }

        // One write, so that lines of several processes do not mix.
        let _ = io::stderr().write_all(format!("{erase}{text}").as_bytes());
    }

    /// Returns the width available to a transient line.
    pub(crate) fn columns(&self) -> usize {
        let size = rustix::termios::tcgetwinsize(rustix::stdio::stderr());
        let columns = size.map_or(0, |size| usize::from(size.ws_col));
        // Leave the last column free: a full line would wrap and could not be erased.
        if columns > 1 { columns - 1 } else { COLUMNS_DEFAULT }
    }
}

/// Returns whether standard error is writable, waiting briefly if necessary.
fn has_room() -> bool {
    let stderr = rustix::stdio::stderr();
    // A signal handler can interrupt the poll; writing then could block.
    let ready = || poll(&mut [PollFd::new(&stderr, PollFlags::OUT)], Some(&ROOM_WITHIN));
    // An error or a hang-up counts as ready, because the write then fails at once.
    rustix::io::retry_on_intr(ready) != Ok(0)
}

/// Half of the smallest margin between KILL and the end of a lease.
const ROOM_WITHIN: Timespec = Timespec { tv_sec: 0, tv_nsec: 10_000_000 };

/// Replaces line breaks and tabs with spaces, and removes other invisible characters, which can
/// spoof terminal output.
pub(crate) fn clean(text: &str) -> String {
    let mut cleaned = String::with_capacity(text.len());
    for character in text.chars() {
        match character {
            '\n' | '\r' | '\t' => cleaned.push(' '),
            // Persian and emoji are written with these joiners.
            '\u{200c}' | '\u{200d}' => cleaned.push(character),
            invisible if is_invisible(invisible) => {}
            other => cleaned.push(other),
        }
    }
    cleaned
}

const COLUMNS_DEFAULT: usize = 79;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_characters_are_removed() {
        assert_eq!(clean("a\nb\r\x1b[31mc\u{9b}d\u{202e}e"), "a b [31mcde");
        assert_eq!(clean("naïve 🔒"), "naïve 🔒");
    }

    #[test]
    fn zero_width_characters_are_removed_except_for_joiners() {
        assert_eq!(clean("a\u{200b}b\u{2028}c\u{feff}"), "abc");
        assert_eq!(clean("a\u{200c}b\u{200d}c"), "a\u{200c}b\u{200d}c");
    }
}
