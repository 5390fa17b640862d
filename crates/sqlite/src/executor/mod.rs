//! Owns the connection, and executes one attempt of a request at a time.
//!
//! A request that cannot run at once goes to the [scheduler](crate::executor::scheduler).
//!
//! An attempt does not wait for the write lock. SQLite itself retries for up to ten seconds if
//! another process is stopped while it sets up the log's index. The connection's mutex is only taken
//! with `try_lock` and is never held across an await.

mod backoff;
mod checkpoint;
mod log_watcher;
mod reservation;
mod scheduler;

use std::{
    path::PathBuf,
    sync::{
        Arc, Mutex, MutexGuard, TryLockError,
        atomic::{AtomicBool, Ordering},
    },
};

use fencelock_core::{Moment, Rules};
use fencelock_store::{
    BoxFuture, Outcome, Reply, StoreError, StoreErrorKind, StoreResult, fork, rt,
    transactional::Call,
};

use crate::{
    connection::{Access, Connection, Done, store_now},
    executor::{
        backoff::Backoff,
        checkpoint::Checkpointer,
        reservation::Reservation,
        scheduler::{Scheduler, Step},
    },
    failure::{Failure, shutting_down},
    file::{
        hard_links::{self, Search},
        path::{self, FileId, Present},
    },
    options::Options,
    tables::transaction::Transaction,
    wakeups::{backlog::Backlog, outbox::Outbox},
};

/// The connection and state that the clones of a store share.
#[derive(Debug)]
pub(crate) struct Executor {
    pub(crate) path: PathBuf,
    pub(crate) options: Options,
    pub(crate) rules: Rules,
    connection: Mutex<Option<Connection>>,
    reservation: Reservation,
    pub(crate) scheduler: Scheduler,
    backlog: Backlog,
    pub(crate) checkpointer: Checkpointer,
    closed: AtomicBool,
}

impl Executor {
    pub(crate) fn new(path: PathBuf, options: Options) -> Self {
        Self {
            path,
            options,
            rules: Rules::default(),
            connection: Mutex::new(None),
            reservation: Reservation::default(),
            scheduler: Scheduler::default(),
            backlog: Backlog::default(),
            checkpointer: Checkpointer::default(),
            closed: AtomicBool::new(false),
        }
    }

    /// Runs a request. If the file does not exist, replies `empty` instead of creating it.
    pub(crate) fn run_or<'a, R: Clone + Send + Sync + 'static, A: Send + 'static>(
        self: &'a Arc<Self>,
        empty: A,
        call: Call,
        by: Moment,
        request: &'a R,
        step: Step<R, A>,
    ) -> BoxFuture<'a, StoreResult<A>> {
        Box::pin(async move {
            if !matches!(path::inspect(&self.path), Ok(Present::Nothing)) {
                return self.run(call, by, request, step).await;
            }

            self.check(by)?;
            path::check_file_system(&self.path)?;
            let now = store_now(&self.options.clock);
            Ok(Reply::new(empty).at(now.lease).once(true))
        })
    }

    /// Runs a request, retrying until `by` while the file is busy.
    pub(crate) fn run<'a, R, A>(
        self: &'a Arc<Self>,
        call: Call,
        by: Moment,
        request: &'a R,
        step: Step<R, A>,
    ) -> BoxFuture<'a, StoreResult<A>>
    where
        R: ToOwned<Owned: Send> + Sync + ?Sized + 'static,
        A: Send + 'static,
    {
        Box::pin(async move {
            self.check(by)?;
            let Some(runtime) = rt::runtime_id() else {
                let message =
                    format!("sqlite:{} was used outside a tokio runtime", self.path.display());
                return Err(StoreError::new(StoreErrorKind::Config, Outcome::NotDone, message));
            };

            if !self.scheduler.has_queue(runtime) {
                match self.execute(&call, &|transaction| step(transaction, self.rules, request)) {
                    Ok(reply) => return Ok(reply),
                    Err(failure) => {
                        let should_retry = failure.delay().is_some();
                        if !should_retry {
                            return Err(self.fail(failure));
                        }
                    }
                }
            }

            scheduler::submit(self, runtime, call, by, request, step).await
        })
    }

    /// Makes one attempt and sends its notifications.
    ///
    /// Opens the file inline if it exists and needs no recovery, because a blocking thread would
    /// cost a short-lived process more than the file. Otherwise fails with `NotOpen`.
    pub(crate) fn execute<A>(
        self: &Arc<Self>,
        call: &Call,
        step: &impl Fn(&Transaction<'_>) -> rusqlite::Result<A>,
    ) -> Result<Reply<A>, Failure> {
        let done = match self.attempt(call, step) {
            Err(Failure::NotOpen) if Connection::opens_at_once(&self.path) => {
                self.open()?;
                self.attempt(call, step)?
            }
            other => other?,
        };

        self.deliver(done.outbox);
        Ok(Reply::new(done.answer)
            .at(done.now.lease)
            .with_incarnation(Some(done.incarnation))
            .once(true))
    }

    /// Sends the notifications of a committed transaction.
    pub(crate) fn deliver(&self, outbox: Outbox) {
        outbox.send(&self.path, &self.backlog);
    }

    /// Creates or recovers the file on a blocking thread.
    pub(crate) async fn open_in_background(self: &Arc<Self>) -> Result<(), Failure> {
        let executor = Arc::clone(self);
        let opened = rt::blocking(move || executor.open()).await;
        match opened {
            Some(result) => result,
            None => Err(shutting_down().into()),
        }
    }

    pub(crate) fn close(&self) -> BoxFuture<'_, ()> {
        self.closed.store(true, Ordering::Release);
        Box::pin(async move {
            // A transaction on another thread ends soon, and no new one can begin.
            for _ in 0..CLOSE_POLLS {
                // A separate statement ensures that the lock is not held across the await.
                let taken = self.try_connection().map(|mut guard| guard.take());
                let Some(slot) = taken else {
                    rt::sleep(Backoff::SHORTEST).await;
                    continue;
                };

                if let Some(connection) = slot {
                    self.checkpointer.close(connection).await;
                }
                break;
            }

            for _ in 0..CHECKPOINT_POLLS {
                if !self.checkpointer.is_needed() {
                    return;
                }
                rt::sleep(Backoff::SHORTEST).await;
            }
        })
    }

    pub(crate) fn check_open(&self) -> Result<(), StoreError> {
        if self.closed.load(Ordering::Acquire) {
            let message = format!("sqlite:{}: the store was closed", self.path.display());
            return Err(StoreError::new(StoreErrorKind::Closed, Outcome::NotDone, message));
        }
        Ok(())
    }

    fn check(&self, by: Moment) -> Result<(), StoreError> {
        self.check_open()?;

        if self.options.clock.now() >= by {
            return Err(StoreError::unavailable(format!(
                "sqlite:{}: the deadline passed before the request could start",
                self.path.display()
            )));
        }
        Ok(())
    }

    pub(crate) fn fail(&self, failure: Failure) -> StoreError {
        failure.into_store_error(&self.path)
    }

    /// Locks the connection, unless another thread is using it.
    fn try_connection(&self) -> Option<MutexGuard<'_, Option<Connection>>> {
        match self.connection.try_lock() {
            Ok(guard) => Some(guard),
            Err(TryLockError::Poisoned(poisoned)) => {
                // The panic may have left a transaction open. Closing rolls it back.
                let mut guard = poisoned.into_inner();
                *guard = None;
                self.connection.clear_poison();
                Some(guard)
            }
            Err(TryLockError::WouldBlock) => None,
        }
    }

    /// Runs one transaction on the open connection.
    pub(crate) fn attempt<A>(
        &self,
        call: &Call,
        step: &impl Fn(&Transaction<'_>) -> rusqlite::Result<A>,
    ) -> Result<Done<A>, Failure> {
        // Normally, one `stat` rules out both a hard link and a replaced file.
        let stat = rustix::fs::stat(&self.path).ok();
        if call.grants() && stat.is_some_and(|stat| stat.st_nlink > 1) {
            hard_links::check(&self.path, Search::Folder)?;
        }
        let file = stat.as_ref().map(FileId::of);
        let access = Access::of(call);

        // Waiting for a fork with the mutex held would leave it locked in the child.
        let _delay = fork::delay_for_sqlite();
        let mut guard = self
            .reservation
            .lock(call, rt::runtime_id(), rt::monotonic_now, || self.try_connection())
            .ok_or(Failure::InUse)?;
        // `close` sets this flag before it takes the connection.
        if self.closed.load(Ordering::Acquire) {
            return Err(Failure::NotOpen);
        }

        let Some(connection) = guard.as_ref() else { return Err(Failure::NotOpen) };
        if !connection.is_usable_for(file) {
            if let Err(failure @ (Failure::Busy | Failure::LogMissing)) =
                connection.preserve_commits()
            {
                return Err(failure);
            }
            // The file or its log was replaced, or this is a forked child.
            *guard = None;
            return Err(Failure::NotOpen);
        }

        let result = connection.attempt(access, &self.options.clock, step);
        match &result {
            Ok(_) if access != Access::Read => {
                let frames = connection.take_log_frames();
                if frames > 0 {
                    self.checkpointer.after_commit(frames, &self.path, &self.options);
                }
            }
            Err(failure) if failure.breaks_connection() => *guard = None,
            _ => {}
        }
        result
    }

    fn open(self: &Arc<Self>) -> Result<(), Failure> {
        let Some(mut guard) = self.try_connection() else { return Err(Failure::InUse) };
        if guard.is_none() && !self.closed.load(Ordering::Acquire) {
            let connection = Connection::open(&self.path, &self.options)?;
            *guard = Some(self.watched(connection));
        }
        Ok(())
    }

    /// Reconnects after the log was removed, unless that would lose commits. In that case the old
    /// connection must keep other clients out until a request tells the holders of their loss.
    fn replace_log(self: &Arc<Self>) -> Result<(), Failure> {
        let Some(mut guard) = self.try_connection() else { return Err(Failure::Busy) };
        if let Some(connection) = guard.as_ref() {
            if connection.is_usable(&self.path) {
                return Ok(());
            }
            let is_safe_to_close = connection.preserve_commits()?;
            if !is_safe_to_close {
                return Ok(());
            }
        }

        *guard = None;
        if !self.closed.load(Ordering::Acquire) {
            // Only an open connection protects against the next removal. The first attempt fails if
            // it had to create the log.
            let open = || Connection::open_existing(&self.path, &self.options);
            let connection = open().or_else(|_| open())?;
            *guard = Some(self.watched(connection));
        }
        Ok(())
    }

    fn watched(self: &Arc<Self>, connection: Connection) -> Connection {
        let executor = Arc::downgrade(self);
        let reconnect = move || match executor.upgrade() {
            Some(executor) => executor.replace_log(),
            None => Ok(()),
        };
        log_watcher::start(connection.log_in_use(), reconnect);
        connection
    }
}

/// About a second. After that, the connection closes when the last clone of the store is dropped.
const CLOSE_POLLS: u32 = 1_000;
/// About a quarter of a second.
const CHECKPOINT_POLLS: u32 = 250;
