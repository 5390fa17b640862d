//! Ensures that all connections to a database use the same [log](crate::file::log).
//!
//! Each process read-locks one byte of the database, at an offset derived from its log's inode
//! numbers. A process that finds a different byte locked refuses to open the database.
//!
//! The guard also duplicates the two read locks by which SQLite marks a log as in use. A process
//! loses SQLite's locks when it closes any descriptor of the file, for example after copying it,
//! and the next `sqlite3` would then delete the log. On Linux the duplicates survive.
//!
//! Closing the guard's own descriptors would have the same effect. They are therefore shared within
//! the process, and closed only after its last connection.

use std::{
    collections::{BTreeMap, btree_map::Entry},
    fs::{File, Metadata},
    io,
    ops::Range,
    os::unix::fs::{FileExt as _, MetadataExt as _},
    path::Path,
    sync::{Mutex, MutexGuard},
};

use fencelock_store::{
    StoreError,
    fork::{CloseOnFork, PerProcess},
    rt::{self, IgnorePoison},
};

use crate::{
    failure::{Failure, PERMISSION_DENIED},
    file::{
        hard_links,
        log::{LogId, LogInUse, LogPaths},
        path::{self, FileId},
        schema::APPLICATION_ID,
    },
    platform::{RangeLocks, platform},
};

/// The bytes of the database that SQLite's SHARED lock covers.
const SQLITE_SHARED: Range<i32> = 0x4000_0002..0x4000_0200;
/// The byte of the `-shm` file that each of its users locks.
const SQLITE_SHM_IN_USE: Range<i32> = 128..129;
/// The bytes of the database that stand for logs. SQLite locks none of them.
const MARKERS: Range<i32> = 0x5000_0000..0x7000_0000;

static OPEN: PerProcess<Mutex<BTreeMap<FileId, Descriptors>>> = PerProcess::new();

struct Descriptors {
    /// The log in use and its `-shm` file. Declared first so that the marker is unlocked last.
    log: Option<(LogId, CloseOnFork<File>)>,
    database: CloseOnFork<File>,
    guards: usize,
}

/// Must be created before a connection is opened, and dropped after it is closed.
#[derive(Debug)]
pub(crate) struct LogGuard {
    paths: LogPaths,
    file: FileId,
    log: Option<LogId>,
    is_for_lock_file: bool,
    process: u32,
}

impl LogGuard {
    /// Checks that opening the database at `path` will not start a second log.
    pub(crate) fn new(path: &Path, file: FileId) -> Result<Self, Failure> {
        let paths = LogPaths::of(path)?;
        paths.refuse_alias()?;

        match descriptors().entry(file) {
            Entry::Occupied(mut entry) => entry.get_mut().guards += 1,
            Entry::Vacant(entry) => {
                let database = open(path, file)?;
                entry.insert(Descriptors { log: None, database, guards: 1 });
            }
        }

        let is_for_lock_file = has_application_id(&descriptors()[&file].database);
        let mut guard =
            Self { paths, file, log: None, is_for_lock_file, process: rt::process_id() };
        guard.log = guard.agreed_log()?;
        guard.join_log_in_use()?;
        Ok(guard)
    }

    /// Takes the duplicate locks before SQLite opens a log that is already in use.
    ///
    /// SQLite cannot see the locks of another copy in this process. It would take itself for the
    /// first user, and truncate the `-shm` file that the other copy has mapped.
    fn join_log_in_use(&self) -> Result<(), Failure> {
        let Some(log) = self.log else { return Ok(()) };

        let mut all = descriptors();
        let own = all.get_mut(&self.file).expect("the entry outlives its guards");
        let other_user = self.find_lock(&own.database, SQLITE_SHARED)?;
        if own.log.is_some() || other_user.is_none() {
            return Ok(());
        }

        let (_, shm) = own.log.insert((log, open(&self.paths.shm, log.shm)?));
        // An index that nobody uses may be stale, so SQLite must rebuild it.
        let is_in_use = self.find_lock(shm, SQLITE_SHM_IN_USE)?.is_some();
        if is_in_use {
            self.lock_shared(&own.database, SQLITE_SHARED)?;
            self.lock_shared(shm, SQLITE_SHM_IN_USE)?;
        }
        Ok(())
    }

    fn agreed_log(&self) -> Result<Option<LogId>, Failure> {
        let all = descriptors();
        let own = &all[&self.file];

        // Read the locks first: a log exists before its marker is locked.
        let marked = self.find_lock(&own.database, MARKERS)?;
        let log = self.paths.current();
        let expected = log.map(|log| libc::off_t::from(marker(log)));
        let others_differ = marked.is_some() && marked != expected;
        let own_differs = own.log.as_ref().is_some_and(|(used, _)| Some(*used) != log);
        if others_differ || own_differs {
            return Err(self.conflict());
        }

        if log.is_some() {
            return Ok(log);
        }

        let other_user = self.find_lock(&own.database, SQLITE_SHARED)?;
        match other_user {
            None => Ok(None),
            Some(_) if has_wal_mode(&own.database) => Err(Failure::LogMissing),
            Some(_) => Err(Failure::Busy),
        }
    }

    /// Announces the log that SQLite has opened. Call this before the first transaction.
    pub(crate) fn engage(&self) -> Result<LogInUse, Failure> {
        // SQLite's files are known only if they were in place both before and after it opened them.
        let Some(log) = self.log else { return Err(Failure::Busy) };
        if !self.is_current() {
            return Err(Failure::Busy);
        }

        let mut all = descriptors();
        let own = all.get_mut(&self.file).expect("the entry outlives its guards");
        let (used, shm) = match &mut own.log {
            Some(log) => log,
            None => {
                let shm = open(&self.paths.shm, log.shm)?;
                own.log.insert((log, shm))
            }
        };
        if *used != log {
            return Err(self.conflict());
        }

        let database = &own.database;
        let byte = marker(log);
        let own_marker = byte..byte + 1;
        let markers_below = MARKERS.start..own_marker.start;
        let markers_above = own_marker.end..MARKERS.end;

        self.lock_shared(database, SQLITE_SHARED)?;
        self.lock_shared(shm, SQLITE_SHM_IN_USE)?;
        self.lock_shared(database, own_marker)?;

        // Each process locks before it checks, so two simultaneous openers cannot both pass.
        for others in [markers_below, markers_above] {
            if others.is_empty() {
                continue;
            }

            let other_marker = self.find_lock(database, others)?;
            if other_marker.is_some() {
                return Err(self.conflict());
            }
        }

        hard_links::record_original(&self.paths.database);
        Ok(LogInUse { paths: self.paths.clone(), id: log })
    }

    /// Returns whether the database's header marked it as a lock file when the guard was created.
    pub(crate) const fn is_for_lock_file(&self) -> bool {
        self.is_for_lock_file
    }

    /// Returns whether the database had a log when the guard was created.
    pub(crate) const fn has_log(&self) -> bool {
        self.log.is_some()
    }

    /// Returns whether a new connection would use the same log.
    pub(crate) fn is_current(&self) -> bool {
        self.paths.current() == self.log
    }

    /// Returns whether the database had a log when the guard was created, and no longer has that one.
    pub(crate) fn was_replaced(&self) -> bool {
        self.has_log() && !self.is_current()
    }

    /// Returns whether the `-wal` file was removed and nothing has been written to another log since.
    /// Only then is it both necessary and safe to copy its commits into the database.
    ///
    /// A client that is opening the database during the removal creates empty files before it can
    /// notice. They do not count as another log.
    pub(crate) fn needs_recovery(&self) -> Result<bool, Failure> {
        let Some(log) = self.log else { return Ok(false) };
        // With process-owned locks, another log could have come and gone unnoticed.
        if platform().range_locks() == RangeLocks::Process
            || !path::is_still(&self.paths.database, self.file)
        {
            return Ok(false);
        }

        let shares_index = path::is_still(&self.paths.shm, log.shm);
        if let Ok(wal) = self.paths.wal.metadata() {
            let is_still_ours = wal.ino() == log.wal.inode;
            if is_still_ours || may_have_been_written(&wal, shares_index) {
                return Ok(false);
            }
        }

        // A connection with another index would not notice the copy, and would keep stale pages.
        if !shares_index && self.is_other_index_in_use()? {
            return Err(Failure::LogMissing);
        }
        Ok(true)
    }

    /// Returns whether a connection uses the `-shm` file that has replaced ours.
    fn is_other_index_in_use(&self) -> Result<bool, Failure> {
        let Ok(shm) = File::open(&self.paths.shm) else { return Ok(false) };
        let lock = self.find_lock(&shm, SQLITE_SHM_IN_USE)?;
        Ok(lock.is_some())
    }

    /// Returns whether closing could drop the locks of an application's transaction on its own
    /// database. Such a descriptor holds no lock, and the next guard for the file uses it again.
    fn must_stay_open(&self, own: &Descriptors) -> bool {
        if self.is_for_lock_file || own.log.is_some() {
            return false;
        }
        matches!(self.find_lock(&own.database, SQLITE_SHARED), Ok(Some(_)))
    }

    fn lock_shared(&self, file: &File, bytes: Range<i32>) -> Result<(), Failure> {
        platform().range_locks().lock_shared(file, bytes).map_err(|error| self.lock_failure(error))
    }

    fn find_lock(&self, file: &File, bytes: Range<i32>) -> Result<Option<libc::off_t>, Failure> {
        platform().range_locks().find(file, bytes).map_err(|error| self.lock_failure(error))
    }

    fn lock_failure(&self, error: io::Error) -> Failure {
        match error.kind() {
            io::ErrorKind::WouldBlock => Failure::Busy,
            _ => path::io_failure(&self.paths.database, "cannot lock the file", error).into(),
        }
    }

    fn conflict(&self) -> Failure {
        Failure::Store(
            StoreError::unavailable(format!(
                "sqlite:{}: another client uses this file with different -wal and -shm files (they \
             were removed, or the file has a second name): use one path, and retry or restart \
             that client",
                self.paths.database.display()
            ))
            .reachable(),
        )
    }
}

impl Drop for LogGuard {
    fn drop(&mut self) {
        if self.process == rt::process_id()
            && let Entry::Occupied(mut entry) = descriptors().entry(self.file)
        {
            entry.get_mut().guards -= 1;
            if entry.get().guards == 0 && !self.must_stay_open(entry.get()) {
                entry.remove();
            }
        }
    }
}

fn descriptors() -> MutexGuard<'static, BTreeMap<FileId, Descriptors>> {
    OPEN.get().lock().ignore_poison()
}

fn open(path: &Path, expected: FileId) -> Result<CloseOnFork<File>, Failure> {
    let file = CloseOnFork::open(|| File::open(path)).map_err(|error| match error.kind() {
        io::ErrorKind::NotFound => Failure::Busy,
        io::ErrorKind::PermissionDenied => path::denied(path, PERMISSION_DENIED).into(),
        _ => path::io_failure(path, "cannot open the file", error).into(),
    })?;

    let is_expected = rustix::fs::fstat(&*file).is_ok_and(|stat| FileId::of(&stat) == expected);
    if is_expected { Ok(file) } else { Err(Failure::Busy) }
}

/// Returns whether a `-wal` file that has replaced ours may have received a commit.
fn may_have_been_written(wal: &Metadata, shares_index: bool) -> bool {
    if wal.len() > 0 {
        return true;
    }
    if shares_index {
        return false;
    }

    // A log is also empty after it was copied into the database.
    match (wal.created(), wal.modified()) {
        (Ok(created), Ok(modified)) => modified != created,
        _ => true,
    }
}

/// Returns whether the database's header selects WAL mode. A new, empty file has no header.
fn has_wal_mode(database: &File) -> bool {
    const WRITE_VERSION_OFFSET: u64 = 18;
    const WAL: u8 = 2;

    let mut version = [0];
    let read = database.read_exact_at(&mut version, WRITE_VERSION_OFFSET);
    read.is_ok() && version == [WAL]
}

/// Returns whether the database's header has [`APPLICATION_ID`]. Unlike SQL, this works on a busy file.
fn has_application_id(database: &File) -> bool {
    const APPLICATION_ID_OFFSET: u64 = 68;

    let mut id = [0; 4];
    let read = database.read_exact_at(&mut id, APPLICATION_ID_OFFSET);
    read.is_ok() && i32::from_be_bytes(id) == APPLICATION_ID
}

/// Hashes a log to a byte in [`MARKERS`]. Every version that shares a file must agree on the result.
fn marker(log: LogId) -> i32 {
    const MULTIPLIER: u64 = 0x9e37_79b9_7f4a_7c15;
    const BITS: u32 = (MARKERS.end - MARKERS.start).ilog2();

    let wal_hash = log.wal.inode.wrapping_mul(MULTIPLIER);
    let hash = (wal_hash ^ log.shm.inode).wrapping_mul(MULTIPLIER);
    let top_bits = hash >> (u64::BITS - BITS);
    MARKERS.start + i32::try_from(top_bits).expect("29 bits fit")
}
