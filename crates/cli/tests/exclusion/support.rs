//! Runs `fencelock` under a witness in an isolated directory.

use std::fs;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use fencelock_testkit::{Process, RedisServer, Witness, eventually};
use tempfile::TempDir;

/// The timeout for any wait, sized for a loaded machine.
pub(crate) const LIMIT: Duration = Duration::from_secs(60);

/// A private directory and a store URL.
#[derive(Debug)]
pub(crate) struct Fixture {
    home: TempDir,
    store: String,
}

/// The exit code and output of a process.
#[derive(Debug)]
pub(crate) struct Finished {
    pub(crate) code: i32,
    pub(crate) stdout: String,
    pub(crate) stderr: String,
}

impl Fixture {
    /// Creates a fixture with its own embedded store.
    pub(crate) fn embedded() -> Self {
        let home = tempfile::tempdir().unwrap();
        let store = embedded_store(home.path(), "locks");
        Self { home, store }
    }

    /// Creates a fixture that uses `server`.
    pub(crate) fn on(server: &RedisServer) -> Self {
        Self { home: tempfile::tempdir().unwrap(), store: server.url() }
    }

    /// Creates a fixture that uses the store at `url`.
    pub(crate) fn at(url: &str) -> Self {
        Self { home: tempfile::tempdir().unwrap(), store: url.to_owned() }
    }

    /// Returns the URL of an independent embedded store in the same directory.
    pub(crate) fn other_store(&self, name: &str) -> String {
        embedded_store(self.home.path(), name)
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.home.path().join(name)
    }

    pub(crate) fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap_or_default()
    }

    /// Creates a witness in a subdirectory.
    pub(crate) fn witness(&self, name: &str) -> Witness {
        let directory = self.path(name);
        fs::create_dir(&directory).unwrap();
        Witness::in_directory(&directory)
    }

    /// Builds `fencelock WORDS...` without starting it.
    pub(crate) fn command(&self, words: &[&str]) -> Command {
        let mut command = Command::new(PROGRAM);
        self.prepare(&mut command);
        command.args(words);
        command
    }

    /// Starts `fencelock run NAME FLAGS... -- WITNESSED sh -c SCRIPT`. The script's `$PPID` is the
    /// leader of the command's process group.
    pub(crate) fn run_inside(
        &self,
        witness: &Witness,
        name_and_flags: &[&str],
        script: &str,
    ) -> Process {
        let mut command = self.command(&[&["run"], name_and_flags, &["--"]].concat());
        command.args(witness.argv("run")).args(["sh", "-c", script]);
        Process::spawn(command)
    }

    /// Starts a shell script with the program's path in `$FENCELOCK`.
    pub(crate) fn shell(&self, script: &str) -> Process {
        let mut command = Command::new("sh");
        self.prepare(&mut command);
        command.env("FENCELOCK", PROGRAM).args(["-c", script]);
        Process::spawn(command)
    }

    fn prepare(&self, command: &mut Command) {
        for (variable, _) in std::env::vars_os() {
            if variable.to_string_lossy().starts_with("FENCELOCK_") {
                command.env_remove(variable);
            }
        }
        command
            .env("HOME", self.home.path())
            .env("XDG_CONFIG_HOME", self.home.path())
            .env("XDG_STATE_HOME", self.home.path())
            .env("FENCELOCK_STORE", &self.store)
            .current_dir(self.home.path());
    }
}

/// Waits for `process` to exit.
#[track_caller]
pub(crate) fn finish(process: &mut Process) -> Finished {
    finish_within(LIMIT, process)
}

/// Waits up to `limit` for `process` to exit.
#[track_caller]
pub(crate) fn finish_within(limit: Duration, process: &mut Process) -> Finished {
    let finished = process.wait_within(limit);
    let code = code(finished.status);
    Finished { code, stdout: finished.stdout, stderr: finished.stderr }
}

/// Returns the exit code as a shell reports it: 128 + n for signal n.
pub(crate) fn code(status: ExitStatus) -> i32 {
    status.code().or(status.signal().map(|signal| 128 + signal)).unwrap()
}

/// Waits until standard error contains `text`.
#[track_caller]
pub(crate) fn wait_for_stderr(process: &mut Process, text: &str) {
    eventually(LIMIT, &format!("{text:?} on standard error"), || {
        let ended = process.exited();
        let stderr = process.stderr();
        assert!(stderr.contains(text) || ended.is_none(), "ended without {text:?}: {stderr}");
        stderr.contains(text)
    });
}

/// Returns the process group of a command that printed `inside $PPID`.
pub(crate) fn group(process: &Process) -> Option<u32> {
    let stdout = process.stdout();
    let word = stdout.lines().find_map(|line| line.strip_prefix("inside "))?;
    word.parse().ok()
}

/// Returns whether the long test variants are enabled.
pub(crate) fn is_soak() -> bool {
    std::env::var_os("FENCELOCK_SOAK").is_some()
}

/// Serialises CPU-heavy tests so that they do not distort each other's timing.
pub(crate) fn serial() -> MutexGuard<'static, ()> {
    static TURN: Mutex<()> = Mutex::new(());
    // The mutex protects no data, so poisoning is harmless.
    TURN.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Checks that fencing tokens, one per line in order of entry, strictly increase. Returns an error
/// for the first that does not.
pub(crate) fn check_tokens(text: &str) -> Result<usize, String> {
    let mut last = 0;
    let mut count = 0;
    for line in text.lines() {
        let token: u64 = line.parse().map_err(|_| format!("{line:?} is not a fencing token"))?;
        if token <= last {
            return Err(format!("fencing token {token} came after {last}"));
        }
        last = token;
        count += 1;
    }
    Ok(count)
}

fn embedded_store(folder: &Path, name: &str) -> String {
    format!("sqlite:{}", folder.join(name).join("locks.db").display())
}

const PROGRAM: &str = env!("CARGO_BIN_EXE_fencelock");
