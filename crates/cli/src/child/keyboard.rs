//! Remembers whether this process has received `^C` from its terminal.
//!
//! After `^C`, Bash continues a script unless the current program dies of INT. Exit code 130 is not
//! enough. A program that sends INT with `kill` expects that exit code, so the sender matters.
//! The portable code cannot tell the sender, and asks whether this process has the terminal.

use std::sync::atomic::{AtomicBool, Ordering};

static WAS_INTERRUPTED: AtomicBool = AtomicBool::new(false);

/// Records a signal that came from the terminal. This is async-signal-safe.
pub(super) fn record(signal: i32) {
    if signal == libc::SIGINT {
        WAS_INTERRUPTED.store(true, Ordering::Relaxed);
    }
}

/// Returns whether `exit_code` reports a `^C` that this process has received.
pub(crate) fn is_keyboard_interrupt(exit_code: u8) -> bool {
    i32::from(exit_code) == 128 + libc::SIGINT && was_interrupted()
}

pub(super) fn was_interrupted() -> bool {
    WAS_INTERRUPTED.load(Ordering::Relaxed)
}
