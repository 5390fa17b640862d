//! Converts failed attempts into store errors. Only this module interprets SQLite's result codes.

use std::path::Path;

use fencelock_store::{Outcome, StoreError, StoreErrorKind};
use rusqlite::ffi;

use crate::read_only;

/// The message for a file that this user may not open or write.
pub(crate) const PERMISSION_DENIED: &str = "permission denied: this user must be able to write the \
    file, its -wal and -shm files and their folder; to share them, if that folder holds only the \
    locks, give all four the same group, then run `chmod g+rwxs FOLDER` and `chmod g+rw FILE FILE-*`";

/// What a user should do about an application's table in the lock file.
pub(crate) const FOREIGN_TABLE_REMEDY: &str = "stop all clients, and give the locks a file of \
    their own, as docs/runbook.md describes";

/// Explains why a lock file must not have `table`.
pub(crate) fn describe_foreign_table(table: &str) -> String {
    format!(
        "the lock file also has the table {table:?}, whose rows could be lost if locks were \
         written beside it"
    )
}

/// The reason that an attempt failed.
#[derive(Debug)]
pub(crate) enum Failure {
    /// Another connection has the file locked. The attempt had no effect; retry soon.
    Busy,
    /// Another request of this store has the connection. Retried like `Busy`.
    InUse,
    /// There is no open connection. The attempt had no effect; open one and retry.
    NotOpen,
    /// Another process has the database open, but its log is missing. Retried like `Busy`, because
    /// that process may be about to create the log.
    LogMissing,
    /// The file has an application's table of this name. The attempt had no effect.
    ForeignTable(String),
    /// SQLite failed.
    Sql { error: rusqlite::Error, phase: Phase },
    /// Anything else.
    Store(StoreError),
}

/// A failure that is retried until the request's deadline.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) enum Delay {
    /// Only this store's other requests are in the way.
    #[default]
    InUse,
    Busy,
    LogMissing,
}

impl From<Delay> for Failure {
    fn from(delay: Delay) -> Self {
        match delay {
            Delay::InUse => Self::InUse,
            Delay::Busy => Self::Busy,
            Delay::LogMissing => Self::LogMissing,
        }
    }
}

pub(crate) fn shutting_down() -> StoreError {
    StoreError::unavailable("the runtime is shutting down")
}

/// The phase in which an attempt failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Phase {
    /// Before the commit, so the attempt had no effect.
    Working,
    /// The commit itself failed.
    Committing,
}

impl From<rusqlite::Error> for Failure {
    fn from(error: rusqlite::Error) -> Self {
        Self::sql(error, Phase::Working)
    }
}

impl From<StoreError> for Failure {
    fn from(error: StoreError) -> Self {
        Self::Store(error)
    }
}

impl Failure {
    /// Wraps a SQLite error. Lock contention before the commit becomes `Busy`.
    pub(crate) fn sql(error: rusqlite::Error, phase: Phase) -> Self {
        match primary(&error) {
            // `SQLITE_PROTOCOL` means that SQLite repeatedly lost a race for the log's locks.
            ffi::SQLITE_BUSY | ffi::SQLITE_LOCKED | ffi::SQLITE_PROTOCOL
                if phase == Phase::Working =>
            {
                Self::Busy
            }
            _ => Self::Sql { error, phase },
        }
    }

    /// Returns the cause if the attempt should be repeated.
    pub(crate) fn delay(&self) -> Option<Delay> {
        match self {
            Self::Busy | Self::NotOpen => Some(Delay::Busy),
            Self::InUse => Some(Delay::InUse),
            Self::LogMissing => Some(Delay::LogMissing),
            Self::ForeignTable(_) | Self::Sql { .. } | Self::Store(_) => None,
        }
    }

    pub(crate) fn phase(&self) -> Phase {
        match self {
            Self::Sql { phase, .. } => *phase,
            Self::Busy
            | Self::InUse
            | Self::NotOpen
            | Self::LogMissing
            | Self::ForeignTable(_)
            | Self::Store(_) => Phase::Working,
        }
    }

    /// Returns whether the disk is full or the file has reached its size limit.
    pub(crate) fn is_full(&self) -> bool {
        matches!(self, Self::Sql { error, .. } if primary(error) == ffi::SQLITE_FULL)
    }

    /// Whether the connection must not be used again.
    pub(crate) fn breaks_connection(&self) -> bool {
        match self {
            Self::Busy | Self::InUse | Self::NotOpen | Self::LogMissing | Self::ForeignTable(_) => {
                false
            }
            Self::Sql { .. } => !self.is_full(),
            Self::Store(_) => true,
        }
    }

    /// Converts this into the error returned to the caller.
    ///
    /// A busy file shows that the store exists, so every wait continues. A missing log may need an
    /// operator, so only an explicit wait does.
    pub(crate) fn into_store_error(self, file: &Path) -> StoreError {
        let path = file.display();
        match self {
            Self::Store(error) => error,
            Self::Busy | Self::NotOpen => StoreError::unavailable(format!(
                "sqlite:{path}: the file is busy: it was locked when the request timed out (is the \
                 disk slow, or is a process that uses the file stopped or in a long transaction?); \
                 to acquire on a slow disk, wait longer or raise the connect timeout \
                 (--connect-timeout)"
            ))
            .partial(),
            Self::InUse => StoreError::unavailable(format!(
                "sqlite:{path}: the file is busy: the request timed out behind other requests of \
                 this process; make fewer at once, or raise the request timeout"
            ))
            .partial(),
            Self::LogMissing => StoreError::unavailable(format!(
                "sqlite:{path}: another process has the file open, but its -wal or -shm file was \
                 removed: restart that process"
            ))
            .reachable(),
            Self::ForeignTable(table) => {
                let cause = describe_foreign_table(&table);
                let message = format!("sqlite:{path}: {cause}; {FOREIGN_TABLE_REMEDY}");
                StoreError::new(StoreErrorKind::Config, Outcome::NotDone, message)
            }
            Self::Sql { error, phase } => {
                let (kind, what) = describe(&error);
                let outcome = match (phase, kind) {
                    // A commit that runs out of space leaves no complete commit frame in the log.
                    (Phase::Working, _) | (Phase::Committing, StoreErrorKind::Full) => {
                        Outcome::NotDone
                    }
                    (Phase::Committing, _) => Outcome::Unknown,
                };

                let message = if kind == StoreErrorKind::Denied && read_only::affects(file) {
                    format!("sqlite:{path}: {}; {}", read_only::CAUSE, read_only::REMEDY)
                } else {
                    format!("sqlite:{path}: {what}")
                };
                StoreError::new(kind, outcome, message).with_source(error)
            }
        }
    }
}

fn primary(error: &rusqlite::Error) -> i32 {
    extended(error) & 0xff
}

fn extended(error: &rusqlite::Error) -> i32 {
    // The type of the field behind this method differs between the supported versions of rusqlite.
    error.sqlite_extended_error_code().unwrap_or(ffi::SQLITE_ERROR)
}

fn describe(error: &rusqlite::Error) -> (StoreErrorKind, &'static str) {
    match extended(error) {
        ffi::SQLITE_IOERR_SHMSIZE => {
            return (
                StoreErrorKind::Full,
                "no space for the shared-memory index; free some disk space",
            );
        }
        ffi::SQLITE_IOERR_NOMEM => {
            return (StoreErrorKind::Unavailable, "out of memory");
        }
        _ => {}
    }

    match primary(error) {
        ffi::SQLITE_BUSY | ffi::SQLITE_LOCKED | ffi::SQLITE_PROTOCOL => {
            (StoreErrorKind::Unavailable, "the file is busy")
        }
        ffi::SQLITE_FULL => (
            StoreErrorKind::Full,
            "no space for a new record: the disk is full, or the file has reached its size limit",
        ),
        ffi::SQLITE_PERM | ffi::SQLITE_AUTH | ffi::SQLITE_READONLY => {
            (StoreErrorKind::Denied, PERMISSION_DENIED)
        }
        ffi::SQLITE_CANTOPEN => (
            StoreErrorKind::Denied,
            "cannot open the file or its -wal and -shm files: check their permissions (chmod) and \
             the limit on open files",
        ),
        ffi::SQLITE_NOTADB => (
            StoreErrorKind::Config,
            "this is not a lock file created by fencelock and was not modified; use another path, \
             the same for every client",
        ),
        ffi::SQLITE_CORRUPT => (
            StoreErrorKind::Protocol,
            "the file is damaged; stop every process that uses it, then move it away",
        ),
        ffi::SQLITE_IOERR => (StoreErrorKind::Unavailable, "I/O error; check the disk"),
        ffi::SQLITE_NOMEM => (StoreErrorKind::Unavailable, "out of memory"),
        _ => (StoreErrorKind::Protocol, "unexpected SQLite error"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn failed(code: i32, phase: Phase) -> StoreError {
        let error = rusqlite::Error::SqliteFailure(ffi::Error::new(code), None);
        Failure::sql(error, phase).into_store_error(Path::new("/locks"))
    }

    #[test]
    fn result_codes_map_to_error_kinds() {
        use StoreErrorKind::{Config, Denied, Full, Protocol, Unavailable};
        for (code, kind) in [
            (ffi::SQLITE_BUSY, Unavailable),
            (ffi::SQLITE_BUSY_RECOVERY, Unavailable),
            (ffi::SQLITE_BUSY_SNAPSHOT, Unavailable),
            (ffi::SQLITE_PROTOCOL, Unavailable),
            (ffi::SQLITE_FULL, Full),
            (ffi::SQLITE_IOERR_SHMSIZE, Full),
            (ffi::SQLITE_READONLY_DIRECTORY, Denied),
            (ffi::SQLITE_CANTOPEN, Denied),
            (ffi::SQLITE_NOTADB, Config),
            (ffi::SQLITE_CORRUPT, Protocol),
            (ffi::SQLITE_IOERR_WRITE, Unavailable),
            (ffi::SQLITE_NOMEM, Unavailable),
            (ffi::SQLITE_MISUSE, Protocol),
        ] {
            let error = failed(code, Phase::Working);
            assert_eq!(error.kind(), kind, "{code}: {error}");
            assert_eq!(error.outcome(), Outcome::NotDone, "{code}");
            assert!(error.to_string().starts_with("sqlite:/locks: "), "{error}");
        }
    }

    #[test]
    fn failed_commit_has_unknown_outcome_unless_the_disk_is_full() {
        assert_eq!(failed(ffi::SQLITE_IOERR_WRITE, Phase::Committing).outcome(), Outcome::Unknown);
        assert_eq!(failed(ffi::SQLITE_IOERR_FSYNC, Phase::Committing).outcome(), Outcome::Unknown);
        assert_eq!(failed(ffi::SQLITE_BUSY, Phase::Committing).outcome(), Outcome::Unknown);
        assert_eq!(failed(ffi::SQLITE_FULL, Phase::Committing).outcome(), Outcome::NotDone);
    }
}
