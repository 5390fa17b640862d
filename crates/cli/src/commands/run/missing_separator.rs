//! Detects a missing first `--`, as in `run deploy ssh db-1 -- reboot`.
//!
//! That call is valid: it takes three locks and reboots this machine. It therefore only warns.

use std::ffi::OsString;
use std::path::Path;

use fencelock::store::shell::quoted;

use crate::base::console::Console;

/// Programs that are commonly given `--` before a command or arguments that they pass on.
const PROGRAMS: &str = "aws-vault bundle cargo chroot doas docker doppler env fencelock flock \
    gcloud git incus ionice kubectl lxc mise multipass nerdctl nice nohup npm npx nsenter oc op \
    pnpm podman poetry runuser setpriv ssh su sudo systemd-run timeout unshare uv vagrant xargs yarn";

/// Warns if a name other than the first is such a program.
pub(super) fn warn(console: &Console, names: &[OsString], command: &[OsString]) {
    let Some(at) = (1..names.len()).find(|&at| is_program(&names[at])) else { return };
    let Some(message) = message(names, at, command) else { return };

    // A last name, as in `run backup docker -- ...`, is usually meant as one, so `-q` applies.
    let is_last_name = at + 1 == names.len();
    if is_last_name {
        console.warning(&message);
    } else {
        console.urgent_warning(&message);
    }
}

fn is_program(name: &OsString) -> bool {
    let file = Path::new(name).file_name().unwrap_or_default();
    PROGRAMS.split(' ').any(|program| file == program)
}

fn message(names: &[OsString], at: usize, command: &[OsString]) -> Option<String> {
    let before = quote_all(&names[..at]);
    let program = quoted(&names[at].to_string_lossy());
    let rest = quote_all(&names[at..]);

    // The command's arguments may be secret.
    let (local, arguments) = command.split_first()?;
    let local = quoted(&local.to_string_lossy());
    let tail = if arguments.is_empty() { local.clone() } else { format!("{local} ...") };

    Some(format!(
        "`run {before} {rest} -- {tail}` takes {} locks and runs `{local}` directly on this \
         machine; to run `{program}`, write `run {before} -- {rest} -- {tail}`; if `{program}` is \
         a lock name, put it first",
        names.len()
    ))
}

fn quote_all(words: &[OsString]) -> String {
    let words: Vec<_> = words.iter().map(|word| quoted(&word.to_string_lossy())).collect();
    words.join(" ")
}
