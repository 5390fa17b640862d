//! The `-wal` and `-shm` files of a database, together called its log.
//!
//! Recent commits exist only in the log, and SQLite finds the log by the database's name. Two
//! processes that use one database with different logs would both grant the same lock.

use std::{
    fs,
    path::{Path, PathBuf},
};

use crate::{
    failure::Failure,
    file::{
        hard_links,
        path::{self, FileId},
    },
    platform::platform,
    read_only,
};

/// The paths of a database and its log, with symbolic links resolved as SQLite resolves them.
#[derive(Clone, Debug)]
pub(crate) struct LogPaths {
    pub(crate) database: PathBuf,
    pub(crate) wal: PathBuf,
    pub(crate) shm: PathBuf,
}

/// Identifies the two files of a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LogId {
    pub(crate) wal: FileId,
    pub(crate) shm: FileId,
}

/// The log that a connection has open.
#[derive(Debug)]
pub(crate) struct LogInUse {
    pub(crate) paths: LogPaths,
    pub(crate) id: LogId,
}

impl LogInUse {
    /// Returns whether a new connection would use the same log.
    pub(crate) fn is_current(&self) -> bool {
        self.paths.current() == Some(self.id)
    }

    /// Returns whether a new connection would find this log's commits.
    pub(crate) fn has_wal(&self) -> bool {
        FileId::at(&self.paths.wal) == Some(self.id.wal)
    }
}

impl LogPaths {
    pub(crate) fn of(path: &Path) -> Result<Self, Failure> {
        let database = fs::canonicalize(path)
            .map_err(|error| path::io_failure(path, "cannot resolve the path", error))?;
        let wal = path::beside(&database, "-wal");
        let shm = path::beside(&database, "-shm");
        Ok(Self { database, wal, shm })
    }

    /// Returns the log that is at these paths now, or `None` if one of its files is missing.
    pub(crate) fn current(&self) -> Option<LogId> {
        let wal = FileId::at(&self.wal)?;
        let shm = FileId::at(&self.shm)?;
        Some(LogId { wal, shm })
    }

    /// Refuses a name under which the database would get a second log.
    ///
    /// The log outlives its users, so the hard link that has one is the original name. If another
    /// program has removed the log, the recorded name decides.
    pub(crate) fn refuse_alias(&self) -> Result<(), Failure> {
        let (cause, fix) = if self.is_mounted_without_log() {
            if read_only::is_read_only(&self.database) {
                ("is mounted read-only and without its folder", "mount the whole folder read-write")
            } else {
                ("is mounted without its folder", "mount the whole folder")
            }
        } else if hard_links::exist(&self.database) && !self.is_original() {
            (
                "has another hard link",
                "if this is the original path, replace the other link with a copy",
            )
        } else {
            return Ok(());
        };

        Err(Failure::Store(path::config(format!(
            "sqlite:{}: the file {cause}, so locks taken through its other path would not be \
             seen: {fix}",
            self.database.display()
        ))))
    }

    fn is_mounted_without_log(&self) -> bool {
        let is_mounted = |path: &Path| platform().is_mounted_file(path);
        is_mounted(&self.database) && !(is_mounted(&self.wal) && is_mounted(&self.shm))
    }

    fn is_original(&self) -> bool {
        self.wal.exists() || hard_links::is_original(&self.database)
    }
}
