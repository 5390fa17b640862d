//! One server, which applies the real lock rules with a limited capacity.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    sync::Arc,
    time::Duration,
};

use fencelock_core::{
    AcquireRequest, Acquired, ListenerId, LockName, LockTable, Moment, Queued, RecordState,
    ReleaseRequest, Released, StoreNow, StoreTime, Token, Wakeup,
};
use fencelock_store::WakeupSink;

use crate::scenario::{Service, StoreKind};

/// A subscription's client and receiver.
pub(crate) type Subscriber = (usize, Arc<dyn WakeupSink>);

/// How long a grant takes to become durable, which delays its reply.
#[derive(Clone, Copy)]
pub(crate) enum Commit {
    Instant,
    /// Only grants wait, each for its own acknowledgement.
    Each(Duration),
    /// One transaction runs at a time, and the next has all requests that arrived meanwhile.
    Batched(Duration),
}

pub(crate) struct Server {
    kind: StoreKind,
    pub(crate) table: LockTable,
    pub(crate) subscribers: BTreeMap<ListenerId, Subscriber>,
    /// When the last accepted request ends, or the stall does.
    busy_until: Moment,
    stalled_until: Moment,
    pub(crate) longest_backlog: Duration,
    /// When the last batch starts, after which no request can join it.
    batch_start: Moment,
    /// Whether the request that has just been executed was granted.
    has_granted: bool,
    /// The last batched commit.
    committing: Range<Moment>,
    /// The waiters that a release notifies, on a store with hints.
    hinted: BTreeMap<LockName, Vec<(ListenerId, Token)>>,
    hints: Vec<(ListenerId, Wakeup)>,
    /// Every name that was ever requested.
    names: BTreeSet<LockName>,
    /// When a release ended a lease, including one that never reached its caller.
    pub(crate) releases: BTreeMap<Token, (LockName, StoreTime)>,
}

impl Server {
    pub(crate) fn new(kind: StoreKind) -> Self {
        Self {
            kind,
            table: LockTable::default(),
            subscribers: BTreeMap::new(),
            busy_until: Moment::START,
            stalled_until: Moment::START,
            longest_backlog: Duration::ZERO,
            batch_start: Moment::START,
            has_granted: false,
            committing: Moment::START..Moment::START,
            hinted: BTreeMap::new(),
            hints: Vec::new(),
            names: BTreeSet::new(),
            releases: BTreeMap::new(),
        }
    }

    /// Returns when a request that arrives at `now` takes effect.
    pub(crate) fn accept(&mut self, service: Service, now: Moment) -> Moment {
        match service {
            Service::Batches(_) if now <= self.batch_start => {}
            Service::OneByOne(span) | Service::Batches(span) => {
                self.batch_start = self.busy_until.max(now);
                self.busy_until = self.batch_start.saturating_add(span);
            }
        }
        let backlog = self.batch_start.saturating_since(now.max(self.stalled_until));
        self.longest_backlog = self.longest_backlog.max(backlog);
        self.busy_until
    }

    /// Returns when the request that has just been executed can be answered.
    pub(crate) fn commit(
        &mut self,
        commit: Commit,
        now: Moment,
        vary: impl FnOnce(Duration) -> Duration,
    ) -> Moment {
        let has_granted = std::mem::take(&mut self.has_granted);
        match commit {
            Commit::Each(span) if has_granted => now.saturating_add(vary(span)),
            Commit::Each(_) | Commit::Instant => now,
            Commit::Batched(span) => {
                if has_granted && now > self.committing.start {
                    let start = self.committing.end.max(now);
                    self.committing = start..start.saturating_add(vary(span));
                }
                self.committing.end.max(now)
            }
        }
    }

    pub(crate) fn stall(&mut self, until: Moment) {
        (self.busy_until, self.stalled_until) = (self.busy_until.max(until), until);
    }

    pub(crate) fn acquire(&mut self, mut request: AcquireRequest, now: StoreNow) -> Acquired {
        self.names.extend(request.names.iter().cloned());
        if !matches!(self.kind, StoreKind::Hints | StoreKind::Polled) {
            let answer = self.table.acquire(&request, now);
            self.has_granted = matches!(answer, Acquired::Granted(_));
            return answer;
        }
        let listener = request.place.take().and(request.listener.take());
        let waiters = self.hinted.entry(request.names.first().clone()).or_default();
        waiters.retain(|(_, token)| *token != request.token);
        match (self.table.acquire(&request, now), listener) {
            (Acquired::Busy(busy), Some(listener)) => {
                waiters.push((listener, request.token));
                Acquired::Queued(Queued::new(busy, 1))
            }
            (answer, _) => answer,
        }
    }

    pub(crate) fn release(&mut self, request: &ReleaseRequest, now: StoreNow) -> Released {
        let (answer, name) = (self.table.release(request, now), request.names.first());
        if answer == Released::Held {
            self.releases.entry(request.token).or_insert((name.clone(), now.lease));
        }
        let Some(waiters) = self.hinted.get_mut(name) else { return answer };
        waiters.retain(|(_, token)| *token != request.token);
        if !self.table.record(name).is_some_and(|record| record.is_live(now)) {
            // Each client wakes its first waiter.
            let first: BTreeMap<_, _> = waiters.iter().rev().copied().collect();
            self.hints.extend(first.into_iter().map(|(to, token)| (to, Wakeup::Turn(token))));
        }
        answer
    }

    pub(crate) fn take_wakeups(&mut self) -> Vec<(Subscriber, Wakeup)> {
        let all = self.table.take_wakeups().into_iter().chain(self.hints.drain(..));
        all.filter_map(|(to, wakeup)| Some((self.subscribers.get(&to)?.clone(), wakeup))).collect()
    }

    pub(crate) fn drop_subscribers(&mut self) -> Vec<Arc<dyn WakeupSink>> {
        let all = std::mem::take(&mut self.subscribers);
        all.keys().for_each(|listener| self.table.set_gone(*listener));
        all.into_values().map(|(_, sink)| sink).collect()
    }

    /// Returns the names that have a holder.
    pub(crate) fn held(&self, now: StoreNow) -> impl Iterator<Item = &LockName> {
        self.names.iter().filter(move |name| {
            let record = self.table.record(name);
            record.is_some_and(|it| it.is_live(now) && it.state != RecordState::Reserved)
        })
    }
}
