//! A signal handler that writes each signal's number to a pipe.
#![allow(unsafe_code)]

use std::ffi::{c_int, c_void};
use std::io::{self, PipeWriter};
use std::os::fd::IntoRawFd;
use std::sync::atomic::{AtomicI32, Ordering};
use std::{mem, ptr};

use rustix::process::Signal;

use crate::child::keyboard;
use crate::child::sys::{check, set_of};

static PIPE: AtomicI32 = AtomicI32::new(-1);

/// Installs the handler for `signals`. `pipe` must be non-blocking, and is never closed.
pub(super) fn write_signals_to(pipe: PipeWriter, signals: &[Signal]) -> io::Result<()> {
    PIPE.store(pipe.into_raw_fd(), Ordering::Release);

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
    // While a command runs, the wrapper sends itself only these two.
    let may_be_own = matches!(signal, libc::SIGPIPE | libc::SIGTSTP);
    // SAFETY: the kernel passes a valid `info`; getpid and write are async-signal-safe.
    unsafe {
        let is_from_kernel = (*info).si_pid() == 0;
        if is_from_kernel {
            keyboard::record(signal);
        }

        let is_own = may_be_own && (*info).si_pid() == libc::getpid();
        if !is_own {
            let [low_byte, ..] = signal.to_le_bytes();
            libc::write(PIPE.load(Ordering::Acquire), (&raw const low_byte).cast(), 1);
        }
    }
}
