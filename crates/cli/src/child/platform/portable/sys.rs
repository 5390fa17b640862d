//! A signal handler that writes each signal's number to a pipe.
#![allow(unsafe_code)]

use std::ffi::{c_int, c_void};
use std::io::{self, PipeWriter};
use std::os::fd::IntoRawFd;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicI32, Ordering};
use std::{mem, ptr};

use rustix::process::Signal;

use crate::child::keyboard;
use crate::child::sys::{check, set_of};
use crate::child::terminal::Terminal;

static PIPE: AtomicI32 = AtomicI32::new(-1);
/// The controlling terminal, if there is one.
static TERMINAL: OnceLock<Terminal> = OnceLock::new();

/// Installs the handler for `signals`. `pipe` must be non-blocking, and is never closed.
pub(super) fn write_signals_to(pipe: PipeWriter, signals: &[Signal]) -> io::Result<()> {
    PIPE.store(pipe.into_raw_fd(), Ordering::Release);
    if let Some(terminal) = Terminal::open() {
        TERMINAL.get_or_init(|| terminal);
    }

    // SAFETY: all-zero is a valid `sigaction`.
    let mut action: libc::sigaction = unsafe { mem::zeroed() };
    action.sa_sigaction = handle as *const () as libc::sighandler_t;
    action.sa_flags = libc::SA_SIGINFO | libc::SA_RESTART;
    action.sa_mask = set_of(signals);

    for signal in signals {
        // SAFETY: `handle` has the signature that SA_SIGINFO requires and is async-signal-safe.
        check(unsafe { libc::sigaction(signal.as_raw(), &raw const action, ptr::null_mut()) })?;
    }
    Ok(())
}

extern "C" fn handle(signal: c_int, info: *mut libc::siginfo_t, _: *mut c_void) {
    // macOS names the terminal emulator as the sender of `^C`, so it looks like any `kill`. The
    // terminal may be lent before the pipe is read, so ask now, which neither locks nor allocates.
    if signal == libc::SIGINT && TERMINAL.get().is_some_and(Terminal::is_ours) {
        keyboard::record(signal);
    }

    // While a command runs, the wrapper sends itself only these two.
    let may_be_own = matches!(signal, libc::SIGPIPE | libc::SIGTSTP);
    // SAFETY: the kernel passes a valid `info`; getpid and write are async-signal-safe.
    unsafe {
        let is_own = may_be_own && (*info).si_pid() == libc::getpid();
        if !is_own {
            let [low_byte, ..] = signal.to_le_bytes();
            libc::write(PIPE.load(Ordering::Acquire), (&raw const low_byte).cast(), 1);
        }
    }
}
