//! Generates random operation sequences, with few names and tokens so that they conflict.

use std::{string::String, vec::Vec};

use proptest::prelude::*;

use super::support::*;
use crate::{
    ExchangeRequest, Exchanged, ForceReleaseRequest, Forced, ForeignKind, HealRequest, Healed,
    RaiseFenceRequest, Raised, ReleaseRequest, Released, RenewRequest, Renewed, Retain,
    ShortenRequest, Shortened,
};

/// One operation, `pause` after the one before.
#[derive(Clone, Debug)]
pub(super) struct Step {
    pub(super) pause: Duration,
    pub(super) names: Names,
    pub(super) token: Token,
    pub(super) operation: Operation,
    pub(super) ttl: Ttl,
    pub(super) retain: Retain,
}

#[derive(Clone, Debug)]
pub(super) enum Operation {
    /// The fields are offsets from the current time.
    Acquire {
        floor: Option<i64>,
        proposed: Option<i64>,
        deadline: Option<i64>,
    },
    Renew,
    Shorten,
    Release,
    Exchange {
        to: Token,
    },
    /// The fencing token's offset from the current time.
    Raise(i64),
    Heal(Option<i64>),
    Force,
    Plant,
    Delete,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Reply {
    Acquired(Acquired),
    Renewed(Renewed),
    Shortened(Shortened),
    Released(Released),
    Exchanged(Exchanged),
    Raised(Raised),
    Healed(Healed),
    Forced(Forced),
    Tampered,
}

impl Step {
    pub(super) fn acquire_request(&self, now: StoreNow) -> Option<AcquireRequest> {
        let Operation::Acquire { floor, proposed, deadline } = self.operation else { return None };
        let mut request = AcquireRequest::new(self.names.clone(), self.token, self.ttl);
        request.retain = self.retain;
        request.floor = floor.map(|offset| near(now, offset));
        request.proposed = proposed.map(|offset| near(now, offset));
        request.deadline = deadline.map(|offset| {
            StoreTime::from_micros(now.lease.as_micros().saturating_add_signed(offset))
        });
        Some(request)
    }

    pub(super) fn apply(&self, table: &mut LockTable, now: StoreNow) -> Reply {
        let (names, token) = (self.names.clone(), self.token);
        match self.operation {
            Operation::Acquire { .. } => {
                let request = self.acquire_request(now).expect("the step is an acquire");
                Reply::Acquired(table.acquire(&request, now))
            }
            Operation::Renew => {
                let mut request = RenewRequest::new(names, token, self.ttl);
                request.retain = self.retain;
                Reply::Renewed(table.renew(&[request], now).remove(0))
            }
            Operation::Shorten => {
                let mut request = ShortenRequest::new(names, token, self.ttl);
                request.retain = self.retain;
                Reply::Shortened(table.shorten(&request, now))
            }
            Operation::Release => {
                let mut request = ReleaseRequest::new(names, token);
                request.retain = self.retain;
                Reply::Released(table.release(&request, now))
            }
            Operation::Exchange { to } => {
                let mut request = ExchangeRequest::new(names, token, to, self.ttl);
                request.retain = self.retain;
                Reply::Exchanged(table.exchange_token(&request, now))
            }
            Operation::Raise(offset) => {
                let request = RaiseFenceRequest::new(names, token, near(now, offset));
                Reply::Raised(table.raise_fence(&request, now))
            }
            Operation::Heal(offset) => {
                let mut request = HealRequest::new(names, token, self.ttl);
                request.retain = self.retain;
                request.fencing_token = offset.map(|offset| near(now, offset));
                Reply::Healed(table.heal(&request, now))
            }
            Operation::Force => {
                let mut request = ForceReleaseRequest::new(names.first().clone());
                request.retain = self.retain;
                Reply::Forced(table.force_release(&request, now))
            }
            Operation::Plant => {
                table.insert_foreign(names.first().clone(), ForeignKind::String);
                Reply::Tampered
            }
            Operation::Delete => {
                table.delete(names.first());
                Reply::Tampered
            }
        }
    }

    /// Returns whether this step may change `at`.
    pub(super) fn touches(&self, at: &LockName) -> bool {
        match self.operation {
            Operation::Force | Operation::Plant | Operation::Delete => self.names.first() == at,
            _ => self.names.iter().any(|own| own == at),
        }
    }
}

fn near(now: StoreNow, offset: i64) -> FencingToken {
    fencing_token(now.wall.as_micros().saturating_add_signed(offset).max(1))
}

pub(super) const NAMES: [&str; 3] = ["a", "b", "c"];

pub(super) fn steps(tampering: bool) -> impl Strategy<Value = Vec<Step>> {
    prop::collection::vec(step(tampering), 1..60)
}

fn step(tampering: bool) -> impl Strategy<Value = Step> {
    let pause = prop_oneof![
        4 => Just(0),
        2 => Just(1),
        2 => 1u64..20_000,
        1 => Just(10_000),
        1 => Just(50_000),
        1 => 0u64..2_000_000,
    ];
    let list = prop_oneof![
        Just(&["a"][..]),
        Just(&["b"][..]),
        Just(&["a", "b"][..]),
        Just(&["b", "c"][..]),
        Just(&["a", "b", "c"][..]),
    ];
    let retain = prop_oneof![Just(0), Just(20), Just(600_000)];
    (
        pause,
        list,
        0u8..4,
        operation(tampering),
        prop_oneof![Just(10), Just(50), Just(1_000)],
        retain,
    )
        .prop_map(|(pause, list, number, operation, span, retain)| Step {
            pause: Duration::from_micros(pause),
            names: names(list),
            token: token(number),
            operation,
            ttl: ttl(span),
            retain: Retain::new(millis(retain)),
        })
}

fn operation(tampering: bool) -> impl Strategy<Value = Operation> {
    let offset = || prop_oneof![Just(0), -3i64..3, -20_000i64..20_000, Just(10_000_001i64)];
    prop_oneof![
        8 => (
            prop::option::weighted(0.2, offset()),
            prop::option::weighted(0.2, offset()),
            prop::option::weighted(0.2, -2i64..1_000),
        ).prop_map(|(floor, proposed, deadline)| Operation::Acquire { floor, proposed, deadline }),
        3 => Just(Operation::Renew),
        2 => Just(Operation::Shorten),
        5 => Just(Operation::Release),
        3 => (0u8..4).prop_map(|number| Operation::Exchange { to: token(number) }),
        3 => offset().prop_map(Operation::Raise),
        2 => prop::option::of(offset()).prop_map(Operation::Heal),
        1 => Just(Operation::Force),
        u32::from(tampering) => Just(Operation::Plant),
        u32::from(tampering) => Just(Operation::Delete),
    ]
}

/// Formats the steps up to a failure.
pub(super) fn format_steps(steps: &[Step], upto: usize) -> String {
    format!("{:#?}", &steps[..=upto])
}

/// Runs a quarter of the usual cases, because sequences are long. `PROPTEST_CASES` raises the
/// count.
pub(super) fn cases() -> ProptestConfig {
    let usual = ProptestConfig::default();
    ProptestConfig { cases: usual.cases.div_ceil(4), ..usual }
}
