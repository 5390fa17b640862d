//! Compares every valid guard with the servers' tables.
//!
//! Two holders overlap only if a rival asks at the right moment. The audit needs no rival: it fails
//! as soon as the store could grant one the lock, or a fencing token that is already in use.

use std::{
    collections::BTreeMap,
    rc::{Rc, Weak},
    time::Duration,
};

use fencelock::{LockName, sync::Names, token::Token};

use super::lease::Lease;
use crate::{
    handle::Handle,
    ledger::{Check, Evidence as _, Grant},
    run::Run,
    simulated::Server,
};

pub(super) struct Audit {
    servers: Vec<Server>,
    holders: Vec<Holder>,
    /// Hashing a token for each message would take most of a run's time.
    hashes: BTreeMap<Token, String>,
}

/// What one guard or view claims of one name.
struct Holder {
    grant: Grant,
    name: LockName,
    handle: Weak<Handle>,
    token_hash: Option<String>,
    was_invalid: bool,
}

impl Audit {
    pub(super) fn new(servers: &[Server]) -> Self {
        Self { servers: servers.to_vec(), holders: Vec::new(), hashes: BTreeMap::new() }
    }

    pub(super) fn watch(&mut self, run: &Run, grants: &[Grant], handle: &Rc<Handle>) {
        for &grant in grants {
            self.holders.push(Holder {
                grant,
                name: LockName::new(run.scenario.key(grant.name)).expect("a valid name"),
                handle: Rc::downgrade(handle),
                token_hash: handle.token_hash(),
                was_invalid: false,
            });
        }
    }

    pub(super) fn check(&mut self, run: &Run) {
        let mut holders = std::mem::take(&mut self.holders);
        holders.retain(|holder| holder.handle.strong_count() > 0);

        for holder in &mut holders {
            let handle = holder.handle.upgrade().expect("the handle exists");
            if !handle.is_valid() {
                holder.was_invalid = true;
            } else if holder.was_invalid {
                run.violate(Check::Exclusion, &format!("{:?} became valid again", holder.grant));
            } else {
                self.check_valid(run, holder, handle.validity_left());
            }
        }
        self.holders = holders;
    }

    fn check_valid(&mut self, run: &Run, holder: &Holder, validity: Duration) {
        let mut leases = Vec::new();
        let mut highest_tokens = Vec::new();
        for server in &self.servers {
            let Some((record, now)) = server.record(&holder.name) else { continue };
            leases.extend(Lease::all_in(&record, now));
            highest_tokens.push(record.fencing_token.map(u64::from));
        }
        leases.retain(|lease| self.may_belong_to(run, lease, holder));

        self.check_token(run, holder.grant, &highest_tokens);
        self.check_copies(run, holder.grant, &leases, validity);
        if holder.token_hash.is_some() {
            check_mode(run, holder.grant, &leases);
        }
    }

    /// The next grant exceeds only those fencing tokens that a majority knows of.
    fn check_token(&self, run: &Run, grant: Grant, highest_tokens: &[Option<u64>]) {
        let knowing = highest_tokens.iter().filter(|&&highest| highest >= grant.fencing_token);
        if knowing.count() < self.majority() {
            let what = format!("{grant:?} is ahead of the store's tokens, {highest_tokens:?}");
            run.violate(Check::Tokens, &what);
        }
    }

    /// A majority must have one lease, which gives the access for all of the `validity`.
    fn check_copies(&self, run: &Run, grant: Grant, leases: &[Lease], validity: Duration) {
        let suffices = |lease: &&Lease| lease.left >= validity && lease.gives(grant.access);
        let copies = |token| leases.iter().filter(suffices).filter(|it| it.token == token).count();

        if !leases.iter().any(|lease| copies(lease.token) >= self.majority()) {
            let what = format!("{grant:?} has {validity:?} left; the store has {leases:?}");
            run.violate(Check::Agreement, &what);
        }
    }

    fn majority(&self) -> usize {
        self.servers.len() / 2 + 1
    }

    /// Returns `false` if `lease` is certainly another holder's. A view does not show its token.
    fn may_belong_to(&mut self, run: &Run, lease: &Lease, holder: &Holder) -> bool {
        let granted = holder.grant.fencing_token;
        let is_later_grant = granted.is_some() && lease.fencing_token > granted;
        // The nodes of a quorum may differ in the fencing token that they have for one lease.
        if is_later_grant && self.servers.len() == 1 {
            return false;
        }

        let Some(expected) = &holder.token_hash else { return true };
        let hash = self.hashes.entry(lease.token).or_insert_with(|| {
            run.observer.lease(Names::one(holder.name.clone()), lease.token).token_hash()
        });
        hash == expected
    }
}

/// No node may have the holder's own lease in another mode. That node would confirm the holder's
/// renewals and also admit its rivals, so a later fault on another node would give two holders.
fn check_mode(run: &Run, grant: Grant, own_leases: &[Lease]) {
    if let Some(lease) = own_leases.iter().find(|lease| !lease.gives(grant.access)) {
        run.violate(Check::Exclusion, &format!("a server has {grant:?} as {lease:?}"));
    }
}
