//! Runs each operation in an open transaction: loads records, applies [`Rules`] and writes changes.
//!
//! `LockTable` uses the same rules, and foreign rows are treated like its foreign values.

use fencelock_core::{
    AcquireRequest, Acquired, Binding, Details, DowngradeRequest, Downgraded, ExchangeRequest,
    Exchanged, ForceReleaseRequest, Forced, Foreign, HealRequest, Healed, InspectRequest,
    Inspection, LimitSet, LockName, Names, NotHeld, Novelty, QueueStorage, RaiseFenceRequest,
    Raised, Record, ReleaseRequest, Released, RenewRequest, Renewed, RevokeRequest, Revoked, Rules,
    SetLimitRequest, ShortenRequest, Shortened, Token,
};
use fencelock_store::{Action, Conditional, ConditionalRequest, ShareRequest};
use rusqlite::Result;

use crate::tables::{
    lock::Rebind,
    partial_load::{self, Purpose},
    queue::WaitQueues,
    queue_entry,
    row::{LockRow, Slot},
    sweep,
    transaction::Transaction,
};

/// A rule's reply, or the foreign row that prevented it from running.
type RuleResult<A> = std::result::Result<A, Foreign>;

impl Transaction<'_> {
    /// Takes all names or none.
    pub(crate) fn acquire(&self, rules: Rules, request: &AcquireRequest) -> Result<Acquired> {
        let rebind = Rebind::To(&request.binding);
        let slots = self.slots_for(&request.names, request.token, Purpose::Acquire(request))?;
        let answer = self.apply_to(&slots, rebind, |records, queues| {
            rules.acquire(records, queues, request, self.now)
        })?;
        let mut answer = answer.unwrap_or_else(Acquired::Foreign);
        partial_load::count_unloaded(&mut answer, &slots);

        let is_new = matches!(&answer, Acquired::Granted(grant) if grant.novelty == Novelty::Fresh);
        if is_new || self.made.get() > 0 {
            sweep::after_grant(self)?;
        }
        Ok(answer)
    }

    pub(crate) fn renew(&self, rules: Rules, batch: &[RenewRequest]) -> Result<Vec<Renewed>> {
        batch.iter().map(|request| self.renew_one(rules, request)).collect()
    }

    fn renew_one(&self, rules: Rules, request: &RenewRequest) -> Result<Renewed> {
        let slots = self.slots_for(&request.names, request.token, Purpose::Renew)?;
        let answer = self.apply_to(&slots, Rebind::Keep, |records, queues| {
            rules.renew(records, queues, request, self.now)
        })?;
        Ok(answer.unwrap_or_else(|foreign| Renewed::NotHeld(not_held(foreign))))
    }

    pub(crate) fn shorten(&self, rules: Rules, request: &ShortenRequest) -> Result<Shortened> {
        let answer = self.apply(&request.names, Rebind::Keep, |records, queues| {
            rules.shorten(records, queues, request, self.now)
        })?;
        Ok(answer.unwrap_or_else(|foreign| Shortened::NotHeld(not_held(foreign))))
    }

    /// Releases every name that the token still holds, even if other names have foreign rows.
    pub(crate) fn release(&self, rules: Rules, request: &ReleaseRequest) -> Result<Released> {
        let mut slots = self.slots_for(&request.names, request.token, Purpose::Release)?;
        let all = slots.len();
        slots.retain(|(_, slot)| !matches!(slot, Slot::Foreign(_)));
        let some_foreign = slots.len() < all;

        let answer = self.rule(&slots, Rebind::Keep, |records, queues| {
            rules.release(records, queues, request, self.now)
        })?;
        Ok(if some_foreign { Released::Taken } else { answer })
    }

    pub(crate) fn exchange(&self, rules: Rules, request: &ExchangeRequest) -> Result<Exchanged> {
        let rebind = Rebind::To(&request.binding);
        let answer = self.apply(&request.names, rebind, |records, _| {
            rules.exchange_token(records, request, self.now)
        })?;
        Ok(answer.unwrap_or_else(|foreign| Exchanged::NotHeld(not_held(foreign))))
    }

    /// Converts an exclusive lease into a shared one.
    pub(crate) fn downgrade(&self, rules: Rules, request: &DowngradeRequest) -> Result<Downgraded> {
        let names = Names::one(request.name.clone());
        let binding = match self.load(&request.name)? {
            // Process IDs from another boot or time namespace are not valid here.
            Slot::Present(LockRow { bound: Some(bound), written_here: true, .. }) => {
                bound.binding()
            }
            _ => Binding::Unbound,
        };

        let answer = self.apply(&names, Rebind::Keep, |records, queues| {
            rules.downgrade(&mut records[0], queues, request, &binding, self.now)
        })?;
        Ok(answer.unwrap_or_else(|foreign| Downgraded::NotHeld(not_held(foreign))))
    }

    pub(crate) fn set_limit(&self, rules: Rules, request: &SetLimitRequest) -> Result<LimitSet> {
        let names = Names::one(request.name.clone());
        let answer = self.apply(&names, Rebind::Keep, |records, queues| {
            rules.set_limit(&mut records[0], queues, request, self.now)
        })?;

        if self.made.get() > 0 {
            sweep::after_grant(self)?;
        }
        Ok(answer.unwrap_or_else(|foreign| LimitSet::Foreign(foreign.kind)))
    }

    /// Writes a larger fencing token to a lease.
    pub(crate) fn raise(&self, rules: Rules, request: &RaiseFenceRequest) -> Result<Raised> {
        let answer = self.apply(&request.names, Rebind::Keep, |records, _| {
            rules.raise_fence(records, request, self.now)
        })?;
        Ok(answer.unwrap_or_else(|foreign| Raised::NotHeld(not_held(foreign))))
    }

    /// Restores a lease that the caller provably holds elsewhere.
    pub(crate) fn heal(&self, rules: Rules, request: &HealRequest) -> Result<Healed> {
        let rebind = Rebind::To(&Binding::Unbound);
        let answer = self
            .apply(&request.names, rebind, |records, _| rules.heal(records, request, self.now))?;
        Ok(answer.unwrap_or_else(Healed::Foreign))
    }

    pub(crate) fn inspect(&self, rules: Rules, request: &InspectRequest) -> Result<Inspection> {
        let slot = self.load(&request.name)?;
        Ok(self.inspection(rules, request, &slot))
    }

    pub(crate) fn details(&self, rules: Rules, request: &InspectRequest) -> Result<Details> {
        let slot = self.load(&request.name)?;
        let queue = match waiting(&slot) {
            0 => Vec::new(),
            _ => queue_entry::live(self, &request.name, Details::MAX_WAITERS)?,
        };

        let state = self.inspection(rules, request, &slot);
        Ok(Details::of(state, self.remembered(&slot), queue.iter(), waiting(&slot), self.now))
    }

    /// Inspects a slot that is already loaded.
    pub(crate) fn inspection(
        &self,
        rules: Rules,
        request: &InspectRequest,
        slot: &Slot,
    ) -> Inspection {
        match slot {
            Slot::Foreign(kind) => Inspection::Foreign(kind.clone()),
            other => {
                let record = self.remembered(other);
                rules.inspect(record, waiting(other), request, self.now)
            }
        }
    }

    /// Releases a name regardless of its holder.
    pub(crate) fn force(&self, rules: Rules, request: &ForceReleaseRequest) -> Result<Forced> {
        let names = Names::one(request.name.clone());
        let answer = self.apply(&names, Rebind::Keep, |records, queues| {
            rules.force_release(records, queues, request, self.now)
        })?;
        Ok(answer.unwrap_or_else(|foreign| Forced::Foreign(foreign.kind)))
    }

    pub(crate) fn revoke(&self, rules: Rules, request: &RevokeRequest) -> Result<Revoked> {
        let names = Names::one(request.name.clone());
        let answer = self.apply(&names, Rebind::Keep, |records, queues| {
            rules.revoke(records, queues, request, self.now)
        })?;
        Ok(answer.unwrap_or_else(|foreign| Revoked::Foreign(foreign.kind)))
    }

    /// Revokes or force-releases a name if it has the expected holder.
    pub(crate) fn if_held(
        &self,
        rules: Rules,
        request: &ConditionalRequest,
    ) -> Result<Conditional> {
        let inspection = self.inspect(rules, &InspectRequest::new(request.name.clone()))?;
        if !request.matches(&inspection) {
            return Ok(Conditional::HolderChanged);
        }

        match request.action {
            Action::Revoke => self.revoke(rules, &request.to_revoke()).map(Conditional::from),
            Action::ForceRelease(retain) => {
                self.force(rules, &request.to_force_release(retain)).map(|_| Conditional::Applied)
            }
        }
    }

    /// Revokes or force-releases one shared holder.
    pub(crate) fn if_shared(&self, rules: Rules, request: &ShareRequest) -> Result<Conditional> {
        let names = Names::one(request.name.clone());
        let answer = self.apply(&names, Rebind::Keep, |records, queues| {
            request.apply(rules, &mut records[0], queues, self.now)
        })?;
        Ok(answer.unwrap_or(Conditional::HolderChanged))
    }

    fn apply<A>(
        &self,
        names: &Names,
        rebind: Rebind<'_>,
        rule: impl FnOnce(&mut [Option<Record>], &mut dyn QueueStorage) -> A,
    ) -> Result<RuleResult<A>> {
        let slots = self.slots(names)?;
        self.apply_to(&slots, rebind, rule)
    }

    fn apply_to<A>(
        &self,
        slots: &[(&LockName, Slot)],
        rebind: Rebind<'_>,
        rule: impl FnOnce(&mut [Option<Record>], &mut dyn QueueStorage) -> A,
    ) -> Result<RuleResult<A>> {
        for (name, slot) in slots {
            if let Slot::Foreign(kind) = slot {
                return Ok(Err(Foreign::new((*name).clone(), kind.clone())));
            }
        }
        self.rule(slots, rebind, rule).map(Ok)
    }

    fn rule<A>(
        &self,
        slots: &[(&LockName, Slot)],
        rebind: Rebind<'_>,
        rule: impl FnOnce(&mut [Option<Record>], &mut dyn QueueStorage) -> A,
    ) -> Result<A> {
        let mut records: Vec<_> =
            slots.iter().map(|(_, slot)| self.remembered(slot).cloned()).collect();
        let lengths = slots.iter().map(|(name, slot)| (*name, waiting(slot)));
        let mut queues = WaitQueues::new(self, lengths);

        let answer = rule(&mut records, &mut queues);
        queues.check()?;

        for (index, (name, slot)) in slots.iter().enumerate() {
            let now_waiting = queues.waiting(index);

            // Rules never remove a record, so `None` needs no delete. That is left to the sweep.
            if let Some(record) = &records[index]
                && Some(record) != self.remembered(slot)
            {
                let rebind = match queues.handed(index, record.token) {
                    Some(bound) => Rebind::As(bound),
                    None => rebind,
                };
                self.save(name, slot, record, rebind, now_waiting, queues.all_handed(index))?;
            } else if now_waiting != waiting(slot) {
                self.count_waiting(name, now_waiting)?;
            }
        }
        Ok(answer)
    }

    fn slots<'n>(&self, names: &'n Names) -> Result<Vec<(&'n LockName, Slot)>> {
        let mut slots = Vec::with_capacity(names.len());
        for name in names {
            let slot = self.load(name)?;
            slots.push((name, slot));
        }
        Ok(slots)
    }

    fn slots_for<'n>(
        &self,
        names: &'n Names,
        token: Token,
        purpose: Purpose<'_>,
    ) -> Result<Vec<(&'n LockName, Slot)>> {
        let mut slots = Vec::with_capacity(names.len());
        for name in names {
            let slot = self.load_for(name, token, purpose)?;
            slots.push((name, slot));
        }
        Ok(slots)
    }

    /// Returns the record to pass to the rules, unless its retention period has ended.
    fn remembered<'s>(&self, slot: &'s Slot) -> Option<&'s Record> {
        match slot {
            Slot::Present(lock) if !lock.record.is_forgotten(self.now) => Some(&lock.record),
            _ => None,
        }
    }
}

/// Returns the queue length stored in the lock's row.
fn waiting(slot: &Slot) -> u32 {
    match slot {
        Slot::Present(lock) => lock.waiting,
        Slot::Absent | Slot::Foreign(_) => 0,
    }
}

fn not_held(foreign: Foreign) -> NotHeld {
    NotHeld::Foreign(foreign.kind)
}
