//! The [`Store`] implementation, which maps each operation to a transaction.

use std::{
    fmt,
    path::{Path, PathBuf},
    sync::Arc,
};

use fencelock_core::{
    AcquireRequest, Acquired, Binding, Details, DowngradeRequest, Downgraded, ExchangeRequest,
    Exchanged, ForceReleaseRequest, Forced, HealRequest, Healed, InspectRequest, Inspection,
    LimitSet, ListRequest, Moment, NotHeld, Page, RaiseFenceRequest, Raised, ReleaseRequest,
    Released, RenewRequest, Renewed, RevokeRequest, Revoked, SetLimitRequest, ShortenRequest,
    Shortened, StoreNow,
};
use fencelock_store::{
    BoxFuture, Capabilities, Clock, Conditional, ConditionalRequest, Modes, ShareRequest, Store,
    StoreError, StoreResult, Subscription, WakeupSink,
    doctor::{DiagnoseRequest, Diagnosis},
    rt,
    transactional::Call,
};

use crate::{
    connection::store_now,
    doctor,
    executor::Executor,
    failure::{Failure, shutting_down},
    file::hard_links::{self, Search},
    options::Options,
    tables::row::MAX_PROCESSES,
    wakeups::{subscriber, wake_folder::SocketFile},
};

/// A lock store in a file shared by the processes of one machine. Clones share a connection.
///
/// Leases use the machine's monotonic clock. On Linux, it stops during suspend for holders and
/// waiters alike. On macOS, it keeps advancing, so a lease can expire while the machine sleeps.
///
/// A reboot does not end a lease early: a lease from an earlier boot lasts until its
/// wall-clock expiry. A power failure can lose recent commits, including leases not bound to a
/// process, unless the store uses [`Durability::Power`](crate::Durability), which syncs every
/// commit. The default is WAL mode with `synchronous=NORMAL`. Fencing tokens and retention use the
/// wall clock.
///
/// Each write is one transaction, and inspection takes no write lock. If the file is busy, a
/// request retries until its deadline. Renewals and releases overtake a client's waiting acquires,
/// but have no strict priority between processes.
///
/// A lease bound to processes ends once they have all exited. Only a client in the same boot, time
/// namespace and PID namespace makes that decision. Zombies count as exited, and processes hidden
/// by `hidepid` do not. A crashed holder sends no notification, so the first waiter checks for a
/// crash about every 120 ms.
///
/// # Files
///
/// On Linux, the file must be on ext2/3/4, XFS, Btrfs, ZFS, bcachefs, tmpfs, F2FS or overlayfs, and
/// on macOS on APFS, HFS+ or tmpfs. Waiters are notified through Unix sockets in `PATH.wake`, and
/// poll if that directory is unwritable or has unsafe permissions.
///
/// To share an existing store with a group, make its directory a group directory. Then run
/// `chgrp GROUP` and `chmod g+rw` on `PATH`, `PATH-wal` and `PATH-shm`, and remove `PATH.wake`.
///
/// If another table appears in the file, as after a migration, clients stop writing to it, and
/// holders lose their locks. On a full disk, new names fail with `Full`, and renewals continue
/// while the write-ahead log has room.
///
/// | Do not | Reason |
/// |---|---|
/// | Delete or replace `PATH` | That discards its locks. Clients reopen the path on their next call. |
/// | Delete `PATH-wal` or `PATH-shm` | While no client has the file open, that undoes recent commits. Otherwise requests fail until every client has noticed, and holders may lose their locks. |
/// | Open `PATH-shm` in a holder | Closing it drops the process's locks on that file. |
/// | Use a second path to the file | It would have separate locks. Single-file bind mounts and second hard links are refused, but a linked directory is recognised only while the original is in use. |
///
/// On macOS, waiters poll if `PATH` is longer than about 80 bytes, and a dead holder's lease lasts
/// for its TTL if the process is a zombie. Do not create the file with `touch` there, because
/// threads that open an empty file together can fail.
#[derive(Clone, Debug)]
pub struct SqliteStore {
    inner: Arc<Executor>,
}

impl SqliteStore {
    /// Returns the path of the lock file.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.inner.path
    }

    /// Returns the current readings of the store's clocks.
    #[must_use]
    pub fn store_now(&self) -> StoreNow {
        store_now(&self.inner.options.clock)
    }

    pub(crate) fn made(path: PathBuf, options: Options) -> Self {
        Self { inner: Arc::new(Executor::new(path, options)) }
    }
}

fn check_binding(binding: &Binding) -> Result<(), StoreError> {
    match binding {
        Binding::Processes(processes) if processes.len() > MAX_PROCESSES => {
            Err(StoreError::unsupported(format!(
                "a lease can be bound to at most {MAX_PROCESSES} processes, not {}",
                processes.len()
            )))
        }
        _ => Ok(()),
    }
}

impl fmt::Display for SqliteStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "sqlite:{}", self.inner.path.display())
    }
}

impl Store for SqliteStore {
    fn capabilities(&self) -> Capabilities {
        let mut capabilities = Capabilities::full("native");
        capabilities.binding = true;
        capabilities.queue = true;
        capabilities.modes = Modes::ALL;
        capabilities.conditional = true;
        capabilities.revoke = true;
        capabilities.wakeups = true;
        capabilities.chosen_tokens = true;
        capabilities
    }

    fn clock(&self) -> Clock {
        self.inner.options.clock.clone()
    }

    fn connect(&self, by: Moment) -> BoxFuture<'_, StoreResult<()>> {
        self.inner.run(Call::Read, by, &(), |_, _, ()| Ok(()))
    }

    fn acquire<'a>(
        &'a self,
        request: &'a AcquireRequest,
        by: Moment,
    ) -> BoxFuture<'a, StoreResult<Acquired>> {
        if let Err(error) = check_binding(&request.binding) {
            return Box::pin(async { Err(error) });
        }

        let call = Call::Acquire(request.token);
        self.inner.run(call, by, request, |tx, rules, request| tx.acquire(rules, request))
    }

    fn renew<'a>(
        &'a self,
        batch: &'a [RenewRequest],
        by: Moment,
    ) -> BoxFuture<'a, StoreResult<Vec<Renewed>>> {
        if batch.len() > RenewRequest::MAX_BATCH {
            return Box::pin(async {
                Err(StoreError::unsupported("too many leases in one renewal batch"))
            });
        }

        if hard_links::void_leases(self.path(), Search::Processes) {
            return self.inner.run(Call::Read, by, batch, |_, _, batch| {
                Ok(vec![Renewed::NotHeld(NotHeld::Absent); batch.len()])
            });
        }

        if batch.iter().any(|request| request.unattended) {
            self.inner.checkpointer.require_on_close();
        }

        let call = Call::Renew(batch.iter().map(|request| request.token).collect());
        self.inner.run(call, by, batch, |tx, rules, batch| tx.renew(rules, batch))
    }

    fn shorten<'a>(
        &'a self,
        request: &'a ShortenRequest,
        by: Moment,
    ) -> BoxFuture<'a, StoreResult<Shortened>> {
        let call = Call::Update(request.token);
        self.inner.run(call, by, request, |tx, rules, request| tx.shorten(rules, request))
    }

    fn release<'a>(
        &'a self,
        request: &'a ReleaseRequest,
        by: Moment,
    ) -> BoxFuture<'a, StoreResult<Released>> {
        Box::pin(async move {
            let call = Call::Release(request.token);
            let release =
                self.inner.run(call, by, request, |tx, rules, request| tx.release(rules, request));
            let mut reply = release.await?;

            if reply.answer == Released::Held
                && hard_links::void_leases(self.path(), Search::Folder)
            {
                reply.answer = Released::Expired;
            }
            Ok(reply)
        })
    }

    fn exchange_token<'a>(
        &'a self,
        request: &'a ExchangeRequest,
        by: Moment,
    ) -> BoxFuture<'a, StoreResult<Exchanged>> {
        if let Err(error) = check_binding(&request.binding) {
            return Box::pin(async { Err(error) });
        }

        let call = Call::Exchange([request.from, request.to]);
        self.inner.run(call, by, request, |tx, rules, request| tx.exchange(rules, request))
    }

    fn downgrade<'a>(
        &'a self,
        request: &'a DowngradeRequest,
        by: Moment,
    ) -> BoxFuture<'a, StoreResult<Downgraded>> {
        let call = Call::Update(request.token);
        self.inner.run(call, by, request, |tx, rules, request| tx.downgrade(rules, request))
    }

    fn set_limit<'a>(
        &'a self,
        request: &'a SetLimitRequest,
        by: Moment,
    ) -> BoxFuture<'a, StoreResult<LimitSet>> {
        self.inner.run(Call::Admin, by, request, |tx, rules, request| tx.set_limit(rules, request))
    }

    fn raise_fence<'a>(
        &'a self,
        request: &'a RaiseFenceRequest,
        by: Moment,
    ) -> BoxFuture<'a, StoreResult<Raised>> {
        let call = Call::Update(request.token);
        self.inner.run(call, by, request, |tx, rules, request| tx.raise(rules, request))
    }

    fn heal<'a>(
        &'a self,
        request: &'a HealRequest,
        by: Moment,
    ) -> BoxFuture<'a, StoreResult<Healed>> {
        let call = Call::Update(request.token);
        self.inner.run(call, by, request, |tx, rules, request| tx.heal(rules, request))
    }

    fn inspect<'a>(
        &'a self,
        request: &'a InspectRequest,
        by: Moment,
    ) -> BoxFuture<'a, StoreResult<Inspection>> {
        let free = Inspection::Free { fencing_token: None };
        self.inner
            .run_or(free, Call::Read, by, request, |tx, rules, request| tx.inspect(rules, request))
    }

    fn list<'a>(
        &'a self,
        request: &'a ListRequest,
        by: Moment,
    ) -> BoxFuture<'a, StoreResult<Page>> {
        let empty = Page::new(Vec::new(), None);
        self.inner
            .run_or(empty, Call::Read, by, request, |tx, rules, request| tx.list(rules, request))
    }

    fn force_release<'a>(
        &'a self,
        request: &'a ForceReleaseRequest,
        by: Moment,
    ) -> BoxFuture<'a, StoreResult<Forced>> {
        self.inner.run_or(Forced::WasFree, Call::Admin, by, request, |tx, rules, request| {
            tx.force(rules, request)
        })
    }

    fn revoke<'a>(
        &'a self,
        request: &'a RevokeRequest,
        by: Moment,
    ) -> BoxFuture<'a, StoreResult<Revoked>> {
        self.inner.run_or(Revoked::WasFree, Call::Admin, by, request, |tx, rules, request| {
            tx.revoke(rules, request)
        })
    }

    fn if_held<'a>(
        &'a self,
        request: &'a ConditionalRequest,
        by: Moment,
    ) -> BoxFuture<'a, StoreResult<Conditional>> {
        self.inner.run(Call::Admin, by, request, |tx, rules, request| tx.if_held(rules, request))
    }

    fn details<'a>(
        &'a self,
        request: &'a InspectRequest,
        by: Moment,
    ) -> BoxFuture<'a, StoreResult<Details>> {
        let free = Inspection::Free { fencing_token: None }.into();
        self.inner
            .run_or(free, Call::Read, by, request, |tx, rules, request| tx.details(rules, request))
    }

    fn if_shared<'a>(
        &'a self,
        request: &'a ShareRequest,
        by: Moment,
    ) -> BoxFuture<'a, StoreResult<Conditional>> {
        self.inner.run_or(
            Conditional::HolderChanged,
            Call::Admin,
            by,
            request,
            |tx, rules, request| tx.if_shared(rules, request),
        )
    }

    fn diagnose<'a>(&'a self, _: &'a DiagnoseRequest, by: Moment) -> BoxFuture<'a, Diagnosis> {
        Box::pin(doctor::diagnose(self, &self.inner, by))
    }

    fn listen(
        &self,
        sink: Arc<dyn WakeupSink>,
        by: Moment,
    ) -> BoxFuture<'_, Result<Subscription, StoreError>> {
        Box::pin(async move {
            // Open the file, creating it if necessary.
            let _ = self.connect(by).await?;

            let path = self.inner.path.clone();
            let taking = rt::blocking(move || SocketFile::take(&path));
            let Some(finished) = self.inner.options.clock.timeout_at(by, taking).await else {
                return Err(self.inner.fail(Failure::Busy));
            };
            let Some(taken) = finished else { return Err(shutting_down()) };

            let (socket_file, socket) = taken?;
            subscriber::listen(socket_file, socket, sink)
        })
    }

    fn close(&self) -> BoxFuture<'_, ()> {
        self.inner.close()
    }
}

#[cfg(test)]
mod tests {
    use fencelock_core::{EnqueueRequest, ListenerId, LockName, Token, Ttl, Wakeup};

    use super::*;
    use crate::tables::transaction::Transaction;

    struct NullSink;

    impl WakeupSink for NullSink {
        fn wake(&self, _: Wakeup) {}
        fn broken(&self) {}
    }

    fn names() -> LockName {
        LockName::new("x").expect("a name")
    }

    async fn acquire(store: &SqliteStore, listener: Option<ListenerId>) -> (Token, Acquired) {
        let ttl = Ttl::from_millis(60_000).expect("a ttl");
        let token = rt::fresh_token();
        let mut request = AcquireRequest::new(names(), token, ttl);
        request.place = Some(EnqueueRequest::new(ttl, EnqueueRequest::LIVE));
        request.listener = listener;
        (token, store.acquire(&request, Moment::NEVER).await.expect("a reply").answer)
    }

    async fn holder(store: &SqliteStore) -> Option<Token> {
        let request = InspectRequest::new(names());
        match store.inspect(&request, Moment::NEVER).await.expect("a reply").answer {
            Inspection::Held(holder) => {
                let hex = holder.proof.expect("the holder's token");
                Token::from_hex(hex.reveal()).ok()
            }
            _ => None,
        }
    }

    /// The waiter may have found its grant by polling, and left with the lock.
    #[test]
    fn waiter_that_exits_before_its_wakeup_keeps_the_lock() {
        let folder = tempfile::tempdir().expect("a folder");
        rt::block_on(async {
            let store = SqliteStore::open(folder.path().join("locks.db")).expect("a path");
            let (first, _) = acquire(&store, None).await;
            let subscriber = store.listen(Arc::new(NullSink), Moment::NEVER).await;
            let subscriber = subscriber.expect("a subscription");
            let (waiter, answer) = acquire(&store, Some(subscriber.listener)).await;
            assert!(matches!(answer, Acquired::Queued(_)), "{answer:?}");

            let release = ReleaseRequest::new(names(), first);
            let step =
                |transaction: &Transaction<'_>| transaction.release(store.inner.rules, &release);
            let done = store.inner.attempt(&Call::Release(first), &step).expect("a commit");
            drop(subscriber);
            store.inner.deliver(done.outbox);

            assert_eq!(holder(&store).await, Some(waiter));
        });
    }
}
