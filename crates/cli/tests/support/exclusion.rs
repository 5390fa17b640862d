//! Runs commands under a witness, and checks their fencing tokens.

use std::fs;
use std::process::Command;
use std::sync::{Mutex, MutexGuard, PoisonError};

use fencelock_testkit::{Process, Witness};

use super::Fixture;

impl Fixture {
    /// Returns the URL of an independent embedded store in the same directory.
    pub(crate) fn other_store(&self, name: &str) -> String {
        format!("sqlite:{}", self.path(name).join("locks.db").display())
    }

    /// Creates a witness in a subdirectory.
    pub(crate) fn witness(&self, name: &str) -> Witness {
        let directory = self.path(name);
        fs::create_dir(&directory).unwrap();
        Witness::in_directory(&directory)
    }

    /// Starts `fencelock run NAME FLAGS... -- WITNESSED sh -c SCRIPT`. The script's `$PPID` is the
    /// leader of the command's process group.
    pub(crate) fn run_inside(
        &self,
        witness: &Witness,
        name_and_flags: &[&str],
        script: &str,
    ) -> Process {
        let mut command = self.command([&["run"], name_and_flags, &["--"]].concat());
        command.args(witness.argv("run")).args(["sh", "-c", script]);
        Process::spawn(command)
    }

    /// Starts a shell script in this fixture's environment.
    pub(crate) fn shell(&self, script: &str) -> Process {
        let mut command = Command::new("sh");
        self.prepare(&mut command);
        command.args(["-c", script]);
        Process::spawn(command)
    }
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
