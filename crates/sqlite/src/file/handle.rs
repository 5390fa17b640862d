//! Owns a SQLite connection, and keeps its state out of a forked child's connections.
//!
//! SQLite records the POSIX locks of all connections to a file in one table per process. A child
//! inherits the table but not the locks, so its connections would rely on locks that nobody holds.
//! The child therefore closes the inherited connections before it opens its own. They are idle,
//! because a fork waits for every call.
//!
//! This is not done in a fork handler: closing takes SQLite's mutexes, which the application's own
//! connections may have left locked, and most children only call `exec`.

use std::{
    ops::{Deref, DerefMut},
    path::Path,
    sync::{Arc, Mutex, MutexGuard},
};

use fencelock_store::{
    fork::{self, SqliteDelay},
    rt::{self, IgnorePoison},
};
use rusqlite::{Connection, OpenFlags, config::DbConfig, ffi};

use crate::{failure::Failure, file::path};

/// The connections of this process and its ancestors. Locked only while forks are delayed.
static CONNECTIONS: Mutex<Vec<Arc<Slot>>> = Mutex::new(Vec::new());

#[derive(Debug)]
struct Slot {
    process: u32,
    connection: Mutex<Option<Connection>>,
}

impl Slot {
    /// Returns whether a panic in the parent left a transaction open. Closing would roll it back in
    /// the shared index.
    fn is_interrupted(&self) -> bool {
        self.process != rt::process_id()
            && lock(&self.connection).as_ref().is_some_and(|sql| !sql.is_autocommit())
    }
}

/// An open connection, which only the process that opened it can use.
#[derive(Debug)]
pub(crate) struct Handle(Arc<Slot>);

impl Handle {
    /// Opens an existing file. The path is not interpreted as a URI.
    pub(crate) fn open(path: &Path) -> Result<Self, Failure> {
        let delay = fork::delay_for_sqlite();
        if !delay.is_usable() || lock(&CONNECTIONS).iter().any(|slot| slot.is_interrupted()) {
            return Err(Failure::Store(path::config(format!(
                "sqlite:{}: this process was forked during a call into SQLite, and cannot use it; \
                 start the process again",
                path.display()
            ))));
        }

        let process = rt::process_id();
        for inherited in lock(&CONNECTIONS).extract_if(.., |slot| slot.process != process) {
            if let Some(connection) = lock(&inherited.connection).take() {
                // Without a checkpoint, closing writes nothing.
                connection.set_db_config(DbConfig::SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, true)?;
                drop(connection);
            }
        }

        let flags = OpenFlags::SQLITE_OPEN_READ_WRITE
            | OpenFlags::SQLITE_OPEN_NO_MUTEX
            | OpenFlags::SQLITE_OPEN_EXRESCODE;
        let connection = Connection::open_with_flags(path, flags)?;
        let slot = Arc::new(Slot { process, connection: Mutex::new(Some(connection)) });
        lock(&CONNECTIONS).push(Arc::clone(&slot));
        Ok(Self(slot))
    }

    pub(crate) fn is_inherited(&self) -> bool {
        self.0.process != rt::process_id()
    }

    /// Borrows the connection and delays forks. End any transaction before dropping the result.
    pub(crate) fn lock(&self) -> rusqlite::Result<Locked<'_>> {
        if self.is_inherited() {
            let why = "the connection belongs to the parent of this forked process".to_owned();
            let misuse = ffi::Error::new(ffi::SQLITE_MISUSE);
            return Err(rusqlite::Error::SqliteFailure(misuse, Some(why)));
        }

        let _delay = fork::delay_for_sqlite();
        Ok(Locked { connection: lock(&self.0.connection), _delay })
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        if let Ok(mut locked) = self.lock() {
            *locked.connection = None;
            lock(&CONNECTIONS).retain(|slot| !Arc::ptr_eq(slot, &self.0));
        }
    }
}

/// The result of [`Handle::lock`].
pub(crate) struct Locked<'a> {
    connection: MutexGuard<'a, Option<Connection>>,
    /// Declared last, so that no fork finds the mutex locked.
    _delay: SqliteDelay,
}

const OPEN: &str = "a process closes its own connection only on drop";

impl Deref for Locked<'_> {
    type Target = Connection;

    fn deref(&self) -> &Connection {
        self.connection.as_ref().expect(OPEN)
    }
}

impl DerefMut for Locked<'_> {
    fn deref_mut(&mut self) -> &mut Connection {
        self.connection.as_mut().expect(OPEN)
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().ignore_poison()
}
