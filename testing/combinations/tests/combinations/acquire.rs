//! Calls each primitive's form of a [`Method`].

use std::{ops::ControlFlow, pin::pin};

use fencelock::{Error, ErrorKind, election::Leading, sync::Queued};
use futures_util::{Stream, StreamExt as _, future::LocalBoxFuture, stream::once};
use tokio::time::{sleep, timeout};

use crate::{choice::Method, handle::Handle, lock::Lock, scenario::ms};

/// What a caller does with its guard or view.
type Work<'a> = &'a dyn Fn(Handle) -> LocalBoxFuture<'a, ()>;

impl Lock {
    /// Acquires the lock and does the `work`, unless a single attempt finds the lock busy.
    pub(crate) async fn acquire(&self, method: Method, work: Work<'_>) -> Result<(), Error> {
        let guard = match method {
            Method::Lock => Some(self.lock().await?),
            Method::TryLock => self.try_lock().await?,
            Method::Enqueue => self.enqueue(Entry::Await).await?,
            Method::Run => return self.run(work).await,
            Method::TryRun => return self.try_run(work).await,
            Method::RunRecoverable => return self.run_recoverable(work).await,
            Method::RunStream => return self.run_stream(work).await,
            Method::GuardRun => return self.guard_run(work).await,
        };

        if let Some(guard) = guard {
            work(guard).await;
        }
        Ok(())
    }

    pub(crate) async fn lock(&self) -> Result<Handle, Error> {
        match self {
            Self::Mutex(lock) => lock.lock().await.map(Handle::Mutex),
            Self::Across(lock) => lock.lock().await.map(Handle::Across),
            Self::AllOf(lock) => lock.lock().await.map(Handle::AllOf),
            Self::Read(lock) => lock.read().await.map(Handle::Read),
            Self::Write(lock) => lock.write().await.map(Handle::Write),
            Self::Permits(lock, count) => lock.acquire_many(*count).await.map(Handle::Permit),
            Self::Reentrant(lock) => lock.lock().await.map(Handle::Reentrant),
            Self::Election(lock) => lock.campaign("").await.map(Handle::Leader),
            Self::Registry(lock) => lock.lock().await.map(Handle::Registry),
        }
    }

    async fn try_lock(&self) -> Result<Option<Handle>, Error> {
        let attempt = match self {
            Self::Mutex(lock) => lock.try_lock().await.map(Handle::Mutex),
            Self::Across(lock) => lock.try_lock().await.map(Handle::Across),
            Self::AllOf(lock) => lock.try_lock().await.map(Handle::AllOf),
            Self::Read(lock) => lock.try_read().await.map(Handle::Read),
            Self::Write(lock) => lock.try_write().await.map(Handle::Write),
            Self::Permits(lock, count) => lock.try_acquire_many(*count).await.map(Handle::Permit),
            Self::Reentrant(lock) => lock.try_lock().await.map(Handle::Reentrant),
            Self::Registry(lock) => lock.try_lock().await.map(Handle::Registry),
            Self::Election(_) => unreachable!("an election has no `try_lock`"),
        };

        match attempt {
            Ok(guard) => Ok(Some(guard)),
            Err(error) if error.kind() == ErrorKind::Busy => Ok(None),
            Err(error) => Err(error),
        }
    }

    pub(crate) async fn enqueue(&self, entry: Entry) -> Result<Option<Handle>, Error> {
        match self {
            Self::Mutex(lock) => entry.apply(lock.enqueue().await?, Handle::Mutex).await,
            Self::Read(lock) => entry.apply(lock.enqueue_read().await?, Handle::Read).await,
            Self::Write(lock) => entry.apply(lock.enqueue_write().await?, Handle::Write).await,
            Self::Permits(lock, count) => {
                entry.apply(lock.enqueue_many(*count).await?, Handle::Permit).await
            }
            Self::Reentrant(lock) => entry.apply(lock.enqueue().await?, Handle::Reentrant).await,
            _ => unreachable!("this primitive has no `enqueue`"),
        }
    }

    async fn run(&self, work: Work<'_>) -> Result<(), Error> {
        match self {
            Self::Mutex(lock) => lock.run(|it| work(Handle::View(it))).await,
            Self::Across(lock) => lock.run(|it| work(Handle::AcrossView(it))).await,
            Self::AllOf(lock) => lock.run(|it| work(Handle::AllOfView(it))).await,
            Self::Read(lock) => lock.run_read(|it| work(Handle::ReadView(it))).await,
            Self::Write(lock) => lock.run_write(|it| work(Handle::View(it))).await,
            Self::Permits(lock, count) => {
                lock.run_many(*count, |it| work(Handle::PermitView(it))).await
            }
            Self::Reentrant(lock) => lock.run(|it| work(Handle::View(it))).await,
            Self::Registry(lock) => lock.run(|it| work(Handle::View(it))).await,
            Self::Election(lock) => {
                let one_term = |leading: Leading| async move {
                    work(Handle::View(leading.held().clone())).await;
                    ControlFlow::Break(())
                };
                lock.lead("", one_term).await
            }
        }
    }

    async fn guard_run(&self, work: Work<'_>) -> Result<(), Error> {
        let Self::Mutex(lock) = self else { unreachable!("only a mutex's guard has `run`") };

        let guard = lock.lock().await?;
        guard.run(|it| work(Handle::View(it))).await
    }

    async fn try_run(&self, work: Work<'_>) -> Result<(), Error> {
        match self {
            Self::Mutex(lock) => lock.try_run(|it| work(Handle::View(it))).await.map(drop),
            Self::Permits(lock, count) => {
                lock.try_run_many(*count, |it| work(Handle::PermitView(it))).await.map(drop)
            }
            Self::Registry(lock) => lock.try_run(|it| work(Handle::View(it))).await.map(drop),
            _ => unreachable!("this primitive has no `try_run`"),
        }
    }

    async fn run_recoverable(&self, work: Work<'_>) -> Result<(), Error> {
        let result = match self {
            Self::Mutex(lock) => lock.run_recoverable(|it| work(Handle::View(it))).await,
            Self::Across(lock) => lock.run_recoverable(|it| work(Handle::AcrossView(it))).await,
            Self::AllOf(lock) => lock.run_recoverable(|it| work(Handle::AllOfView(it))).await,
            Self::Read(lock) => lock.run_read_recoverable(|it| work(Handle::ReadView(it))).await,
            Self::Write(lock) => lock.run_write_recoverable(|it| work(Handle::View(it))).await,
            Self::Permits(lock, count) => {
                lock.run_many_recoverable(*count, |it| work(Handle::PermitView(it))).await
            }
            Self::Reentrant(lock) => lock.run_recoverable(|it| work(Handle::View(it))).await,
            _ => unreachable!("this primitive has no `run_recoverable`"),
        };
        result.map_err(|failure| failure.error)
    }

    async fn run_stream(&self, work: Work<'_>) -> Result<(), Error> {
        let items = |view| once(work(view));
        match self {
            Self::Mutex(lock) => drain(lock.run_stream(|it| items(Handle::View(it)))).await,
            Self::AllOf(lock) => drain(lock.run_stream(|it| items(Handle::AllOfView(it)))).await,
            Self::Read(lock) => drain(lock.run_read_stream(|it| items(Handle::ReadView(it)))).await,
            Self::Write(lock) => drain(lock.run_write_stream(|it| items(Handle::View(it)))).await,
            Self::Permits(lock, count) => {
                drain(lock.run_many_stream(*count, |it| items(Handle::PermitView(it)))).await
            }
            Self::Reentrant(lock) => drain(lock.run_stream(|it| items(Handle::View(it)))).await,
            _ => unreachable!("this primitive has no `run_stream`"),
        }
    }
}

/// What a caller does with its queue entry.
#[derive(Clone, Copy)]
pub(crate) enum Entry {
    Await,
    Drop,
}

impl Entry {
    async fn apply<G>(
        self,
        mut queued: Queued<G>,
        wrap: fn(G) -> Handle,
    ) -> Result<Option<Handle>, Error> {
        let patience = ms(3);
        if matches!(self, Self::Drop) {
            sleep(patience).await;
            return Ok(None);
        }

        // An entry must survive a cancelled wait.
        let guard = match timeout(patience, queued.granted()).await {
            Ok(result) => result?,
            Err(_) => queued.granted().await?,
        };
        Ok(Some(wrap(guard)))
    }
}

async fn drain(stream: impl Stream<Item = Result<(), Error>>) -> Result<(), Error> {
    let mut stream = pin!(stream);
    while let Some(item) = stream.next().await {
        item?;
    }
    Ok(())
}
