//! Shields a child from the signals that the test run ignores, as it does under `nohup ... &`.

use std::os::unix::process::CommandExt;
use std::process::Command;

/// Returns a command whose process starts with the default action for every standard signal.
pub(crate) fn command(program: impl AsRef<std::ffi::OsStr>) -> Command {
    let mut command = Command::new(program);
    // SAFETY: `signal` is async-signal-safe. It fails harmlessly for KILL and STOP.
    unsafe {
        command.pre_exec(|| {
            for signal in 1..32 {
                libc::signal(signal, libc::SIG_DFL);
            }
            Ok(())
        });
    }
    command
}
