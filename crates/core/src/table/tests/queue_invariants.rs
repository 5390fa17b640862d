//! Checks wait queue invariants after each step of random operation sequences.
//!
//! Waiters must be served in order, and none may be stranded. Each client always requests the same
//! names and, as the protocol requires, uses a new token for each attempt. The tests compare
//! records, queues and wakeups before and after each step.

use std::{
    collections::{BTreeMap, BTreeSet},
    vec::Vec,
};

use proptest::{prelude::*, test_runner::TestCaseError};

use super::{operations::cases, support::*};
use crate::{
    EnqueueRequest, ExchangeRequest, Exchanged, ForceReleaseRequest, ListenerId, Novelty,
    QueueEntry, Record, RecordState, Refusal, ReleaseRequest, Released, RenewRequest, Renewed,
    Retain, RevokeRequest, Revoked, ShortenRequest, Wakeup,
};

type Checked = Result<(), TestCaseError>;

/// The names that each client requests.
const CLIENTS: [&[&str]; 8] =
    [&["a"], &["a"], &["a"], &["b"], &["a", "b"], &["a", "b"], &["b", "c"], &["a", "b", "c"]];
const NAMES: [&str; 3] = ["a", "b", "c"];
const LISTENERS: u64 = 3;

#[derive(Clone, Debug)]
struct Step {
    pause: u64,
    client: usize,
    ttl: u64,
    retain: u64,
    operation: Operation,
}

#[derive(Clone, Debug)]
enum Operation {
    Acquire {
        /// The claim period and queue entry lifetime, in milliseconds.
        entry: Option<(u64, u64)>,
        listener: Option<u64>,
        reserve: u32,
        barging: bool,
        floor: Option<u64>,
    },
    Renew(u32),
    Shorten,
    Release,
    Exchange,
    Force,
    Revoke,
    Gone(u64),
    Sweep,
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let pause = prop_oneof![
        5 => Just(0),
        2 => 1u64..20_000,
        2 => Just(10_000),
        1 => Just(50_000),
        1 => 0u64..2_000_000,
    ];
    let ttl = prop_oneof![Just(10), Just(50), Just(1_000)];
    let retain = prop_oneof![Just(0), Just(600_000)];
    let step = (pause, 0..CLIENTS.len(), ttl, retain, operation()).prop_map(
        |(pause, client, ttl, retain, operation)| Step { pause, client, ttl, retain, operation },
    );
    prop::collection::vec(step, 1..80)
}

fn operation() -> impl Strategy<Value = Operation> {
    let entry = prop_oneof![Just((10, 20)), Just((10, 1_000)), Just((500, 60_000))];
    let acquire = (
        prop::option::weighted(0.85, entry),
        prop::option::weighted(0.5, 0..LISTENERS),
        prop_oneof![3 => Just(0u32), 1 => 1u32..50],
        prop::bool::weighted(0.1),
        prop::option::weighted(0.2, prop_oneof![0u64..5_000, Just(10_000_001)]),
    );
    prop_oneof![
        16 => acquire.prop_map(|(entry, listener, reserve, barging, floor)| {
            Operation::Acquire { entry, listener, reserve, barging, floor }
        }),
        3 => prop_oneof![Just(0u32), 1u32..50].prop_map(Operation::Renew),
        1 => Just(Operation::Shorten),
        8 => Just(Operation::Release),
        1 => Just(Operation::Exchange),
        1 => Just(Operation::Force),
        1 => Just(Operation::Revoke),
        1 => (0..LISTENERS).prop_map(Operation::Gone),
        1 => Just(Operation::Sweep),
    ]
}

#[derive(Debug)]
enum Reply {
    Acquired(Acquired),
    Renewed(Renewed),
    Released(Released),
    Exchanged(Exchanged),
    Revoked(Revoked),
    Other,
}

/// The whole state of a store at an instant.
#[derive(Clone, Debug, PartialEq)]
struct State {
    records: BTreeMap<LockName, Record>,
    queues: BTreeMap<LockName, Vec<QueueEntry>>,
}

impl State {
    fn of(table: &LockTable, now: StoreNow) -> Self {
        let record = |at: &LockName| table.record(at).filter(|r| !r.is_forgotten(now)).cloned();
        let all = NAMES.map(name);
        Self {
            records: all.iter().filter_map(|at| Some((at.clone(), record(at)?))).collect(),
            queues: all
                .iter()
                .map(|at| (at.clone(), table.wait_queue(at).cloned().collect()))
                .collect(),
        }
    }

    fn live(&self, at: &LockName, now: StoreNow) -> Option<&Record> {
        self.records.get(at).filter(|record| record.is_live(now))
    }
}

struct Simulation {
    table: LockTable,
    now: StoreNow,
    tokens: [Token; CLIENTS.len()],
    fresh: u32,
    gone: BTreeSet<ListenerId>,
    withdrawn: BTreeSet<Token>,
    /// The highest fencing token issued for each name.
    highest: BTreeMap<LockName, FencingToken>,
}

impl Simulation {
    fn new() -> Self {
        let mut sim = Self {
            table: table(),
            now: ms(0),
            tokens: [token(0); CLIENTS.len()],
            fresh: 0,
            gone: BTreeSet::new(),
            withdrawn: BTreeSet::new(),
            highest: BTreeMap::new(),
        };
        sim.tokens = [(); CLIENTS.len()].map(|()| sim.fresh_token());
        sim
    }

    fn fresh_token(&mut self) -> Token {
        self.fresh += 1;
        let mut bytes = [7; Token::BYTES];
        bytes[..4].copy_from_slice(&self.fresh.to_be_bytes());
        Token::from_bytes(bytes)
    }

    fn apply(&mut self, step: &Step) -> Reply {
        let (own, token, now) = (names(CLIENTS[step.client]), self.tokens[step.client], self.now);
        let (span, retain) = (ttl(step.ttl), Retain::new(millis(step.retain)));
        match step.operation {
            Operation::Acquire { entry, listener, reserve, barging, floor } => {
                let mut request = AcquireRequest::new(own, token, span);
                request.place =
                    entry.map(|(claim, live)| EnqueueRequest::new(ttl(claim), millis(live)));
                request.listener = listener.map(ListenerId::from_u64);
                request.floor = floor.map(|ahead| fencing_token(now.wall.as_micros() + ahead));
                (request.retain, request.reserve, request.barging) = (retain, reserve, barging);
                Reply::Acquired(self.table.acquire(&request, now))
            }
            Operation::Renew(reserve) => {
                let mut request = RenewRequest::new(own, token, span);
                (request.retain, request.reserve) = (retain, reserve);
                Reply::Renewed(self.table.renew(&[request], now).remove(0))
            }
            Operation::Shorten => {
                let _ = self.table.shorten(&ShortenRequest::new(own, token, span), now);
                Reply::Other
            }
            Operation::Release => {
                let mut request = ReleaseRequest::new(own, token);
                request.retain = retain;
                Reply::Released(self.table.release(&request, now))
            }
            Operation::Exchange => {
                let to = self.fresh_token();
                let request = ExchangeRequest::new(own, token, to, span);
                let reply = self.table.exchange_token(&request, now);
                if matches!(reply, Exchanged::Granted(_)) {
                    self.tokens[step.client] = to;
                }
                Reply::Exchanged(reply)
            }
            Operation::Force => {
                let _ =
                    self.table.force_release(&ForceReleaseRequest::new(own.first().clone()), now);
                Reply::Other
            }
            Operation::Revoke => {
                Reply::Revoked(self.table.revoke(&RevokeRequest::new(own.first().clone()), now))
            }
            Operation::Gone(listener) => {
                let listener = ListenerId::from_u64(listener);
                self.gone.insert(listener);
                self.table.set_gone(listener);
                Reply::Other
            }
            Operation::Sweep => {
                self.table.sweep(now);
                Reply::Other
            }
        }
    }

    /// Starts a new attempt if the client's current one has ended.
    fn start_next_attempt(&mut self, step: &Step, reply: &Reply) {
        let over = match reply {
            Reply::Acquired(reply) => *reply == Acquired::Refused(Refusal::TokenRetired),
            Reply::Released(reply) => {
                if *reply == Released::Withdrawn {
                    self.withdrawn.insert(self.tokens[step.client]);
                }
                true
            }
            _ => false,
        };
        if over {
            self.tokens[step.client] = self.fresh_token();
        }
    }

    fn is_gone(&self, entry: &QueueEntry) -> bool {
        entry.listener.is_some_and(|listener| self.gone.contains(&listener))
    }

    /// Returns whether a hand-off would skip this entry.
    fn is_dead(&self, entry: &QueueEntry) -> bool {
        entry.is_expired(self.now.lease) || self.is_gone(entry)
    }
}

/// The observable effects of one step.
struct Transition<'a> {
    sim: &'a Simulation,
    step: &'a Step,
    /// The caller's token.
    token: Token,
    reply: &'a Reply,
    before: &'a State,
    after: &'a State,
    outbox: &'a [(ListenerId, Wakeup)],
}

impl Transition<'_> {
    fn requests(&self, at: &LockName) -> bool {
        CLIENTS[self.step.client].iter().any(|own| name(own) == *at)
    }

    fn is_fresh_grant(&self) -> bool {
        matches!(
            self.reply,
            Reply::Acquired(Acquired::Granted(Grant { novelty: Novelty::Fresh, .. }))
                | Reply::Exchanged(Exchanged::Granted(_))
        )
    }

    fn queues_keep_arrival_order(&self) -> Checked {
        let mut everywhere = BTreeSet::new();
        for (at, queue) in &self.after.queues {
            let now: Vec<_> = queue.iter().map(|entry| entry.token).collect();
            for token in &now {
                prop_assert!(everywhere.insert(*token), "{} has two queue entries", token);
                prop_assert!(!self.sim.withdrawn.contains(token), "{} was withdrawn", token);
                let held = self.after.live(at, self.sim.now);
                prop_assert_ne!(
                    held.and_then(|r| r.token),
                    Some(*token),
                    "the holder of {} is also queued",
                    at
                );
            }
            // A caller whose entry expired may have been removed and enqueued again at the tail.
            let expired = |entry: &&QueueEntry| {
                entry.token == self.token && entry.is_expired(self.sim.now.lease)
            };
            let old = self.before.queues[at].iter().filter(|entry| !expired(entry));
            let old: Vec<_> = old.map(|entry| entry.token).collect();
            let stayed: Vec<_> = old.iter().copied().filter(|t| now.contains(t)).collect();
            let kept: Vec<_> = now.iter().copied().filter(|t| stayed.contains(t)).collect();
            prop_assert_eq!(&kept, &stayed, "the queue of {} was reordered", at);
            // A caller whose entry expired counts as new, at any position.
            let new: Vec<_> = now.iter().filter(|t| !stayed.contains(t)).collect();
            prop_assert!(
                new.iter().all(|t| **t == self.token),
                "{:?} joined the queue without a request",
                new
            );
            let fresh = new
                .first()
                .filter(|_| !self.before.queues[at].iter().any(|p| p.token == self.token));
            prop_assert!(fresh.is_none() || now.last() == fresh.copied(), "{:?} is not last", new);
        }
        Ok(())
    }

    fn replies_match_the_queue(&self) -> Checked {
        match self.reply {
            Reply::Acquired(Acquired::Queued(queued)) => {
                let queue = &self.after.queues[&queued.busy.name];
                let at = queue.iter().position(|entry| entry.token == self.token);
                prop_assert_eq!(at.map(|index| index + 1), usize::try_from(queued.position).ok());
                prop_assert_eq!(queue.len(), queued.busy.holder.waiting as usize);
                prop_assert!(self.after.live(&queued.busy.name, self.sim.now).is_some());
            }
            Reply::Acquired(Acquired::Busy(busy)) => {
                let queue = &self.after.queues[&busy.name];
                prop_assert_eq!(queue.len(), busy.holder.waiting as usize);
            }
            _ => {}
        }
        Ok(())
    }

    /// Checks that a new holder is either the caller or the first live waiter.
    fn leases_go_to_the_first_waiter(&self) -> Checked {
        let now = self.sim.now;
        for at in NAMES.map(name) {
            let old = self.before.live(&at, now).map(|record| (record.token, record.state));
            let Some(new) = self.after.live(&at, now) else { continue };
            if old == Some((new.token, new.state)) {
                continue;
            }
            let token = new.token.expect("a live record has a token");
            prop_assert!(!self.sim.withdrawn.contains(&token), "{} was withdrawn", token);
            let queue = &self.before.queues[&at];
            // The caller is alive, regardless of its listener's state.
            let is_caller = |entry: &QueueEntry| {
                entry.token == self.token && !entry.is_expired(self.sim.now.lease)
            };
            let first = queue.iter().find(|entry| is_caller(entry) || !self.sim.is_dead(entry));
            if self.is_fresh_grant() && new.state == RecordState::Held && self.requests(&at) {
                self.no_waiter_is_overtaken(&at, first)?;
                continue;
            }
            let ended = old.is_none() || self.may_end(&at);
            prop_assert!(ended, "the live lease of {} was reassigned", at);
            // The caller may have left the queue in this step.
            let mut alive = queue.iter().filter(|entry| !self.sim.is_dead(entry));
            let first = alive.find(|entry| {
                let left = self.after.queues[&at].iter().all(|p| p.token != entry.token);
                entry.token != self.token || !left || entry.token == token
            });
            let Some(entry) = first else {
                return Err(TestCaseError::fail(
                    "the lease was handed to a token that was not queued",
                ));
            };
            prop_assert_eq!(entry.token, token, "at {}", at);
            prop_assert!(!entry.barging, "a barging waiter got a hand-off");
            let state = if entry.is_set { RecordState::Reserved } else { RecordState::Held };
            prop_assert_eq!(new.state, state);
            prop_assert_eq!(new.end, now.lease.saturating_add(entry.claim.as_duration()));
            self.is_notified_once(entry)?;
        }
        Ok(())
    }

    fn no_waiter_is_overtaken(&self, at: &LockName, first: Option<&QueueEntry>) -> Checked {
        let barges = matches!(
            self.step.operation,
            Operation::Acquire { barging: true, .. } | Operation::Exchange
        );
        let reserved = self
            .before
            .live(at, self.sim.now)
            .is_some_and(|r| r.is_reserved_for(self.token, self.sim.now));
        if let Some(first) = first.filter(|_| !barges && !reserved) {
            let fair = first.token == self.token || first.barging;
            prop_assert!(fair, "{} was overtaken by {} at {}", first.token, self.token, at);
        }
        Ok(())
    }

    /// Whether this step may end the live lease of a name.
    fn may_end(&self, at: &LockName) -> bool {
        let holds = self
            .before
            .live(at, self.sim.now)
            .is_some_and(|record| record.token == Some(self.token));
        holds || matches!(self.step.operation, Operation::Force)
    }

    /// Checks that a waiter with a listener receives exactly one wakeup for its hand-off.
    fn is_notified_once(&self, entry: &QueueEntry) -> Checked {
        let is_hand_off = |wakeup: &Wakeup| match wakeup {
            Wakeup::Granted(hand_off) => hand_off.seen == entry.seen && !entry.is_set,
            Wakeup::Turn(_) => entry.is_set,
            _ => false,
        };
        let count = self
            .outbox
            .iter()
            .filter(|(to, wakeup)| Some(*to) == entry.listener && wakeup.token() == entry.token)
            .filter(|(_, wakeup)| is_hand_off(wakeup))
            .count();
        prop_assert_eq!(count, usize::from(entry.listener.is_some()), "{:?}", self.outbox);
        Ok(())
    }

    /// Checks that only its own token, a forced release or expiry changes a live lease.
    fn live_leases_are_unchanged(&self) -> Checked {
        for at in NAMES.map(name) {
            let Some(old) = self.before.live(&at, self.sim.now) else { continue };
            if self.may_end(&at) {
                continue;
            }
            let Some(new) = self.after.records.get(&at) else {
                return Err(TestCaseError::fail("a live record vanished"));
            };
            let revoked = matches!(self.step.operation, Operation::Revoke) && new.revoked;
            let same = Record { revoked: old.revoked, ..new.clone() };
            prop_assert!(same == *old && (revoked || new.revoked == old.revoked), "{:?}", new);
        }
        Ok(())
    }

    /// Checks that a step leaves its names free only if no waiter is due a hand-off.
    fn no_waiter_is_stranded(&self) -> Checked {
        let passes_on = match (&self.step.operation, self.reply) {
            (Operation::Acquire { barging: true, .. }, _)
            | (_, Reply::Acquired(Acquired::Refused(Refusal::TokenRetired))) => return Ok(()),
            (Operation::Acquire { .. } | Operation::Release, _) => CLIENTS[self.step.client],
            (Operation::Force, _) => &CLIENTS[self.step.client][..1],
            _ => return Ok(()),
        };
        for at in passes_on.iter().map(|own| name(own)) {
            if self.after.live(&at, self.sim.now).is_some() {
                continue;
            }
            let queue = &self.after.queues[&at];
            // The caller is alive, but may have been refused for another reason.
            let alive = |entry: &QueueEntry| !self.sim.is_dead(entry) || entry.token == self.token;
            let first = queue.iter().find(|entry| alive(entry));
            let fine = first.is_none_or(|entry| entry.barging || entry.token == self.token);
            prop_assert!(fine, "{} is free, and {:?} waits", at, first);
        }
        Ok(())
    }

    fn refusals_change_nothing(&self) -> Checked {
        let unchanged = match self.reply {
            Reply::Acquired(Acquired::Refused(why)) => *why != Refusal::FenceAhead,
            Reply::Renewed(reply) => matches!(reply, Renewed::NotHeld(_)),
            Reply::Exchanged(reply) => !matches!(reply, Exchanged::Granted(_)),
            Reply::Revoked(reply) => !matches!(reply, Revoked::Requested(_)),
            _ => false,
        };
        if unchanged {
            prop_assert_eq!(self.before, self.after, "a refused request changed the state");
            prop_assert!(
                self.outbox.is_empty(),
                "a refused request sent wakeups: {:?}",
                self.outbox
            );
        }
        // A refused, busy or repeated acquire does not change a held name either.
        let tries = matches!(
            self.reply,
            Reply::Acquired(Acquired::Refused(_) | Acquired::Busy(_))
                | Reply::Acquired(Acquired::Granted(Grant { novelty: Novelty::Repeated, .. }))
        );
        for at in NAMES.map(name) {
            let held = self.before.live(&at, self.sim.now).is_some();
            if !self.requests(&at) || (tries && held) {
                prop_assert_eq!(self.before.records.get(&at), self.after.records.get(&at));
                let same = self.before.queues[&at] == self.after.queues[&at];
                // A sweep removes queues that have no live entries.
                prop_assert!(
                    same || matches!(self.step.operation, Operation::Sweep),
                    "the queue of {} changed",
                    at
                );
            }
        }
        Ok(())
    }
}

impl Simulation {
    /// Checks that each grant's fencing token exceeds all earlier tokens and ranges, and that
    /// ranges only grow.
    fn check_fences(&mut self, before: &State, after: &State) -> Checked {
        for (at, record) in &after.records {
            let Some(last) = record.fencing_token else { continue };
            let highest = self.highest.get(at).copied();
            prop_assert!(Some(last) >= highest, "{} went back at {}", last, at);
            let old = before.live(at, self.now).map(|old| (old.token, old.state));
            let granted = record.state == RecordState::Held && record.is_live(self.now);
            if granted && old != Some((record.token, record.state)) {
                let first = record.own_fence();
                prop_assert!(first > highest, "{:?} at {} after {:?}", first, at, highest);
                prop_assert!(record.fence_by_token && first <= Some(last));
            }
            self.highest.insert(at.clone(), last);
        }
        Ok(())
    }
}

proptest! {
    #![proptest_config(cases())]

    #[test]
    fn waiters_are_served_in_order_and_never_stranded(steps in steps()) {
        let mut sim = Simulation::new();
        for (index, step) in steps.iter().enumerate() {
            sim.now = StoreNow::same(sim.now.lease.saturating_add(Duration::from_micros(step.pause)));
            let before = State::of(&sim.table, sim.now);
            let token = sim.tokens[step.client];
            let _ = sim.table.take_wakeups();
            let reply = sim.apply(step);
            let outbox = sim.table.take_wakeups();
            let after = State::of(&sim.table, sim.now);
            let change = Transition {
                sim: &sim, step, token, reply: &reply, before: &before, after: &after, outbox: &outbox,
            };
            let checked = change
                .queues_keep_arrival_order()
                .and_then(|()| change.replies_match_the_queue())
                .and_then(|()| change.leases_go_to_the_first_waiter())
                .and_then(|()| change.live_leases_are_unchanged())
                .and_then(|()| change.no_waiter_is_stranded())
                .and_then(|()| change.refusals_change_nothing());
            let checked = checked.and_then(|()| sim.check_fences(&before, &after));
            checked.map_err(|error| TestCaseError::fail(format!(
                "{error}: {reply:?} after {:#?}", &steps[..=index]
            )))?;
            sim.start_next_attempt(step, &reply);
        }
    }
}
