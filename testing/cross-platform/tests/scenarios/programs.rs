//! Starts the programs that `testing/cross-platform/run` has built, and reads what they report.

use std::{
    env,
    ffi::{OsStr, OsString},
    io::{self, PipeWriter, Write as _},
    process::Command,
    time::Duration,
};

use fencelock_testkit::Process;
use serde_json::Value;

/// The limit of each step, sized for a loaded machine.
pub(crate) const LIMIT: Duration = Duration::from_secs(120);

/// Returns the path that `testing/cross-platform/run` has put in this variable.
pub(crate) fn built(variable: &str) -> OsString {
    env::var_os(variable).unwrap_or_else(|| panic!("no {variable}: use testing/cross-platform/run"))
}

/// Returns a command whose process becomes the Windows program, so that signals reach it.
pub(crate) fn wine(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../wine"));
    command.arg("run").arg(program);
    command
}

pub(crate) fn windows_driver(store: &str) -> Command {
    with_store(wine(built("WINDOWS_DRIVER")), store)
}

pub(crate) fn linux_driver(store: &str) -> Command {
    with_store(Command::new(env!("CARGO_BIN_EXE_cross-platform-driver")), store)
}

pub(crate) fn with_store(mut command: Command, store: &str) -> Command {
    command.env("FENCELOCK_STORE", store);
    command
}

/// Starts the command line on Linux.
pub(crate) fn start_fencelock(store: &str, arguments: &str) -> Process {
    let mut command = with_store(Command::new(built("LINUX_FENCELOCK")), store);
    command.args(arguments.split(' ')).args(["--no-config", "--json"]);
    Process::spawn(command)
}

/// Runs the command line on Linux, and returns the object that it prints.
#[track_caller]
pub(crate) fn fencelock(store: &str, arguments: &str) -> Value {
    let output = succeed(&mut start_fencelock(store, arguments));
    serde_json::from_str(&output).unwrap()
}

/// Returns what `show` prints about the lock `job`, whether it is held or free.
#[track_caller]
pub(crate) fn show(store: &str) -> Value {
    let finished = start_fencelock(store, "show job").wait_within(LIMIT);
    assert!(matches!(finished.status.code(), Some(0 | 1)), "{finished:?}");
    serde_json::from_str(&finished.stdout).unwrap()
}

/// Waits for the process to succeed, and returns its output.
#[track_caller]
pub(crate) fn succeed(process: &mut Process) -> String {
    let finished = process.wait_within(LIMIT);
    assert!(
        finished.status.success(),
        "{}\n{}{}",
        finished.status,
        finished.stdout,
        finished.stderr
    );
    finished.stdout
}

/// A running driver.
pub(crate) struct Driver {
    pub(crate) process: Process,
    input: PipeWriter,
}

impl Driver {
    /// Starts the Windows driver.
    pub(crate) fn start(store: &str, arguments: &str) -> Self {
        Self::spawn(windows_driver(store), arguments)
    }

    pub(crate) fn spawn(mut command: Command, arguments: &str) -> Self {
        let (reader, input) = io::pipe().unwrap();
        command.args(arguments.split(' ')).stdin(reader);
        Self { process: Process::spawn_with_stdin(command), input }
    }

    /// Waits until the driver reports this fact, and returns its value.
    #[track_caller]
    pub(crate) fn fact(&mut self, name: &str) -> String {
        let prefix = format!("{name}=");
        let output = self.process.wait_for_stdout(LIMIT, &prefix);
        output.lines().find_map(|line| line.strip_prefix(&prefix)).unwrap().to_owned()
    }

    pub(crate) fn proceed(&mut self) {
        self.input.write_all(b"\n").unwrap();
    }
}
