//! Moves an idle connection off a [log](crate::file::log) that was removed.
//!
//! No client can start a new log while a connection to the old one is open, so one idle client
//! would block the whole store. The watcher is a thread because an idle client's runtime may not be
//! running. It polls because a user has only 128 inotify instances by default.

use std::{sync::Weak, thread, time::Duration};

use fencelock_store::fork;

use crate::{failure::Failure, file::log::LogInUse};

const INTERVAL: Duration = Duration::from_millis(400);

/// Watches `log` until its connection is closed, and calls `reconnect` if it is removed.
pub(crate) fn start(
    log: Weak<LogInUse>,
    reconnect: impl Fn() -> Result<(), Failure> + Send + 'static,
) {
    if let Err(error) = fork::spawn("fencelock-log", move || watch(&log, reconnect)) {
        tracing::debug!(%error, "failed to start the thread that watches the -wal and -shm files");
    }
}

fn watch(log: &Weak<LogInUse>, reconnect: impl Fn() -> Result<(), Failure>) {
    // This loop takes no lock, so a fork cannot leave one locked in the child.
    loop {
        thread::park_timeout(INTERVAL);
        let Some(log) = log.upgrade() else { return };
        if !log.is_current() {
            break;
        }
    }

    while let Err(failure) = reconnect() {
        if !is_transient(&failure) {
            return;
        }
        thread::park_timeout(INTERVAL);
    }
}

fn is_transient(failure: &Failure) -> bool {
    match failure {
        Failure::Store(error) => error.is_transient(),
        other => matches!(other, Failure::Busy | Failure::LogMissing),
    }
}
