//! Runs transactions, and retries them while the file is busy.
//!
//! A call waits for its turn within its runtime, then attempts a transaction. It retries
//! immediately at first, then with pauses of 0.1 to 5 ms, until the deadline `by`.
//!
//! An attempt does not wait for the write lock. SQLite itself retries for up to ten seconds if
//! another process is stopped while it sets up the log's index. The connection's mutex is only taken
//! with `try_lock` and is never held across an await.

use std::{
    path::PathBuf,
    sync::{
        Arc, Mutex, MutexGuard, TryLockError,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use fencelock_core::{Moment, Rules};
use fencelock_store::{BoxFuture, Outcome, Reply, StoreError, StoreErrorKind, StoreResult, rt};

use crate::{
    access_queue::AccessQueue,
    backlog::Backlog,
    backoff::Backoff,
    builder::Options,
    checkpoint::Checkpointer,
    connection::{Access, Connection, Done, store_now},
    failure::Failure,
    log_watcher,
    outbox::Outbox,
    path::{self, FileId, Present},
    transaction::Transaction,
};

/// The connection and state that the clones of a store share.
#[derive(Debug)]
pub(crate) struct Executor {
    pub(crate) path: PathBuf,
    pub(crate) options: Options,
    pub(crate) rules: Rules,
    connection: Mutex<Option<Connection>>,
    access_queue: AccessQueue,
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
            access_queue: AccessQueue::default(),
            backlog: Backlog::default(),
            checkpointer: Checkpointer::default(),
            closed: AtomicBool::new(false),
        }
    }

    /// Runs a step. If the file does not exist, replies `empty` instead of creating it.
    pub(crate) fn run_or<'a, A: Send + 'a>(
        self: &'a Arc<Self>,
        access: Access,
        empty: A,
        by: Moment,
        step: impl Fn(&Transaction<'_>, Rules) -> rusqlite::Result<A> + Send + Sync + 'a,
    ) -> BoxFuture<'a, StoreResult<A>> {
        Box::pin(async move {
            if !matches!(path::inspect(&self.path), Ok(Present::Nothing)) {
                return self.run(access, by, step).await;
            }
            self.check(by)?;
            path::check_file_system(&self.path)?;
            Ok(Reply::new(empty).at(store_now(&self.options.clock).lease).once(true))
        })
    }

    pub(crate) fn run<'a, A: Send + 'a>(
        self: &'a Arc<Self>,
        access: Access,
        by: Moment,
        step: impl Fn(&Transaction<'_>, Rules) -> rusqlite::Result<A> + Send + Sync + 'a,
    ) -> BoxFuture<'a, StoreResult<A>> {
        self.run_checked(access, by, || Ok(()), step)
    }

    /// Runs a step. If the file has several hard links, calls `check_links` before each attempt.
    pub(crate) fn run_checked<'a, A: Send + 'a>(
        self: &'a Arc<Self>,
        access: Access,
        by: Moment,
        check_links: impl Fn() -> Result<(), StoreError> + Send + 'a,
        step: impl Fn(&Transaction<'_>, Rules) -> rusqlite::Result<A> + Send + Sync + 'a,
    ) -> BoxFuture<'a, StoreResult<A>> {
        Box::pin(async move {
            let clock = &self.options.clock;
            self.check(by)?;
            if rt::runtime_id().is_none() {
                let message =
                    format!("sqlite:{} was used outside a tokio runtime", self.path.display());
                return Err(StoreError::new(StoreErrorKind::Config, Outcome::NotDone, message));
            }
            let Some(_turn) = self.access_queue.wait(clock, by).await else {
                return Err(self.fail(Failure::Busy));
            };
            let step = |transaction: &Transaction<'_>| step(transaction, self.rules);
            let mut pause = Backoff::of(access);
            loop {
                self.check(by)?;
                // Normally, one `stat` rules out both a hard link and a replaced file.
                let attempted = match rustix::fs::stat(&self.path) {
                    Ok(stat) if stat.st_nlink == 1 => {
                        self.attempt_on(Some(FileId::of(&stat)), access, &step)
                    }
                    _ => {
                        check_links()?;
                        self.attempt(access, &step)
                    }
                };
                let failure = match attempted {
                    Ok(done) => {
                        self.deliver(done.outbox);
                        let reply = Reply::new(done.answer).at(done.now.lease);
                        return Ok(reply.of(Some(done.incarnation)).once(true));
                    }
                    Err(Failure::NotOpen) => match self.reopen(by).await {
                        Ok(()) => continue,
                        Err(failure) => failure,
                    },
                    Err(failure) => failure,
                };
                if !matches!(failure, Failure::Busy | Failure::LogMissing) {
                    return Err(self.fail(failure));
                }
                pause.wait(clock, by).await;
                if clock.now() >= by {
                    return Err(self.fail(failure));
                }
            }
        })
    }

    /// Sends the notifications of a committed transaction.
    ///
    /// A lease handed to a dead waiter is passed on at once, without relying on further polling. If
    /// the file is busy, a task on the caller's runtime does it. Failing that, the lease expires.
    pub(crate) fn deliver(self: &Arc<Self>, outbox: Outbox) {
        let mut dead = outbox.send(&self.path, &self.backlog);
        for _ in 0..PASSED_ON_AT_ONCE {
            let Some(request) = dead.pop() else { return };
            let step = |transaction: &Transaction<'_>| transaction.release(self.rules, &request);
            match self.attempt(Access::Write, &step) {
                Ok(done) => dead.extend(done.outbox.send(&self.path, &self.backlog)),
                Err(_) => {
                    dead.push(request);
                    break;
                }
            }
        }
        if dead.is_empty() {
            return;
        }
        let inner = Arc::clone(self);
        rt::try_spawn(async move {
            let by = inner.options.clock.now().saturating_add(PASSED_ON_WITHIN);
            for request in dead {
                // This in turn notifies the next waiter.
                let _ = inner
                    .run(Access::Write, by, |transaction, rules| {
                        transaction.release(rules, &request)
                    })
                    .await;
            }
        });
    }

    /// Opens the file inline if it exists and needs no recovery, and otherwise on a blocking
    /// thread. For a short-lived process, that thread would cost more than the file.
    async fn reopen(self: &Arc<Self>, by: Moment) -> Result<(), Failure> {
        if Connection::opens_at_once(&self.path) {
            match self.open() {
                // The file was removed just now.
                Err(Failure::NotOpen) => {}
                other => return other,
            }
        }
        let inner = Arc::clone(self);
        let opening = rt::blocking(move || inner.open());
        match self.options.clock.until(by, opening).await {
            Some(Some(result)) => result,
            Some(None) => Err(StoreError::unavailable("the runtime is shutting down").into()),
            None => Err(Failure::Busy),
        }
    }

    pub(crate) fn close(&self) -> BoxFuture<'_, ()> {
        self.closed.store(true, Ordering::Release);
        Box::pin(async move {
            // A transaction on another thread ends soon, and no new one can begin.
            for _ in 0..CLOSE_POLLS {
                // A separate statement ensures that the lock is not held across the await.
                let taken = self.try_connection().map(|mut guard| guard.take());
                if let Some(connection) = taken {
                    if let Some(connection) = connection {
                        self.checkpointer.close(connection).await;
                    }
                    break;
                }
                rt::sleep(Backoff::SHORTEST).await;
            }
            for _ in 0..CHECKPOINT_POLLS {
                if !self.checkpointer.is_needed() {
                    return;
                }
                rt::sleep(Backoff::SHORTEST).await;
            }
        })
    }

    fn check(&self, by: Moment) -> Result<(), StoreError> {
        if self.closed.load(Ordering::Acquire) {
            let message = format!("sqlite:{}: the store was closed", self.path.display());
            return Err(StoreError::new(StoreErrorKind::Closed, Outcome::NotDone, message));
        }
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

    pub(crate) fn attempt<A>(
        &self,
        access: Access,
        step: &impl Fn(&Transaction<'_>) -> rusqlite::Result<A>,
    ) -> Result<Done<A>, Failure> {
        self.attempt_on(FileId::at(&self.path), access, step)
    }

    /// Makes one attempt, given the file that is at the path now.
    fn attempt_on<A>(
        &self,
        file: Option<FileId>,
        access: Access,
        step: &impl Fn(&Transaction<'_>) -> rusqlite::Result<A>,
    ) -> Result<Done<A>, Failure> {
        let Some(mut guard) = self.try_connection() else { return Err(Failure::Busy) };
        // `close` sets this flag before it takes the connection.
        if self.closed.load(Ordering::Acquire) {
            return Err(Failure::NotOpen);
        }
        let connection = match guard.as_ref() {
            Some(connection) if connection.is_usable_for(file) => connection,
            Some(_) => {
                // The file was replaced, or this is a forked child. No transaction is open, so
                // closing in a child affects only its own descriptors.
                *guard = None;
                return Err(Failure::NotOpen);
            }
            None => return Err(Failure::NotOpen),
        };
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
        let Some(mut guard) = self.try_connection() else { return Err(Failure::Busy) };
        if guard.is_none() && !self.closed.load(Ordering::Acquire) {
            *guard = Some(self.watched(Connection::open(&self.path, &self.options)?));
        }
        Ok(())
    }

    /// Reconnects after the log was removed, unless that would lose commits. In that case the old
    /// connection must keep other clients out until a request tells the holders of their loss.
    pub(crate) fn replace_log(self: &Arc<Self>) -> Result<(), Failure> {
        let Some(mut guard) = self.try_connection() else { return Err(Failure::Busy) };
        if let Some(connection) = guard.as_ref()
            && (connection.is_usable(&self.path) || !connection.preserve_commits()?)
        {
            return Ok(());
        }
        *guard = None;
        if !self.closed.load(Ordering::Acquire) {
            // Only an open connection protects against the next removal. The first attempt fails if
            // it had to create the log.
            let open = || Connection::open_existing(&self.path, &self.options);
            *guard = Some(self.watched(open().or_else(|_| open())?));
        }
        Ok(())
    }

    fn watched(self: &Arc<Self>, connection: Connection) -> Connection {
        log_watcher::start(self, connection.log_in_use());
        connection
    }
}

/// How many dead waiters are skipped inline before a task takes over.
const PASSED_ON_AT_ONCE: u32 = 16;
/// By this time, even a long claim has expired.
const PASSED_ON_WITHIN: Duration = Duration::from_secs(5);
/// About a second. After that, the connection closes when the last clone of the store is dropped.
const CLOSE_POLLS: u32 = 1_000;
/// About a quarter of a second.
const CHECKPOINT_POLLS: u32 = 250;
