//! Checks the invariants of shared locks over random request sequences.
//!
//! These tests cover the safety and liveness of [`sharing`](super::sharing) in any order. After
//! each request for a single name, an observer checks the table against its own history.

use std::{collections::BTreeMap, vec::Vec};

use proptest::prelude::*;

use super::support::*;
use crate::{
    DowngradeRequest, EnqueueRequest, Fence, LimitSet, Mode, Novelty, Owner, RecordState,
    ReleaseRequest, RenewRequest, SetLimitRequest, Wakeup,
};

#[derive(Clone, Debug)]
enum Step {
    Pass(u64),
    Acquire { mode: Mode, token: u8, ttl: u64, waits: bool },
    Release(u8),
    Renew(u8),
    Downgrade(u8),
    Limit(u32),
}

fn lock_mode() -> impl Strategy<Value = Mode> {
    let owned = |by: &'static str| Mode::Owned(Owner::new(by).expect("a short owner"));
    prop_oneof![
        3 => Just(Mode::Exclusive),
        5 => Just(Mode::Shared),
        2 => Just(owned("a")),
        1 => Just(owned("b")),
    ]
}

fn permits_mode() -> impl Strategy<Value = Mode> {
    (1u32..4, Just(3u32)).prop_map(|(permits, limit)| Mode::Permits { permits, limit })
}

fn steps(mode: BoxedStrategy<Mode>) -> impl Strategy<Value = Vec<Step>> {
    let token = || 1u8..12;
    let ttl = prop_oneof![Just(50u64), Just(1_000), Just(60_000)];
    let step = prop_oneof![
        3 => prop_oneof![Just(0u64), Just(1), Just(49), Just(50), Just(1_000)].prop_map(Step::Pass),
        9 => (mode, token(), ttl, prop::bool::weighted(0.7)).prop_map(
            |(mode, token, ttl, waits)| Step::Acquire { mode, token, ttl, waits }
        ),
        6 => token().prop_map(Step::Release),
        2 => token().prop_map(Step::Renew),
        1 => token().prop_map(Step::Downgrade),
        1 => (2u32..5).prop_map(Step::Limit),
    ];
    prop::collection::vec(step, 1..80)
}

/// The observer's state.
#[derive(Default)]
struct History {
    /// The latest fencing token granted to each token.
    numbers: BTreeMap<Token, FencingToken>,
    /// The mode that each token requested.
    modes: BTreeMap<Token, Mode>,
    highest: Option<FencingToken>,
}

impl History {
    fn granted(&mut self, token: Token, number: Option<FencingToken>) {
        let number = number.expect("each grant has a fencing token");
        let again = matches!(self.modes.get(&token), Some(Mode::Owned(_)))
            && self.numbers.values().any(|known| *known == number);
        assert!(again || Some(number) > self.highest, "{number} after {:?}", self.highest);
        self.highest = self.highest.max(Some(number));
        self.numbers.insert(token, number);
    }
}

fn observe(table: &LockTable, history: &History, now: StoreNow, moved: bool) {
    let Some(record) = table.record(&name("k")).filter(|record| !record.is_forgotten(now)) else {
        return;
    };
    let shares: Vec<_> = record.live_shares(now).collect();
    if record.state == RecordState::Held {
        assert!(shares.is_empty(), "an exclusive lock has shares");
    }
    let modes: Vec<_> = shares.iter().filter_map(|share| history.modes.get(&share.token)).collect();
    let shared = record.crowd.as_ref();
    if let Some(owner) = shared.and_then(|shared| shared.owner.as_ref()) {
        assert!(modes.iter().all(|mode| **mode == Mode::Owned(owner.clone())), "{modes:?}");
    } else {
        // `Exclusive` is allowed here, because a writer may have downgraded.
        assert!(modes.iter().all(|mode| !matches!(mode, Mode::Owned(_))), "{modes:?}");
    }
    let tokens: Vec<_> = shares.iter().map(|share| share.token).collect();
    let queue: Vec<_> =
        table.wait_queue(&name("k")).filter(|entry| !entry.is_expired(now.lease)).collect();
    assert!(queue.iter().all(|entry| !tokens.contains(&entry.token)), "a holder waits for itself");
    if !moved {
        return;
    }
    // Liveness: the first waiter must be incompatible with the current holders.
    let Some(first) = queue.first() else { return };
    let exclusive = record.state == RecordState::Held && record.is_live(now);
    let has_room = match &first.mode {
        Mode::Exclusive => shares.is_empty(),
        Mode::Shared => shared.is_none_or(|shared| shared.owner.is_none()),
        Mode::Owned(owner) => {
            shares.is_empty() || shared.is_some_and(|shared| shared.owner.as_ref() == Some(owner))
        }
        Mode::Permits { permits, limit } => shared.is_none_or(|shared| {
            let used: u32 = shares.iter().map(|share| share.weight).sum();
            used + permits <= shared.limit.unwrap_or(0).min(*limit)
        }),
        _ => false,
    };
    assert!(exclusive || !has_room, "{first:?} waits for {record:?}");
}

fn check(steps: Vec<Step>) {
    let (mut table, mut history, mut millis) = (table(), History::default(), 0);
    for step in steps {
        let now = ms(millis);
        let mut grants = Vec::new();
        let mut moved = matches!(step, Step::Release(_));
        match step {
            Step::Pass(span) => {
                millis += span;
                continue;
            }
            Step::Acquire { mode, token: by, ttl: span, waits } => {
                // A token always requests the same mode.
                let mode = history.modes.entry(token(by)).or_insert(mode).clone();
                let mut request = AcquireRequest::new(names(&["k"]), token(by), ttl(span));
                request.mode = mode.clone();
                request.place =
                    waits.then(|| EnqueueRequest::new(ttl(500), super::support::millis(5_000)));
                request.listener = Some(crate::ListenerId::from_u64(by.into()));
                let reply = table.acquire(&request, now);
                // Repeated grants and refusals do not advance the queue.
                moved = match &reply {
                    Acquired::Granted(grant) => grant.novelty == Novelty::Fresh,
                    reply => !matches!(reply, Acquired::Refused(_) | Acquired::Foreign(_)),
                };
                if let Acquired::Granted(grant) = reply {
                    let record = table.record(&name("k")).expect("a granted name has a record");
                    if let (Mode::Permits { .. }, Novelty::Fresh) = (&mode, grant.novelty) {
                        let shared = record.crowd.as_ref().expect("permits are shares");
                        assert!(shared.limit.is_some_and(|limit| shared.used() <= limit));
                    }
                    match grant.novelty {
                        Novelty::Fresh => grants.push((grant.fence.token(), token(by))),
                        Novelty::Repeated => assert!(matches!(grant.fence, Fence::Token(_))),
                    }
                }
            }
            Step::Release(by) => {
                let _ = table.release(&ReleaseRequest::new(names(&["k"]), token(by)), now);
            }
            Step::Renew(by) => {
                let _ =
                    table.renew(&[RenewRequest::new(names(&["k"]), token(by), ttl(1_000))], now);
            }
            Step::Downgrade(by) => {
                let owned = matches!(history.modes.get(&token(by)), Some(Mode::Owned(_)));
                if !owned {
                    let _ = table.downgrade(&DowngradeRequest::new(name("k"), token(by)), now);
                }
            }
            Step::Limit(limit) => {
                let reply = table.set_limit(&SetLimitRequest::new(name("k"), limit), now);
                moved = matches!(reply, LimitSet::Set { .. });
            }
        }
        for (_, wakeup) in table.take_wakeups() {
            if let Wakeup::Granted(hand_off) = wakeup {
                grants.push((hand_off.fencing_token, hand_off.token));
            }
        }
        // Within one step, hand-offs may precede the caller's own grant.
        grants.sort_unstable();
        for (number, token) in grants {
            history.granted(token, number);
        }
        observe(&table, &history, now, moved);
    }
}

proptest! {
    #[test]
    fn conflicting_modes_exclude_and_no_waiter_is_stranded(
        steps in steps(lock_mode().boxed())
    ) {
        check(steps);
    }

    #[test]
    fn permits_stay_within_the_limit_and_no_waiter_is_stranded(
        steps in steps(permits_mode().boxed())
    ) {
        check(steps);
    }
}
