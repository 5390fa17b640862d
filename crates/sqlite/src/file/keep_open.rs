//! Keeps a file that has an application's tables open until the process exits.
//!
//! The application may have it open through another copy of SQLite. Closing any descriptor would
//! drop that copy's POSIX locks. The next connection to close would then take itself for the last
//! one, and remove the log to which the application still commits.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
};

use fencelock_store::{fork::PerProcess, rt::IgnorePoison};

use crate::file::{handle::Handle, log_guard::LogGuard, path::FileId};

type Kept = (Arc<Handle>, Arc<LogGuard>);

static KEPT: PerProcess<Mutex<BTreeMap<FileId, Kept>>> = PerProcess::new();

/// Keeps the first connection to `file`. While that is open, later ones close no descriptor.
pub(crate) fn until_exit(file: FileId, handle: &Arc<Handle>, log: &Arc<LogGuard>) {
    let mut kept = KEPT.get().lock().ignore_poison();
    kept.entry(file).or_insert_with(|| (Arc::clone(handle), Arc::clone(log)));
}
