//! Checks that the command exists before waiting for the lock, so that a typo fails at once. The
//! result can become stale, so spawning reports the same errors.

use std::env;
use std::ffi::OsStr;
use std::path::{Path, PathBuf};

use rustix::fs::Access;

use crate::base::exit::Exit;
use crate::base::failure::Failure;

/// Looks for the program as `execvp` does.
///
/// # Errors
/// Fails if it is not found (127) or not executable (126).
pub(super) fn check(program: &OsStr) -> Result<(), Failure> {
    if program.is_empty() {
        return Err(Failure::new(Exit::NotFound, "the command name is empty"));
    }

    let mut found = false;
    for candidate in candidates(program) {
        match state(&candidate) {
            State::Executable => return Ok(()),
            State::NotExecutable => found = true,
            State::Absent => {}
        }
    }

    let shown = program.to_string_lossy();
    let shown = shown.escape_debug();
    if found {
        let message = format!("cannot run {shown}: not executable");
        return Err(Failure::new(Exit::NotExecutable, message));
    }
    Err(Failure::new(Exit::NotFound, format!("cannot run {shown}: command not found")))
}

/// Adds advice to a failure of [`check`] if the program looks like a line of shell.
pub(super) fn suggest_shell(failure: Failure, program: &OsStr, has_script_option: bool) -> Failure {
    let is_script = program.to_string_lossy().contains([' ', '\n', '|', '&', ';', '<', '>', '$']);
    if !is_script || failure.code() != Exit::NotFound.code() {
        return failure;
    }

    let remedy =
        if has_script_option { "use -c in place of `--`" } else { "put `sh -c` before it" };
    let message = format!("{failure}; to run it with a shell, {remedy}");
    failure.with_message(message)
}

fn candidates(program: &OsStr) -> Vec<PathBuf> {
    let path = Path::new(program);
    if program.as_encoded_bytes().contains(&b'/') {
        return vec![path.to_owned()];
    }
    let folders = env::var_os("PATH").unwrap_or_else(|| PATH_DEFAULT.into());
    env::split_paths(&folders).map(|folder| folder.join(path)).collect()
}

enum State {
    Executable,
    NotExecutable,
    Absent,
}

fn state(path: &Path) -> State {
    match path.metadata() {
        Ok(metadata) if metadata.is_dir() => State::NotExecutable,
        Ok(_) if rustix::fs::access(path, Access::EXEC_OK).is_ok() => State::Executable,
        Ok(_) => State::NotExecutable,
        Err(error) if error.kind() == std::io::ErrorKind::PermissionDenied => State::NotExecutable,
        Err(_) => State::Absent,
    }
}

/// The C library's default when `PATH` is not set.
const PATH_DEFAULT: &str = "/bin:/usr/bin";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn programs_are_found_on_the_path_and_by_path() {
        assert!(check(OsStr::new("sh")).is_ok());
        assert!(check(OsStr::new("/bin/sh")).is_ok());
        for (program, code) in [
            ("no-such-program-here", 127),
            ("/no/such", 127),
            ("", 127),
            ("/", 126),
            ("/etc/passwd", 126),
        ] {
            assert_eq!(check(OsStr::new(program)).expect_err(program).code(), code, "{program}");
        }
    }
}
