//! Reconstructs the interval of each hold.
//!
//! A guard counts from the return of its acquire until its release begins or its validity ends. A
//! command counts from its first to its last sign of life. Scheduling delays only shrink these
//! intervals, so they cannot create an overlap.

use std::collections::{BTreeMap, HashMap};

use crate::{
    history::{Event, Grant, Lock, Mode},
    time::Time,
};

pub(super) struct Hold<'a> {
    pub(super) grant: &'a Grant,
    pub(super) lock: &'a Lock,
    /// When the store granted the lease, which a local pass continues.
    pub(super) leased_at: Time,
    pub(super) until: Time,
    /// Whether the holder recorded its own end.
    pub(super) ended: bool,
}

impl Hold<'_> {
    pub(super) fn was_valid(&self) -> bool {
        self.grant.from < self.until
    }

    pub(super) fn owner(&self) -> Option<u8> {
        if let Mode::Owner(owner) = self.lock.mode { Some(owner) } else { None }
    }

    pub(super) fn shares_owner(&self, other: &Self) -> bool {
        self.owner().is_some() && self.owner() == other.owner()
    }
}

impl std::fmt::Debug for Hold<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let (Grant { id, client, usage, from, .. }, until) = (self.grant, self.until);
        write!(f, "{usage:?} {id} of client {client} ({from:.4?}..{until:.4?}, {:?})", self.lock)
    }
}

#[derive(Default)]
struct Outcome {
    extended: Time,
    ended: Option<(Time, bool)>,
    leaked: bool,
}

/// Returns the holds of each name, ordered by their start.
pub(super) fn by_name(events: &[Event]) -> BTreeMap<&str, Vec<Hold<'_>>> {
    let mut outcomes = HashMap::<u64, Outcome>::new();
    let (mut grants, mut killed, mut closed) = (Vec::new(), BTreeMap::new(), BTreeMap::new());
    for event in events {
        match *event {
            Event::Granted(ref grant) => grants.push(grant),
            Event::Extended { id, until } => outcomes.entry(id).or_default().extended = until,
            Event::Ended { id, at, valid } => {
                outcomes.entry(id).or_default().ended = Some((at, valid));
            }
            Event::Leaked { id } => outcomes.entry(id).or_default().leaked = true,
            Event::Killed { client, at } => killed.extend([(client, at)]),
            Event::Closed { client, at } => closed.extend([(client, at)]),
            _ => {}
        }
    }
    grants.sort_by_key(|grant| grant.from);
    let mut holds = BTreeMap::<_, Vec<_>>::new();
    let mut first_grants = HashMap::new();
    for grant in grants {
        let leased_at = match &grant.lease {
            Some(lease) => *first_grants.entry(lease).or_insert(grant.from),
            None => grant.from,
        };

        let outcome = outcomes.remove(&grant.id).unwrap_or_default();
        let deadline = grant.until.max(outcome.extended);
        let until = match outcome.ended {
            _ if outcome.leaked => deadline,
            Some((at, true)) => at,
            Some((at, false)) => at.min(deadline),
            None => {
                let killed = killed.get(&grant.client).filter(|_| grant.bound);
                killed.or(closed.get(&grant.client)).map_or(deadline, |at| deadline.min(*at))
            }
        };
        for lock in &grant.locks {
            let hold = Hold { grant, lock, leased_at, until, ended: outcome.ended.is_some() };
            holds.entry(lock.name.as_str()).or_default().push(hold);
        }
    }
    holds
}
