//! The executable specification of a store, which maps an operation and a time to a reply.
//!
//! The memory store wraps this table with a mutex and a clock. Redis and SQLite are compared with
//! it operation by operation, using the times that they report.

use alloc::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    vec::Vec,
};
use core::{mem, ops::Bound};

use crate::{
    AcquireRequest, Acquired, Binding, Cursor, Delivery, Details, DowngradeRequest, Downgraded,
    ExchangeRequest, Exchanged, ForceReleaseRequest, Forced, Foreign, ForeignKind, HealRequest,
    Healed, InspectRequest, Inspection, LimitSet, ListRequest, ListenerId, LockName, Names,
    NotHeld, Page, QueueEntry, QueueStorage, RaiseFenceRequest, Raised, Record, ReleaseRequest,
    Released, RenewRequest, Renewed, RevokeRequest, Revoked, Rules, SetLimitRequest,
    ShortenRequest, Shortened, StoreNow, Token, Wakeup,
};

/// An in-memory table of locks that defines how every store must behave.
#[derive(Clone, Debug, Default)]
pub struct LockTable {
    rules: Rules,
    records: BTreeMap<LockName, Record>,
    foreign: BTreeMap<LockName, ForeignKind>,
    lines: BTreeMap<LockName, VecDeque<QueueEntry>>,
    gone: BTreeSet<ListenerId>,
    outbox: Vec<(ListenerId, Wakeup)>,
}

impl LockTable {
    /// Creates an empty table.
    #[must_use]
    pub fn new(rules: Rules) -> Self {
        Self { rules, ..Self::default() }
    }

    /// Acquires all names or none.
    pub fn acquire(&mut self, request: &AcquireRequest, now: StoreNow) -> Acquired {
        if let Some(foreign) = self.first_foreign(&request.names) {
            return Acquired::Foreign(foreign);
        }

        let rules = self.rules;
        self.apply(&request.names, now, |records, lines| {
            rules.acquire(records, lines, request, now)
        })
    }

    /// Extends a batch of leases and returns one reply for each, in order.
    pub fn renew(&mut self, batch: &[RenewRequest], now: StoreNow) -> Vec<Renewed> {
        batch.iter().map(|request| self.renew_one(request, now)).collect()
    }

    fn renew_one(&mut self, request: &RenewRequest, now: StoreNow) -> Renewed {
        if let Some(foreign) = self.first_foreign(&request.names) {
            return Renewed::NotHeld(NotHeld::Foreign(foreign.kind));
        }

        let rules = self.rules;
        self.apply(&request.names, now, |records, lines| rules.renew(records, lines, request, now))
    }

    /// Shortens a lease.
    pub fn shorten(&mut self, request: &ShortenRequest, now: StoreNow) -> Shortened {
        if let Some(foreign) = self.first_foreign(&request.names) {
            return Shortened::NotHeld(NotHeld::Foreign(foreign.kind));
        }

        let rules = self.rules;
        self.apply(&request.names, now, |records, lines| {
            rules.shorten(records, lines, request, now)
        })
    }

    /// Releases a lease.
    pub fn release(&mut self, request: &ReleaseRequest, now: StoreNow) -> Released {
        // A foreign value has overwritten that name's record. Release the other names anyway.
        let (own, foreign): (Vec<_>, Vec<_>) =
            request.names.iter().cloned().partition(|name| !self.foreign.contains_key(name));

        let Ok(names) = Names::new(own) else { return Released::Taken };
        let rules = self.rules;
        let answer =
            self.apply(&names, now, |records, lines| rules.release(records, lines, request, now));
        if foreign.is_empty() { answer } else { Released::Taken }
    }

    /// Exchanges the token of a lease.
    pub fn exchange_token(&mut self, request: &ExchangeRequest, now: StoreNow) -> Exchanged {
        if let Some(foreign) = self.first_foreign(&request.names) {
            return Exchanged::NotHeld(NotHeld::Foreign(foreign.kind));
        }

        let rules = self.rules;
        self.apply(&request.names, now, |records, _| rules.exchange_token(records, request, now))
    }

    /// Converts an exclusive lease into a shared one.
    pub fn downgrade(&mut self, request: &DowngradeRequest, now: StoreNow) -> Downgraded {
        if let Some(kind) = self.foreign.get(&request.name) {
            return Downgraded::NotHeld(NotHeld::Foreign(kind.clone()));
        }

        let rules = self.rules;
        let names = Names::one(request.name.clone());
        self.apply(&names, now, |records, lines| {
            rules.downgrade(&mut records[0], lines, request, &Binding::Unbound, now)
        })
    }

    /// Changes the limit of a semaphore.
    pub fn set_limit(&mut self, request: &SetLimitRequest, now: StoreNow) -> LimitSet {
        if let Some(kind) = self.foreign.get(&request.name) {
            return LimitSet::Foreign(kind.clone());
        }

        let rules = self.rules;
        let names = Names::one(request.name.clone());
        self.apply(&names, now, |records, lines| {
            rules.set_limit(&mut records[0], lines, request, now)
        })
    }

    /// Writes a larger fencing token to a lease.
    pub fn raise_fence(&mut self, request: &RaiseFenceRequest, now: StoreNow) -> Raised {
        if let Some(foreign) = self.first_foreign(&request.names) {
            return Raised::NotHeld(NotHeld::Foreign(foreign.kind));
        }

        let rules = self.rules;
        self.apply(&request.names, now, |records, _| rules.raise_fence(records, request, now))
    }

    /// Restores a lease that the caller provably holds elsewhere.
    pub fn heal(&mut self, request: &HealRequest, now: StoreNow) -> Healed {
        if let Some(foreign) = self.first_foreign(&request.names) {
            return Healed::Foreign(foreign);
        }

        let rules = self.rules;
        self.apply(&request.names, now, |records, _| rules.heal(records, request, now))
    }

    /// Returns the state of one name.
    pub fn inspect(&self, request: &InspectRequest, now: StoreNow) -> Inspection {
        if let Some(kind) = self.foreign.get(&request.name) {
            return Inspection::Foreign(kind.clone());
        }

        let record = self.records.get(&request.name).filter(|record| !record.is_forgotten(now));
        self.rules.inspect(record, self.waiting(&request.name), request, now)
    }

    /// Returns the state of one name, with its shares and waiters.
    pub fn details(&self, request: &InspectRequest, now: StoreNow) -> Details {
        let name = &request.name;
        let record = self.records.get(name).filter(|record| !record.is_forgotten(now));
        let state = self.inspect(request, now);
        Details::of(state, record, self.wait_queue(name), self.waiting(name), now)
    }

    /// Applies a rule to the record and wait queue of one name.
    pub fn apply_rule<A>(
        &mut self,
        name: &LockName,
        now: StoreNow,
        rule: impl FnOnce(Rules, &mut Option<Record>, &mut dyn QueueStorage) -> A,
    ) -> A {
        let rules = self.rules;
        let names = Names::one(name.clone());
        self.apply(&names, now, |records, lines| rule(rules, &mut records[0], lines))
    }

    /// Lists held names and foreign values, in order.
    pub fn list(&self, request: &ListRequest, now: StoreNow) -> Page {
        let limit = request.limit.clamp(1, ListRequest::MAX_LIMIT);
        let after =
            request.cursor.as_ref().and_then(|cursor| LockName::new(cursor.as_bytes()).ok());
        let lower = after.as_ref().map_or(Bound::Unbounded, Bound::Excluded);
        let unlisted = (lower, Bound::Unbounded);

        let ours = self.records.range::<LockName, _>(unlisted).map(|(name, _)| name);
        let foreign = self.foreign.range::<LockName, _>(unlisted).map(|(name, _)| name);
        let mut names: Vec<&LockName> = ours.chain(foreign).collect();
        names.sort();
        names.dedup();

        let mut locks = Vec::new();
        for name in names {
            if !name.as_bytes().starts_with(&request.prefix) {
                continue;
            }
            let seen = self.inspect(&InspectRequest::new(name.clone()), now);
            if matches!(seen, Inspection::Free { .. }) {
                continue;
            }

            if locks.len() == limit {
                let last: Option<&(LockName, Inspection)> = locks.last();
                let next = last.map(|(name, _)| Cursor::new(name.as_bytes()));
                return Page::new(locks, next);
            }
            locks.push((name.clone(), seen));
        }

        Page::new(locks, None)
    }

    /// Releases a name regardless of its holder.
    pub fn force_release(&mut self, request: &ForceReleaseRequest, now: StoreNow) -> Forced {
        if let Some(kind) = self.foreign.get(&request.name) {
            return Forced::Foreign(kind.clone());
        }

        let rules = self.rules;
        let names = Names::one(request.name.clone());
        self.apply(&names, now, |records, lines| rules.force_release(records, lines, request, now))
    }

    /// Asks the holder of a name to release it.
    pub fn revoke(&mut self, request: &RevokeRequest, now: StoreNow) -> Revoked {
        if let Some(kind) = self.foreign.get(&request.name) {
            return Revoked::Foreign(kind.clone());
        }

        let rules = self.rules;
        let names = Names::one(request.name.clone());
        self.apply(&names, now, |records, lines| rules.revoke(records, lines, request, now))
    }

    /// Returns the length of a name's wait queue.
    #[must_use]
    pub fn waiting(&self, name: &LockName) -> u32 {
        self.lines.get(name).map_or(0, length)
    }

    /// Iterates over a name's wait queue, head first.
    pub fn wait_queue(&self, name: &LockName) -> impl Iterator<Item = &QueueEntry> {
        self.lines.get(name).into_iter().flatten()
    }

    /// Marks a subscriber as definitely gone.
    pub fn set_gone(&mut self, listener: ListenerId) {
        self.gone.insert(listener);
    }

    /// Removes and returns the pending wakeups with their recipients.
    #[doc(alias = "outbox")]
    pub fn take_wakeups(&mut self) -> Vec<(ListenerId, Wakeup)> {
        mem::take(&mut self.outbox)
    }

    /// Inserts a foreign value, as another program might.
    pub fn insert_foreign(&mut self, name: LockName, kind: ForeignKind) {
        self.records.remove(&name);
        self.lines.remove(&name);
        self.foreign.insert(name, kind);
    }

    /// Replaces the record and wait queue of a name, so that a store can apply operations to state
    /// that it keeps elsewhere. [`record`](Self::record) and [`wait_queue`](Self::wait_queue)
    /// read the result.
    pub fn load(&mut self, name: &LockName, record: Option<Record>, queue: Vec<QueueEntry>) {
        self.delete(name);
        if let Some(record) = record {
            self.records.insert(name.clone(), record);
        }
        if !queue.is_empty() {
            self.lines.insert(name.clone(), queue.into());
        }
    }

    /// Deletes everything stored for a name, as an operator or an eviction might.
    pub fn delete(&mut self, name: &LockName) {
        self.records.remove(name);
        self.lines.remove(name);
        self.foreign.remove(name);
    }

    /// Deletes expired records and queues, and returns the number of records left.
    pub fn sweep(&mut self, now: StoreNow) -> usize {
        self.records.retain(|_, record| !record.is_forgotten(now));
        self.lines.retain(|_, line| line.iter().any(|place| !place.is_expired(now.lease)));
        self.records.len()
    }

    /// Removes the head of a queue, as a store's clean-up may do once the entry has lapsed.
    pub fn remove_first(&mut self, name: &LockName) -> Option<QueueEntry> {
        let line = self.lines.get_mut(name)?;
        let first = line.pop_front();
        if line.is_empty() {
            self.lines.remove(name);
        }
        first
    }

    /// Returns the record of a name, even if its retention has ended.
    #[must_use]
    pub fn record(&self, name: &LockName) -> Option<&Record> {
        self.records.get(name)
    }

    fn first_foreign(&self, names: &Names) -> Option<Foreign> {
        let (name, kind) = names.iter().find_map(|name| self.foreign.get_key_value(name))?;
        Some(Foreign::new(name.clone(), kind.clone()))
    }

    fn apply<A>(
        &mut self,
        names: &Names,
        now: StoreNow,
        rule: impl FnOnce(&mut [Option<Record>], &mut dyn QueueStorage) -> A,
    ) -> A {
        let mut records = Vec::with_capacity(names.len());
        for name in names {
            let record = self.records.remove(name);
            records.push(record.filter(|record| !record.is_forgotten(now)));
        }

        let mut lines = TableQueues {
            names: names.as_slice(),
            lines: &mut self.lines,
            gone: &self.gone,
            outbox: &mut self.outbox,
        };
        let answer = rule(&mut records, &mut lines);

        for (name, record) in names.iter().zip(records) {
            if let Some(record) = record {
                self.records.insert(name.clone(), record);
            }
        }
        answer
    }
}

struct TableQueues<'a> {
    names: &'a [LockName],
    lines: &'a mut BTreeMap<LockName, VecDeque<QueueEntry>>,
    gone: &'a BTreeSet<ListenerId>,
    outbox: &'a mut Vec<(ListenerId, Wakeup)>,
}

fn length(line: &VecDeque<QueueEntry>) -> u32 {
    u32::try_from(line.len()).unwrap_or(u32::MAX)
}

impl TableQueues<'_> {
    fn position(&self, index: usize, token: Token) -> Option<usize> {
        let line = self.lines.get(&self.names[index])?;
        line.iter().position(|place| place.token == token)
    }
}

impl QueueStorage for TableQueues<'_> {
    fn len(&mut self, index: usize) -> u32 {
        self.lines.get(&self.names[index]).map_or(0, length)
    }

    fn first(&mut self, index: usize) -> Option<QueueEntry> {
        let line = self.lines.get(&self.names[index])?;
        line.front().cloned()
    }

    fn all(&mut self, index: usize) -> Vec<QueueEntry> {
        self.lines.get(&self.names[index]).into_iter().flatten().cloned().collect()
    }

    fn has(&mut self, index: usize, token: Token) -> bool {
        self.position(index, token).is_some()
    }

    fn put(&mut self, index: usize, place: QueueEntry) -> u32 {
        let known = self.position(index, place.token);
        let line = self.lines.entry(self.names[index].clone()).or_default();

        if let Some(position) = known {
            line[position] = place;
            u32::try_from(position + 1).unwrap_or(u32::MAX)
        } else {
            line.push_back(place);
            length(line)
        }
    }

    fn remove(&mut self, index: usize, token: Token) -> bool {
        let Some(position) = self.position(index, token) else { return false };

        let name = &self.names[index];
        if let Some(line) = self.lines.get_mut(name) {
            line.remove(position);
            if line.is_empty() {
                self.lines.remove(name);
            }
        }
        true
    }

    fn offer(&mut self, _: usize, place: &QueueEntry, wakeup: Wakeup) -> Delivery {
        match place.listener {
            Some(listener) if self.gone.contains(&listener) => Delivery::Nobody,
            Some(listener) => {
                self.tell(listener, wakeup);
                Delivery::Perhaps
            }
            // A waiter without a listener polls.
            None => Delivery::Perhaps,
        }
    }

    fn tell(&mut self, listener: ListenerId, wakeup: Wakeup) {
        self.outbox.push((listener, wakeup));
    }
}

#[cfg(test)]
mod tests;
