//! `fencelock`: run any command under a distributed lock.
//!
//! All input is validated before the store is contacted. The program uses one thread; the library
//! starts another for renewals, after the watchdog has been forked.
#![deny(unsafe_code)]

// The layers, from the bottom up. Each one imports only those before it.
//
//   child      process supervision: the watchdog, signals and job control
//   base       exit codes, messages, lock names and durations
//   settings   merges flags, environment variables and files
//   args       the argument parser and help
//   view       text and JSON output
//   locking    opens the store and waits for a lock
//   runner     runs a command under a lock
//   commands   the subcommands
mod args;
mod base;
#[cfg_attr(not(target_os = "linux"), allow(dead_code, unused_imports))] // Only Linux has a reaper.
mod child;
mod commands;
mod locking;
mod runner;
mod settings;
mod view;

use std::env;
use std::panic;
use std::process::ExitCode;

use clap::CommandFactory;
use rustix::process::Signal;

use crate::args::{Cli, usage};
use crate::base::console::{Console, Level};
use crate::base::exit::Exit;
use crate::base::failure::Failure;

fn main() -> ExitCode {
    let end = match args::parse() {
        Ok(cli) => {
            // This precedes any fork, so that the helpers inherit no password.
            child::edit_command_line(args::passwords::blank);

            // A panic must not exit with a code that has another meaning.
            panic::catch_unwind(|| commands::execute(cli.command))
                .unwrap_or_else(|_| Err(Failure::silent(Exit::Internal.code())))
        }
        // The parser returns `--help` and `--version` as errors.
        Err(error) if !error.use_stderr() => view::print(&error.to_string()).map(|()| 0),
        Err(error) => {
            let arguments: Vec<String> =
                env::args_os().map(|word| word.to_string_lossy().into_owned()).collect();
            Err(usage::failure(&error, &Cli::command(), &arguments))
        }
    };

    let code = match end {
        Ok(code) => code,
        Err(failure) => {
            if let Some(message) = failure.message() {
                Console::new(Level::Quiet).error(message);
            }
            if let Some(signal) = failure.signal() {
                child::die_of(signal);
            }
            failure.code()
        }
    };

    if child::is_keyboard_interrupt(code) {
        child::die_of(Signal::INT);
    }
    ExitCode::from(code)
}
