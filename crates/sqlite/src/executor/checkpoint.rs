//! Checkpoints the write-ahead log to keep it short.
//!
//! - At 500 frames, a checkpoint runs concurrently with writers. The log restarts if no write
//!   happened in the meantime.
//! - At 4,000 frames, writers are blocked while the remaining frames are synced.
//! - A clean close checkpoints a log of 100 frames or more. Otherwise a short-lived process would
//!   exit before its checkpoint finished, and the next one would have to read the whole log.
//! - A clean close also checkpoints after a lease was left unattended, because no process remains
//!   to restore that lease if the `-wal` file is removed.
//!
//! Checkpoints run on a blocking thread, off the request path. Blocking writers is a last resort:
//! doing so every 500 frames on a disk with 5 ms latency made one in five urgent renewals late.
//!
//! A short log is also faster, because repeated writes of one page collide in SQLite's log index,
//! which covers 4,096 frames per hash table.

use std::{
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU32, Ordering},
    },
};

use fencelock_store::rt;

use crate::{connection::Connection, options::Options};

/// A close leaves a shorter log in place. The next process reads it in 0.1 to 0.2 ms.
const CLOSE_FRAMES: u32 = 100;
/// About half a megabyte of log. If a checkpoint does not reset the log, the next is due after this
/// many more frames.
const START_FRAMES: u32 = 500;
/// From this length, a close waits for the running checkpoint. Otherwise short-lived processes
/// might all exit before one completes.
const LONG_FRAMES: u32 = 2_000;
const FULL_FRAMES: u32 = 4_000;
/// The first attempt succeeds unless a process is stalled in a transaction.
const FULL_TRIES: u32 = 4;

/// Runs at most one background checkpoint at a time.
#[derive(Clone, Debug, Default)]
pub(crate) struct Checkpointer {
    state: Arc<State>,
}

#[derive(Debug, Default)]
struct State {
    running: AtomicBool,
    is_long: AtomicBool,
    required_on_close: AtomicBool,
    next: AtomicU32,
    /// The log's length in frames after the last commit.
    length: AtomicU32,
}

impl Checkpointer {
    /// Starts a checkpoint if one is due. `frames` is the log's length after a commit.
    pub(crate) fn after_commit(&self, frames: u32, path: &Path, options: &Options) {
        let state = &self.state;
        state.length.store(frames, Ordering::Relaxed);

        if frames < START_FRAMES {
            state.next.store(START_FRAMES, Ordering::Relaxed);
            return;
        }
        if frames < state.next.load(Ordering::Relaxed) {
            return;
        }

        let was_running = state.running.swap(true, Ordering::AcqRel);
        if was_running {
            return;
        }
        state.next.store(frames.saturating_add(START_FRAMES), Ordering::Relaxed);
        state.is_long.store(frames >= LONG_FRAMES, Ordering::Relaxed);

        let running = Running(Arc::clone(state));
        let path = path.to_owned();
        let options = options.clone();
        rt::try_spawn_blocking(move || {
            let _running = running;
            // Use a separate connection, to keep the store's free for requests.
            if let Ok(mut connection) = Connection::open_existing(&path, &options) {
                report(shorten(&mut connection, frames));
            }
        });
    }

    /// Makes [`close`](Self::close) checkpoint even a short log.
    pub(crate) fn require_on_close(&self) {
        self.state.required_on_close.store(true, Ordering::Relaxed);
    }

    /// Closes a connection, after a checkpoint if one is due. Waits for the disk, but not for other
    /// connections, whose transactions can leave the checkpoint incomplete.
    pub(crate) async fn close(&self, connection: Connection) {
        if self.state.length.load(Ordering::Relaxed) >= CLOSE_FRAMES
            || self.state.required_on_close.load(Ordering::Relaxed)
        {
            // Truncate, because the checkpoint's progress is lost with the shared memory.
            rt::blocking(move || report(empty(&connection))).await;
        }
    }

    /// Returns whether a running checkpoint should finish before the process exits.
    pub(crate) fn is_needed(&self) -> bool {
        self.state.running.load(Ordering::Acquire) && self.state.is_long.load(Ordering::Relaxed)
    }
}

fn shorten(connection: &mut Connection, frames: u32) -> rusqlite::Result<()> {
    // Ignore the result, which does not account for frames written during the checkpoint.
    let _ = connection.checkpoint("PASSIVE")?;

    if frames >= FULL_FRAMES {
        connection.insist()?;
        for _ in 0..FULL_TRIES {
            let is_complete = connection.checkpoint("FULL")?;
            if is_complete {
                break;
            }
        }
    }
    Ok(())
}

/// Truncates the log if no other transaction is open. The passive checkpoint does the disk I/O
/// without blocking other processes. Unless one writes in between, only the truncation blocks them.
fn empty(connection: &Connection) -> rusqlite::Result<()> {
    let is_complete = connection.checkpoint("PASSIVE")?;
    if is_complete {
        let _ = connection.checkpoint("TRUNCATE")?;
    }
    Ok(())
}

fn report(result: rusqlite::Result<()>) {
    if let Err(error) = result {
        // No data is lost. The log just stays long until the next checkpoint.
        tracing::debug!(%error, "failed to checkpoint the write-ahead log");
    }
}

/// Clears `running` on drop, even if the runtime shuts down before the task starts.
struct Running(Arc<State>);

impl Drop for Running {
    fn drop(&mut self) {
        self.0.running.store(false, Ordering::Release);
    }
}
