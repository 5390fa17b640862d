//! The crate's only unsafe code, which runs before `main`, or in a child between `fork` and `exec`.
//!
//! Relies on rustix making bare system calls here: after `fork` in a process with threads only
//! async-signal-safe calls are allowed, so nothing in the closure may allocate or lock.
#![allow(unsafe_code)]

use std::env;
use std::io;
use std::os::unix::process::CommandExt;
use std::process::Command;

#[cfg(target_os = "linux")]
use rustix::process::{Signal, set_parent_process_death_signal};
use rustix::process::{getpid, getppid};

/// The beginnings of the variables with which a developer configures the programs that tests run.
const SETTINGS: &[&str] = &[
    "BASH_ENV",
    "CDPATH",
    "CLICOLOR",
    "COLUMNS",
    "ENV",
    "HIST",
    "LANG",
    "LC_",
    "NO_COLOR",
    "NOTIFY_SOCKET",
    "PG",
    "POSIXLY_CORRECT",
    "PSQL",
    "REDISCLI_",
    "SHELL",
    "TMUX",
    "WATCHDOG_",
];

/// The longest `TMPDIR` that tests use. The path of a Unix socket can have only 107 bytes, and the
/// tests' own folder and file names need the rest.
const MAX_TMPDIR_LEN: usize = 32;

/// Removes the [`SETTINGS`] from every test program, and replaces a long `TMPDIR`. They are read
/// in the test's own process, where changing them is safe only before the first thread starts.
#[used]
#[cfg_attr(target_os = "linux", unsafe(link_section = ".init_array"))]
static BEFORE_MAIN: extern "C" fn() = prepare_environment;

extern "C" fn prepare_environment() {
    for (name, _) in env::vars_os() {
        if SETTINGS.iter().any(|start| name.to_string_lossy().starts_with(start)) {
            // SAFETY: the program has only one thread before `main`.
            unsafe { env::remove_var(name) };
        }
    }

    if env::temp_dir().as_os_str().len() > MAX_TMPDIR_LEN {
        // SAFETY: the program has only one thread before `main`.
        unsafe { env::set_var("TMPDIR", "/tmp") };
    }
}

/// Hides the developer's `~/.pgpass` and `~/.postgresql`, which the PostgreSQL store reads as `psql`
/// does, by giving the whole test program another `HOME`. Call it once, in the program's root module.
#[macro_export]
macro_rules! hide_home {
    () => {
        #[used]
        #[cfg_attr(target_os = "linux", unsafe(link_section = ".init_array"))]
        static BEFORE_MAIN: extern "C" fn() = replace_home;

        extern "C" fn replace_home() {
            // SAFETY: the program has only one thread before `main`.
            unsafe { std::env::set_var("HOME", env!("CARGO_TARGET_TMPDIR")) };
        }
    };
}

/// Lets the kernel kill the child when the *thread* that spawns it ends. Only Linux can.
pub(crate) fn die_with_spawning_thread(command: &mut Command) {
    let parent = getpid();
    let before_exec = move || {
        #[cfg(target_os = "linux")]
        set_parent_process_death_signal(Some(Signal::KILL))?;
        // The parent may have died before the line above took effect.
        if getppid() == Some(parent) {
            Ok(())
        } else {
            Err(io::Error::from_raw_os_error(rustix::io::Errno::SRCH.raw_os_error()))
        }
    };
    // SAFETY: the closure makes two system calls and builds an error that does not allocate.
    unsafe {
        command.pre_exec(before_exec);
    }
}
