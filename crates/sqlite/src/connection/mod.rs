//! Manages a store's connection to its file.
//!
//! Each attempt is one transaction that fails immediately if the file is busy. The caller then
//! waits without blocking a thread.

use std::{
    cell::{Cell, RefCell},
    path::Path,
    sync::{
        Arc, Weak,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};

use fencelock_core::{Incarnation, StoreNow, StoreTime};
use fencelock_store::{Clock, rt, transactional::Call};
use rusqlite::{Connection as Sql, config::DbConfig, hooks::Wal};

use crate::{
    boot_identity::Surroundings,
    failure::{Failure, Phase},
    file::{
        foreign_tables,
        handle::Handle,
        keep_open,
        log::LogInUse,
        log_guard::LogGuard,
        path::{self, FileId, Present},
        schema,
    },
    options::{Durability, Options},
    tables::transaction::Transaction,
    wakeups::{outbox::Outbox, wake_folder::WakeFolder},
};

#[derive(Debug)]
pub(crate) struct Connection {
    handle: Arc<Handle>,
    /// Declared after `handle`, which must be closed first.
    log: Arc<LogGuard>,
    log_in_use: Arc<LogInUse>,
    file: FileId,
    here: Surroundings,
    incarnation: Incarnation,
    /// How many frames the log had after our last commit.
    log_frames: Arc<AtomicU32>,
    folder: WakeFolder,
    is_capped: bool,
    foreign_tables: foreign_tables::Watch,
}

/// The type of a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Access {
    /// Read-only, and concurrent with a writer.
    Read,
    /// Excludes other writers.
    Write,
}

impl Access {
    pub(crate) fn of(call: &Call) -> Self {
        if matches!(call, Call::Read) { Self::Read } else { Self::Write }
    }
}

/// A transaction's result, with the store's time and incarnation.
#[derive(Debug)]
pub(crate) struct Done<A> {
    pub(crate) answer: A,
    pub(crate) now: StoreNow,
    pub(crate) incarnation: Incarnation,
    /// The notifications that the caller must send.
    pub(crate) outbox: Outbox,
}

impl Connection {
    /// The size of 100 frames, the most that a clean close leaves. Reading them takes about 0.1 ms.
    const SHORT_LOG_BYTES: u64 = 100 * 1_048 + 32;

    /// Opens the file, creating it if needed. Blocks on disk I/O.
    pub(crate) fn open(path: &Path, options: &Options) -> Result<Self, Failure> {
        path::check_file_system(path)?;
        if path::inspect(path)? == Present::Nothing {
            schema::create(path)?;
        }

        let opened = Self::open_existing(path, options);
        if opened.is_err() {
            let present = path::inspect(path)?;
            if present == Present::Nothing {
                // The file was removed concurrently.
                return Err(Failure::Busy);
            }
        }
        opened
    }

    /// Returns whether the file exists and has a short log. Opening then reads only a few pages,
    /// and takes no longer than a transaction.
    pub(crate) fn opens_at_once(path: &Path) -> bool {
        let log_bytes = path::beside(path, "-wal").metadata().map_or(0, |log| log.len());
        log_bytes <= Self::SHORT_LOG_BYTES && matches!(path::inspect(path), Ok(Present::File(_)))
    }

    /// Opens the file without creating it.
    pub(crate) fn open_existing(path: &Path, options: &Options) -> Result<Self, Failure> {
        let Present::File(file) = path::inspect(path)? else { return Err(Failure::NotOpen) };
        schema::remove_second_name(path, file);

        let here = match &options.surroundings {
            Some(given) => given.clone(),
            None => Surroundings::current().map_err(|error| {
                let message = "cannot read the machine's boot id; check that /proc is mounted, and \
                    that systemd's ProcSubset=pid does not hide /proc/sys";
                path::config(message).with_source(error)
            })?,
        };

        let log = Arc::new(LogGuard::new(path, file)?);
        let handle = Arc::new(Handle::open(path)?);
        let mut sql = handle.lock()?;
        sql.busy_timeout(Duration::ZERO)?;

        if let Err(failure) = prepare(&sql, &log, path, options) {
            if log.has_log() && matches!(foreign_tables::find(&sql), Ok(Some(_))) {
                keep_open::until_exit(file, &handle, &log);
            }

            // A log that was removed meanwhile makes a sound file look damaged.
            return Err(if log.was_replaced() { Failure::Busy } else { failure });
        }
        let log_frames = count_log_frames(&mut sql)?;
        drop(sql);

        // The file may have been replaced between the `stat` and the open.
        if !path::is_still(path, file) {
            return Err(Failure::Busy);
        }

        let log_in_use = log.engage()?;
        let incarnation = Incarnation::new(&file.incarnation(path));
        Ok(Self {
            handle,
            log,
            log_in_use: Arc::new(log_in_use),
            file,
            here,
            incarnation,
            log_frames,
            folder: WakeFolder::new(path),
            is_capped: options.pages_max.is_some(),
            foreign_tables: foreign_tables::Watch::default(),
        })
    }

    /// Returns whether this process opened the connection, and its files are still in place.
    pub(crate) fn is_usable(&self, path: &Path) -> bool {
        self.is_usable_for(FileId::at(path))
    }

    /// Like [`is_usable`](Self::is_usable), given the file that is at the path now.
    pub(crate) fn is_usable_for(&self, file: Option<FileId>) -> bool {
        !self.handle.is_inherited() && file == Some(self.file) && self.log.is_current()
    }

    /// Returns a reference to the log that lasts as long as the connection.
    pub(crate) fn log_in_use(&self) -> Weak<LogInUse> {
        Arc::downgrade(&self.log_in_use)
    }

    /// Ensures that closing loses no commit. Returns `false` if that is impossible, and fails with a
    /// [delay](Failure::delay) if another connection is in the way.
    pub(crate) fn preserve_commits(&self) -> Result<bool, Failure> {
        if self.handle.is_inherited() || !self.log.needs_recovery()? {
            return Ok(self.log_in_use.has_wal());
        }

        // Truncating also empties the index, which may outlive this log.
        let moved = self.move_log("TRUNCATE")?;
        if moved.all { Ok(true) } else { Err(Failure::Busy) }
    }

    /// Returns the log's length in frames after this connection's last commit, and resets the
    /// count. It would go stale: other processes restart the log, and a no-op commit does not
    /// update it.
    pub(crate) fn take_log_frames(&self) -> u32 {
        self.log_frames.swap(0, Ordering::Relaxed)
    }

    /// Installs a busy handler that retries for about a millisecond. That is enough to find a gap
    /// between writers, without blocking other processes behind a stalled one.
    pub(crate) fn insist(&mut self) -> rusqlite::Result<()> {
        const MAX_RETRIES: i32 = 1_000;

        let mut sql = self.handle.lock()?;
        sql.busy_handler(Some(|retries| {
            std::thread::yield_now();
            retries < MAX_RETRIES
        }))
    }

    /// Runs a checkpoint, and returns whether it copied every frame that it saw. An open
    /// transaction can stop it early.
    pub(crate) fn checkpoint(&self, mode: &str) -> rusqlite::Result<bool> {
        // Pages of a replaced log would overwrite newer ones. An application's own copy of SQLite
        // would not notice the checkpoint's locks.
        if !self.log.is_current() || self.has_foreign_table() {
            return Ok(false);
        }
        self.move_log(mode).map(|moved| moved.all)
    }

    fn has_foreign_table(&self) -> bool {
        let Ok(sql) = self.handle.lock() else { return false };
        matches!(self.foreign_tables.check(&sql), Err(Failure::ForeignTable(_)))
    }

    fn move_log(&self, mode: &str) -> rusqlite::Result<Moved> {
        let pragma = format!("PRAGMA wal_checkpoint({mode})");
        let sql = self.handle.lock()?;
        sql.query_row(&pragma, [], |row| {
            let busy: i64 = row.get(0)?;
            let frames: i64 = row.get(1)?;
            let moved: i64 = row.get(2)?;
            Ok(Moved { blocked: busy != 0, all: busy == 0 && frames == moved })
        })
    }

    /// Runs `step` in a transaction, and once more after a checkpoint if the disk is full.
    pub(crate) fn attempt<A>(
        &self,
        access: Access,
        clock: &Clock,
        step: &impl Fn(&Transaction<'_>) -> rusqlite::Result<A>,
    ) -> Result<Done<A>, Failure> {
        let first = self.once(access, clock, step);
        if !first.as_ref().is_err_and(Failure::is_full) {
            return first;
        }

        // A restarted log reuses its space. Unlike PASSIVE, RESTART reports a reader that
        // prevents the restart.
        let Ok(moved) = self.move_log("RESTART") else { return first };
        match self.once(access, clock, step) {
            // There may be space once the other connection has finished.
            Err(failure) if failure.is_full() && moved.blocked => Err(Failure::Busy),
            other => other,
        }
    }

    fn once<A>(
        &self,
        access: Access,
        clock: &Clock,
        step: &impl Fn(&Transaction<'_>) -> rusqlite::Result<A>,
    ) -> Result<Done<A>, Failure> {
        let sql = self.handle.lock()?;
        if access == Access::Write {
            self.foreign_tables.check(&sql)?;
        }

        let now = Self::begin(&sql, access, clock)?;
        let transaction = Transaction {
            sql: &sql,
            here: &self.here,
            now,
            is_capped: self.is_capped,
            made: Cell::new(0),
            folder: &self.folder,
            outbox: RefCell::default(),
        };

        let result = match step(&transaction) {
            Ok(answer) => Self::commit(&sql).map(|()| answer),
            Err(error) => Err(Failure::from(error)),
        };

        if let Err(failure) = &result
            && !sql.is_autocommit()
        {
            // Keep the original phase, so that a failed rollback does not hide an uncertain commit.
            let phase = failure.phase();
            Self::run(&sql, "ROLLBACK").map_err(|error| Failure::Sql { error, phase })?;
        }

        let answer = result?;
        let outbox = transaction.outbox.take();
        Ok(Done { answer, now, incarnation: self.incarnation.clone(), outbox })
    }

    /// Begins a transaction and reads the clocks inside it, so that timestamps follow the order of
    /// transactions.
    fn begin(sql: &Sql, access: Access, clock: &Clock) -> rusqlite::Result<StoreNow> {
        match access {
            Access::Write => Self::run(sql, "BEGIN IMMEDIATE")?,
            Access::Read => {
                Self::run(sql, "BEGIN")?;
                // SQLite takes the snapshot at the first read, not at `BEGIN`.
                let select = sql.prepare_cached("SELECT 1 FROM lock LIMIT 0");
                let first_read = select.and_then(|mut select| select.exists([]));
                if let Err(error) = first_read {
                    Self::run(sql, "ROLLBACK")?;
                    return Err(error);
                }
            }
        }

        Ok(store_now(clock))
    }

    fn commit(sql: &Sql) -> Result<(), Failure> {
        Self::run(sql, "COMMIT").map_err(|error| Failure::sql(error, Phase::Committing))
    }

    fn run(sql: &Sql, statement: &str) -> rusqlite::Result<()> {
        let mut statement = sql.prepare_cached(statement)?;
        statement.execute([]).map(|_| ())
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        if self.log.is_current() && self.has_foreign_table() {
            keep_open::until_exit(self.file, &self.handle, &self.log);
            return;
        }

        // The commits of a removed `-wal` file disappear with its last descriptor.
        if self.handle.is_inherited() || matches!(self.log.needs_recovery(), Ok(false)) {
            return;
        }

        let recovered = match self.insist() {
            Ok(()) => self.preserve_commits().unwrap_or(false),
            Err(_) => false,
        };
        tracing::warn!(recovered, "the -wal file of the SQLite store was removed while in use");
    }
}

/// The result of a checkpoint.
struct Moved {
    /// Another connection kept the checkpoint from finishing.
    blocked: bool,
    /// The whole log is in the database file.
    all: bool,
}

/// Checks the file's layout, configures the connection and opens the log.
fn prepare(sql: &Sql, log: &LogGuard, path: &Path, options: &Options) -> Result<(), Failure> {
    let claimed = schema::claim(sql, path);
    if matches!(claimed, Err(Failure::Busy)) && log.is_for_lock_file() {
        // Closing the last connection would remove a log that other threads are about to use.
        sql.set_db_config(DbConfig::SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, true)?;
    }
    claimed?;

    settle(sql, options)?;

    // After a change of journal mode, SQLite opens the log only at the next read.
    sql.query_row("PRAGMA schema_version", [], |_| Ok(()))?;
    Ok(())
}

/// Returns a counter that each commit sets to the log's length in frames.
fn count_log_frames(sql: &mut Sql) -> rusqlite::Result<Arc<AtomicU32>> {
    let log_frames = Arc::new(AtomicU32::new(0));
    let counter = Arc::clone(&log_frames);
    sql.wal_hook(Some(move |_: &mut Wal, frames| {
        counter.store(u32::try_from(frames).unwrap_or(0), Ordering::Relaxed);
        Ok(())
    }))?;
    Ok(log_frames)
}

/// Configures a new connection.
fn settle(sql: &Sql, options: &Options) -> rusqlite::Result<()> {
    // A short-lived command must not checkpoint the whole log when it exits.
    sql.set_db_config(DbConfig::SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, true)?;
    // Otherwise SQLite parses and plans a range query again each time its parameters are bound.
    sql.set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_QPSG, true)?;
    sql.set_prepared_statement_cache_capacity(48);

    // On macOS, only a full sync flushes the disk's cache. Every checkpoint needs one, because it
    // may move the commits of a client that has asked for `Power`.
    let durability = match options.durability {
        Durability::Process => "PRAGMA synchronous = NORMAL; PRAGMA checkpoint_fullfsync = ON",
        Durability::Power => "PRAGMA synchronous = FULL; PRAGMA fullfsync = ON",
    };
    sql.execute_batch(&format!(
        "{durability}; PRAGMA temp_store = MEMORY; PRAGMA trusted_schema = OFF"
    ))?;

    if let Some(pages) = options.pages_max {
        sql.query_row(&format!("PRAGMA max_page_count = {pages}"), [], |_| Ok(()))?;
    }
    Ok(())
}

/// Reads the store's lease clock and wall clock.
pub(crate) fn store_now(clock: &Clock) -> StoreNow {
    match clock {
        Clock::Manual(manual) => StoreNow::same(micros(manual.now().as_nanos())),
        _ => StoreNow { lease: micros(rt::monotonic_now().as_nanos()), wall: rt::wall_now() },
    }
}

const fn micros(nanos: u64) -> StoreTime {
    StoreTime::from_micros(nanos / 1_000)
}

#[cfg(test)]
mod tests;
