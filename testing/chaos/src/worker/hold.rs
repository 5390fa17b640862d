//! Records the life of a guard of any type.

use std::{sync::Arc, time::Duration};

use fencelock::{
    Error, FencingToken, Guard, LockName, LossReason, Released,
    election::Leadership,
    sync::{AcrossGuard, CompositeGuard, Names, Permit, ReadGuard, ReentrantGuard, WriteGuard},
};

use super::{
    Worker,
    request::{Order, Request},
};
use crate::{
    counter::{Holder, Update},
    history::{Event, Grant, Lock, Mode, Usage, Writer},
    target::LIMIT,
    time::{Time, ms, now},
};

/// How often a holder looks for a renewal.
const SAMPLE_INTERVAL: Duration = ms(40);

pub(super) enum AnyGuard {
    Mutex(Guard),
    Across(AcrossGuard),
    Leader(Leadership),
    Read(ReadGuard),
    Write(WriteGuard),
    Permit(Permit),
    Reentrant(ReentrantGuard),
    Composite(CompositeGuard),
}

/// Evaluates `$call` for any guard, or `$leader` for a leadership.
macro_rules! dispatch {
    ($any:expr, $guard:ident => $call:expr) => {
        dispatch!($any, $guard => $call, $call)
    };
    ($any:expr, $guard:ident => $call:expr, $leader:expr) => {
        match $any {
            AnyGuard::Mutex($guard) => $call,
            AnyGuard::Across($guard) => $call,
            AnyGuard::Leader($guard) => $leader,
            AnyGuard::Read($guard) => $call,
            AnyGuard::Write($guard) => $call,
            AnyGuard::Permit($guard) => $call,
            AnyGuard::Reentrant($guard) => $call,
            AnyGuard::Composite($guard) => $call,
        }
    };
}

impl AnyGuard {
    fn validity_left(&self) -> Duration {
        dispatch!(self, guard => guard.validity_left())
    }

    fn lease(&self) -> Option<String> {
        match self {
            Self::Mutex(guard) => Some(guard.token_hash()),
            Self::Write(guard) => Some(guard.token_hash()),
            Self::Leader(leader) => Some(leader.guard().token_hash()),
            _ => None,
        }
    }

    fn locks(&self, owner: u8) -> Vec<Lock> {
        let lock = |name: &LockName, mode, fencing_token| Lock {
            name: name.to_string(),
            mode,
            fencing_token,
        };
        let fenced = |name: &LockName, mode, fencing_token: Option<FencingToken>| {
            lock(name, mode, fencing_token.map(|it| it.as_u64()))
        };
        let each = |names: &Names, fencing_token| {
            names.iter().map(|name| fenced(name, Mode::Exclusive, fencing_token)).collect()
        };
        let permits = |count| Mode::Permits { count, limit: LIMIT };
        match self {
            Self::Mutex(it) => each(it.names(), it.fencing_token()),
            Self::Across(it) => each(it.names(), it.fencing_token()),
            Self::Leader(it) => vec![fenced(it.name(), Mode::Exclusive, it.term())],
            Self::Write(it) => vec![fenced(it.name(), Mode::Exclusive, it.fencing_token())],
            Self::Reentrant(it) => vec![fenced(it.name(), Mode::Owner(owner), it.fencing_token())],
            Self::Permit(it) => vec![lock(it.name(), permits(it.permits()), it.number())],
            Self::Read(it) => {
                vec![lock(it.name(), Mode::Shared, it.shared_token().map(|it| it.as_u64()))]
            }
            Self::Composite(it) => it
                .parts()
                .map(|part| match (part.permits(), part.shared_token()) {
                    (0, Some(shared)) => lock(part.name(), Mode::Shared, Some(shared.as_u64())),
                    (0, None) => fenced(part.name(), Mode::Exclusive, part.fencing_token()),
                    (count, _) => lock(part.name(), permits(count), None),
                })
                .collect(),
        }
    }
}

pub(super) struct Hold {
    worker: Arc<Worker>,
    guard: AnyGuard,
    id: u64,
    requested: Time,
    /// The recorded end of validity. The clock is read first, so this is never too late.
    until: Time,
    pub(super) request: Request,
}

impl Hold {
    pub(super) fn new(
        worker: Arc<Worker>,
        guard: AnyGuard,
        id: u64,
        request: Request,
        requested: Time,
    ) -> Self {
        let from = now();
        let until = from + guard.validity_left();
        worker.recorder.record(&Event::Granted(Grant {
            id,
            client: worker.settings.client,
            usage: request.usage,
            locks: guard.locks(request.owner),
            lease: if request.order == Order::StrictFifo { None } else { guard.lease() },
            ttl: request.ttl,
            bound: request.bound && worker.client.capabilities().binding,
            requested,
            from,
            until,
        }));
        Self { worker, guard, id, requested, until, request }
    }

    /// Keeps the guard for `duration` or until it is lost.
    pub(super) async fn work(&mut self, duration: Duration) {
        let end = now() + duration;
        while let Some(left) = end.checked_sub(now()) {
            let lost = async { dispatch!(&self.guard, guard => guard.lost().await) };
            match tokio::time::timeout(left.min(SAMPLE_INTERVAL), lost).await {
                Ok(LossReason::Expired | LossReason::MaxHold) => return,
                Ok(reason) => return record_loss(&self.worker, self.id, self.until, &reason),
                Err(_) => self.record_validity(),
            }
        }
    }

    /// Begins an update under a mutex. Returns `None` if it has no counter, or if that refuses it.
    pub(super) async fn read_counter(&self) -> Option<Update> {
        let AnyGuard::Mutex(guard) = &self.guard else { panic!("only a mutex has a counter") };
        let fencing_token = guard.fencing_token()?;
        let name = self.request.name.to_owned();
        let holder = Holder { id: self.id, writer: Writer::Task, name, fencing_token };

        let worker = Arc::clone(&self.worker);
        let read = move || worker.settings.target.read_counter(holder);
        tokio::task::spawn_blocking(read).await.expect("the read does not panic")
    }

    pub(super) fn is_valid(&self) -> bool {
        !self.guard.validity_left().is_zero()
    }

    pub(super) async fn renew(&mut self) {
        let (ttl, from) = (self.request.ttl, now());
        match dispatch!(&self.guard, it => it.renew(ttl).await, it.guard().renew(ttl).await) {
            Ok(()) => self.record_validity(),
            Err(error) => self.worker.record_error(from, &error),
        }
    }

    fn record_validity(&mut self) {
        let (at, left) = (now(), self.guard.validity_left());
        if !left.is_zero() && at + left > self.until + ms(1) {
            self.until = at + left;
            self.worker.recorder.record(&Event::Extended { id: self.id, until: self.until });
        }
    }

    pub(super) fn record_end(&self) {
        let (at, valid) = (now(), self.is_valid());
        self.worker.recorder.record(&Event::Ended { id: self.id, at, valid });
    }

    pub(super) async fn release(self) {
        self.record_end();
        let released = dispatch!(self.guard, it => it.release().await, it.resign().await);
        if matches!(released, Released::Taken | Released::Expired) {
            record_loss(&self.worker, self.id, self.until, &("release", released));
        }
    }

    /// Cancels the work while a commit is on its way. The hold lasts until that takes effect, after
    /// `latency`, or until the lease ends.
    pub(super) async fn cancel_commit(self, latency: Duration) {
        let Self { worker, guard: AnyGuard::Mutex(guard), id, until, .. } = self else {
            panic!("only a mutex is cancelled");
        };

        let mut committed_at = None;
        let commit = |_| {
            let at = now();
            committed_at = Some(at + latency);
            // If this process is killed, its hold ends here.
            worker.recorder.record(&Event::Ended { id, at, valid: true });
            std::future::pending::<()>()
        };
        let _cancelled = tokio::time::timeout(Duration::ZERO, guard.run(commit)).await;

        let Some(at) = committed_at else {
            // The lock was lost before its work began.
            return worker.recorder.record(&Event::Ended { id, at: now(), valid: false });
        };
        tokio::time::sleep(latency).await;
        worker.recorder.record(&Event::Ended { id, at: at.min(until), valid: true });
    }

    /// Leaves the lease to expire, or drops a guard that has no `leak`.
    pub(super) async fn leak(self) {
        self.record_end();
        let leaked = match self.guard {
            AnyGuard::Mutex(guard) => guard.leak().await.is_ok(),
            AnyGuard::Read(guard) => guard.leak().await.is_ok(),
            AnyGuard::Write(guard) => guard.leak().await.is_ok(),
            AnyGuard::Permit(guard) => guard.leak().await.is_ok(),
            _ => false,
        };
        if leaked {
            self.worker.recorder.record(&Event::Leaked { id: self.id });
        }
    }

    pub(super) async fn downgrade(self, id: u64) -> Result<Self, Error> {
        self.record_end();
        let AnyGuard::Write(writer) = self.guard else { panic!("only a writer can downgrade") };
        let reader = AnyGuard::Read(writer.downgrade().await?);
        let request = Request { usage: Usage::Downgrade, ..self.request };
        Ok(Self::new(self.worker, reader, id, request, self.requested))
    }
}

fn record_loss(worker: &Worker, id: u64, until: Time, reason: &dyn std::fmt::Debug) {
    let at = now();
    if at < until {
        worker.recorder.record(&Event::LostEarly { id, at, reason: format!("{reason:?}") });
    }
}
