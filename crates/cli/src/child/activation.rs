//! Passes systemd's socket activation and watchdog on to the command.
//!
//! systemd addresses both to one pid, and a program ignores them unless that pid is its own. The
//! command's pid is not known before the fork, so its environment is completed after it.

use std::collections::BTreeMap;
use std::env;
use std::ffi::{OsStr, OsString};
use std::process::{self, Command};

use super::sys::Environ;

const PID_VARIABLES: [&str; 3] = ["LISTEN_PID", "WATCHDOG_PID", "SYSTEMD_EXEC_PID"];

/// Returns whether `variable` contains the pid of this process.
pub(crate) fn is_own_pid(variable: &str) -> bool {
    env::var(variable).is_ok_and(|pid| pid.parse() == Ok(process::id()))
}

/// If systemd addressed this process, moves the environment of `command` into an [`Environ`] that
/// addresses the command instead.
pub(super) fn redirect(command: &mut Command) -> Option<Environ> {
    let own: Vec<&str> = PID_VARIABLES.into_iter().filter(|name| is_own_pid(name)).collect();
    if own.is_empty() {
        return None;
    }

    let mut variables: BTreeMap<OsString, OsString> = env::vars_os().collect();
    for (name, value) in command.get_envs() {
        match value {
            Some(value) => variables.insert(name.to_owned(), value.to_owned()),
            None => variables.remove(name),
        };
    }

    variables.retain(|name, _| !own.iter().any(|own_name| name == own_name));
    if own.contains(&"LISTEN_PID") {
        // This optional check identifies the wrapper too.
        variables.remove(OsStr::new("LISTEN_PIDFDID"));
    }

    // A command with its own variables would replace the `Environ` just before exec.
    let mut plain = Command::new(command.get_program());
    plain.args(command.get_args());
    *command = plain;
    Some(Environ::new(&variables, &own))
}
