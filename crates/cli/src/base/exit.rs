//! The exit codes, which are a stable interface. The help and the manual are generated from
//! [`TABLE`], and a test compares it with the actual codes.

use fencelock::ErrorKind;

/// A code that `fencelock` itself exits with. A command's own code is passed through unchanged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(test, derive(strum::VariantArray))]
#[repr(u8)]
pub(crate) enum Exit {
    /// `show`: the lock is free.
    Free = 1,
    /// A flag, value or name is invalid, the operation is unsupported, or `--store` names a missing
    /// database.
    Usage = 64,
    /// `run --cron`: the lock's key contains unrelated data.
    Foreign = 65,
    /// The store is unreachable or full, or the outcome is unknown.
    Unavailable = 69,
    /// An error in fencelock or the operating system.
    Internal = 70,
    /// The lock has another holder.
    Busy = 75,
    /// Authentication failed, or a permission is missing.
    Denied = 77,
    /// An environment variable or a configuration file is wrong, or names a missing database.
    Config = 78,
    /// The lock was lost.
    Lost = 79,
    /// The command is there but can't be executed.
    NotExecutable = 126,
    /// There is no such command.
    NotFound = 127,
}

impl Exit {
    pub(crate) const fn code(self) -> u8 {
        self as u8
    }
}

/// Returns the exit code for a library error. Unlisted kinds count as internal errors.
pub(crate) fn of_kind(kind: ErrorKind) -> Exit {
    match kind {
        ErrorKind::Busy
        | ErrorKind::WaitExpired
        | ErrorKind::AlreadyHeld
        | ErrorKind::ForeignValue
        | ErrorKind::QueueFull => Exit::Busy,
        ErrorKind::Lost => Exit::Lost,
        ErrorKind::Unavailable
        | ErrorKind::NoQuorum
        | ErrorKind::Full
        | ErrorKind::NotAcknowledged
        | ErrorKind::TooLate
        | ErrorKind::Unknown => Exit::Unavailable,
        ErrorKind::Denied => Exit::Denied,
        ErrorKind::Unsupported | ErrorKind::Config | ErrorKind::CrossSlot => Exit::Usage,
        _ => Exit::Internal,
    }
}

/// What each code means, in the order of the help text.
pub(crate) const TABLE: &[(&str, &str)] = &[
    ("0..255", "run, elect: the command's own exit code"),
    ("128+n", "signal n killed the command or interrupted the wait"),
    ("1", "show: the lock is free; doctor: a check failed"),
    (
        "64",
        "invalid flag, value or name; unsupported operation; names in\n\
         different Cluster slots; or --store names a missing database",
    ),
    ("65", "run --cron: other data at the lock's key"),
    ("69", "store unreachable, full or too slow; no quorum; or unknown outcome"),
    ("70", "internal error, or the output could not be written"),
    (
        "75",
        "lock busy, queue full, or other data at the lock's key (see -E);\ninit: the server may have lost locks",
    ),
    ("77", "authentication failed or permission denied"),
    (
        "78",
        "invalid environment variable or configuration file; or it names a\n\
         missing database, or a quorum that has recorded another maximum TTL",
    ),
    ("79", "the lock was lost, --max-hold was reached, or the token does not\nhold the lock"),
    ("126", "the command is not executable, or its folder cannot be entered"),
    ("127", "the command was not found"),
];

/// Formats [`TABLE`] for the help.
pub(crate) fn table() -> String {
    let mut text = String::from("Exit codes:\n");
    for (code, meaning) in TABLE {
        let mut code = *code;
        for line in meaning.lines() {
            text.push_str(&format!("  {code:<7} {line}\n"));
            code = "";
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use strum::VariantArray;

    use super::*;

    #[test]
    fn every_code_of_the_enum_is_in_the_table() {
        for exit in Exit::VARIANTS {
            let code = exit.code().to_string();
            assert!(TABLE.iter().any(|(listed, _)| *listed == code), "{exit:?}");
        }
    }
}
