//! Generates random operations and applies them to the store and the table.

use std::time::Duration;

use fencelock_core::{
    AcquireRequest, DowngradeRequest, ExchangeRequest, ForceReleaseRequest, HealRequest,
    InspectRequest, ListRequest, LockName, LockTable, RaiseFenceRequest, ReleaseRequest,
    RenewRequest, Retain, RevokeRequest, SetLimitRequest, ShortenRequest, StoreNow,
};
use proptest::prelude::*;

use super::{
    super::support,
    Response,
    call::{Args, Call, Fixture, Queue, queue_entry},
    mode::{MODES, mode},
};
use crate::{Capabilities, Store, StoreErrorKind, StoreResult};

/// Names and tokens are few, so that operations conflict. Foreign values go to the last name.
pub(super) const NAMES: usize = 4;
pub(super) const TOKENS: usize = 5;
pub(super) const LISTENERS: usize = 2;

/// One operation of a random sequence.
#[derive(Clone, Debug)]
pub struct Operation {
    /// An index into `PAUSES`: the pause before the operation.
    pause: usize,
    members: Vec<usize>,
    token: usize,
    /// An index into `TTLS`.
    ttl: usize,
    retain: Duration,
    kind: OperationKind,
    queue: Queue,
    /// An index into the name's modes. `None` is exclusive.
    mode: Option<usize>,
}

/// Fencing tokens and deadlines are offsets from the store's time, in microseconds.
#[derive(Clone, Debug)]
enum OperationKind {
    Acquire { floor: Option<i64>, proposed: Option<i64>, deadline: Option<i64> },
    Renew,
    Shorten,
    Release,
    Exchange { to: usize, floor: Option<i64>, deadline: Option<i64> },
    Raise(i64),
    Heal { number: Option<i64>, deadline: Option<i64> },
    Inspect,
    List,
    Force,
    Revoke,
    Downgrade,
    Limit(u32),
    Plant,
}

/// Generates sequences of up to 40 operations.
pub fn operations() -> impl Strategy<Value = Vec<Operation>> {
    prop::collection::vec(operation(0.0), 1..40)
}

/// Generates sequences like [`operations`], but mostly with shared modes.
pub fn shared_operations() -> impl Strategy<Value = Vec<Operation>> {
    prop::collection::vec(operation(0.85), 1..40)
}

fn operation(shared: f64) -> impl Strategy<Value = Operation> {
    let members = prop_oneof![
        4 => (0..NAMES - 1).prop_map(|index| vec![index]),
        3 => prop::collection::vec(0..NAMES - 1, 1..NAMES),
        1 => prop::collection::vec(0..NAMES, 1..NAMES),
    ];
    let retain = prop_oneof![Just(0), Just(20), Just(600_000)].prop_map(Duration::from_millis);
    (
        0..PAUSES.len(),
        members,
        0..TOKENS,
        0..TTLS.len(),
        retain,
        kind(shared > 0.0),
        enqueue_request(shared),
    )
        .prop_map(|(pause, members, token, ttl, retain, kind, (queue, mode))| Operation {
            pause,
            members,
            token,
            ttl,
            retain,
            kind,
            queue,
            mode,
        })
}

fn enqueue_request(shared: f64) -> impl Strategy<Value = (Queue, Option<usize>)> {
    let mode = (prop::bool::weighted(shared), 0..MODES)
        .prop_map(|(shared, choice)| shared.then_some(choice));
    let entry = prop::option::weighted(0.7, 0..QUEUE_ENTRIES.len());
    let listener = prop::option::weighted(0.6, 0..LISTENERS);
    let reserve = prop_oneof![4 => Just(0), 2 => 1u32..100, 1 => Just(u32::MAX)];
    let flags = (prop::bool::weighted(0.15), prop::bool::weighted(0.1));
    (entry, listener, reserve, flags, mode).prop_map(
        |(entry, listener, reserve, (barging, unattended), mode)| {
            let entry_ms = entry.map(|index| QUEUE_ENTRIES[index]);
            (Queue { entry_ms, listener, reserve, barging, unattended }, mode)
        },
    )
}

fn kind(shared: bool) -> impl Strategy<Value = OperationKind> {
    let number = || prop_oneof![Just(0), -3i64..3, -20_000i64..20_000, Just(11_000_000i64)];
    let rarely = || prop::option::weighted(0.15, number());
    let shared_only = if shared {
        prop_oneof![3 => Just(OperationKind::Downgrade), 1 => (1u32..4).prop_map(OperationKind::Limit)].boxed()
    } else {
        Just(OperationKind::Release).boxed()
    };
    let deadline =
        || prop::option::weighted(0.15, prop_oneof![Just(-1i64), Just(0), Just(60_000_000)]);
    prop_oneof![
        14 => (rarely(), rarely(), deadline())
            .prop_map(|(floor, proposed, deadline)| OperationKind::Acquire { floor, proposed, deadline }),
        3 => Just(OperationKind::Renew),
        2 => Just(OperationKind::Shorten),
        7 => Just(OperationKind::Release),
        3 => (0..TOKENS, rarely(), deadline())
            .prop_map(|(to, floor, deadline)| OperationKind::Exchange { to, floor, deadline }),
        2 => number().prop_map(OperationKind::Raise),
        2 => (rarely(), deadline()).prop_map(|(number, deadline)| OperationKind::Heal { number, deadline }),
        2 => Just(OperationKind::Inspect),
        1 => Just(OperationKind::List),
        1 => Just(OperationKind::Force),
        2 => Just(OperationKind::Revoke),
        4 => shared_only,
        1 => Just(OperationKind::Plant),
    ]
}

/// Pauses: milliseconds for a store that reports its time, and whole seconds for one that does not.
const PAUSES: [(u64, u64); 7] = [(0, 0), (0, 0), (0, 0), (1, 0), (10, 1), (49, 2), (1_600, 11)];

/// TTLs in milliseconds, for a store that reports its time and for one that does not. The latter
/// end on a half second.
const TTLS: [(u64, u64); 4] = [(10, 500), (50, 1_500), (1_500, 3_500), (60_000, 60_500)];

/// Claim periods and queue entry lifetimes, in milliseconds. Only stores that report their time
/// have wait queues.
const QUEUE_ENTRIES: [(u64, u64); 4] = [(10, 20), (50, 1_600), (1_500, 60_000), (60_000, 60_000)];

/// An operation as a store request.
#[derive(Clone, Debug)]
#[doc(hidden)]
pub enum Request {
    Acquire(AcquireRequest),
    Renew(Vec<RenewRequest>),
    Shorten(ShortenRequest),
    Release(ReleaseRequest),
    Exchange(ExchangeRequest),
    Raise(RaiseFenceRequest),
    Heal(HealRequest),
    Inspect(InspectRequest),
    List(ListRequest),
    Force(ForceReleaseRequest),
    Revoke(RevokeRequest),
    Downgrade(DowngradeRequest),
    Limit(SetLimitRequest),
    Plant(LockName),
}

impl Operation {
    /// Gives a waiter a listener, for a store that prolongs the entries of those that poll.
    #[doc(hidden)]
    pub fn avoid_polling(&mut self) {
        if self.queue.entry_ms.is_some() {
            self.queue.listener.get_or_insert(0);
        }
    }

    pub(super) fn pause(&self, exact: bool) -> Duration {
        let (millis, seconds) = PAUSES[self.pause];
        if exact { Duration::from_millis(millis) } else { Duration::from_secs(seconds) }
    }

    pub(super) fn request(&self, fixture: &Fixture, now: StoreNow, exact: bool) -> Request {
        let (fine, coarse) = TTLS[self.ttl];
        let mut args = Args {
            names: self.members.clone(),
            token: self.token,
            ttl_ms: if exact { fine } else { coarse },
            retain: Retain::new(self.retain),
            metadata: vec![b'm'; self.ttl],
            queue: self.queue.clone(),
            ..Args::default()
        };
        args.names.sort_unstable();
        let call = match self.kind {
            OperationKind::Acquire { floor, mut proposed, deadline } => {
                if let Some(choice) = self.mode {
                    // Shared modes take one name, and are never part of a quorum.
                    (args.names, args.mode) =
                        (vec![self.members[0]], mode(self.members[0], choice));
                    if !args.mode.is_exclusive() {
                        (proposed, args.queue.reserve) = (None, 0);
                    }
                }
                Call::Acquire(Args { floor, fence: proposed, deadline, ..args })
            }
            OperationKind::Renew => {
                Call::Renew(vec![args.clone(), Args { token: (self.token + 1) % TOKENS, ..args }])
            }
            OperationKind::Shorten => Call::Shorten(args),
            OperationKind::Release => Call::Release(args),
            OperationKind::Exchange { to, floor, deadline } => {
                Call::Exchange(Args { floor, deadline, ..args }, to)
            }
            OperationKind::Raise(offset) => Call::Raise(Args { fence: Some(offset), ..args }),
            OperationKind::Heal { number, deadline } => {
                Call::Heal(Args { fence: number, deadline, ..args })
            }
            OperationKind::Inspect => Call::Inspect(args),
            OperationKind::Force => Call::Force(args),
            OperationKind::Revoke => Call::Revoke(args),
            OperationKind::Downgrade => Call::Downgrade(args),
            OperationKind::Limit(limit) => Call::Limit(args, limit),
            OperationKind::List => {
                let prefix = fixture.names[0].as_bytes();
                return Request::List(ListRequest::new(&prefix[..prefix.len() - 1]));
            }
            OperationKind::Plant => return Request::Plant(fixture.names[NAMES - 1].clone()),
        };
        fixture.request(&call, now)
    }
}

/// Returns requests that expose the full state of a name and its wait queue: every token enqueues,
/// then each holder in turn is released by force.
pub(super) fn drain(fixture: &Fixture, at: &LockName) -> Vec<Request> {
    let mut steps = Vec::new();
    for &token in &fixture.tokens {
        let mut request = AcquireRequest::new(at.clone(), token, support::ttl(support::MINUTE));
        request.place = Some(queue_entry(QUEUE_ENTRIES[QUEUE_ENTRIES.len() - 1]));
        steps.push(Request::Acquire(request));
    }
    for _ in 0..=TOKENS {
        steps.push(Request::Inspect(InspectRequest::new(at.clone())));
        steps.push(Request::Force(ForceReleaseRequest::new(at.clone())));
    }
    steps
}

#[doc(hidden)]
impl Request {
    pub async fn send_to(&self, store: &impl Store) -> StoreResult<Response> {
        let by = support::StoreExt::by(store);
        Ok(match self {
            Self::Acquire(request) => store.acquire(request, by).await?.map(Response::Acquired),
            Self::Renew(batch) => store.renew(batch, by).await?.map(Response::Renewed),
            Self::Shorten(request) => store.shorten(request, by).await?.map(Response::Shortened),
            Self::Release(request) => store.release(request, by).await?.map(Response::Released),
            Self::Exchange(request) => {
                store.exchange_token(request, by).await?.map(Response::Exchanged)
            }
            Self::Raise(request) => store.raise_fence(request, by).await?.map(Response::Raised),
            Self::Heal(request) => store.heal(request, by).await?.map(Response::Healed),
            Self::Inspect(request) => store.inspect(request, by).await?.map(Response::Inspected),
            Self::Force(request) => store.force_release(request, by).await?.map(Response::Forced),
            Self::Revoke(request) => store.revoke(request, by).await?.map(Response::Revoked),
            Self::Downgrade(request) => {
                store.downgrade(request, by).await?.map(Response::Downgraded)
            }
            Self::Limit(request) => store.set_limit(request, by).await?.map(Response::LimitSet),
            Self::List(_) | Self::Plant(_) => unreachable!("list and plant are handled separately"),
        })
    }

    /// Returns the request without the fields that this store ignores.
    pub(super) fn effective(&self, can: &Capabilities) -> Self {
        let mut effective = self.clone();
        if can.queue {
            return effective;
        }
        match &mut effective {
            Self::Acquire(request) => {
                (request.place, request.listener, request.reserve) = (None, None, 0);
                (request.barging, request.unattended) = (false, false);
            }
            Self::Renew(batch) => {
                for request in batch {
                    (request.listener, request.reserve, request.unattended) = (None, 0, false);
                }
            }
            _ => {}
        }
        effective
    }

    pub fn apply_to(&self, table: &mut LockTable, now: StoreNow) -> Response {
        match self {
            Self::Acquire(request) => Response::Acquired(table.acquire(request, now)),
            Self::Renew(batch) => Response::Renewed(table.renew(batch, now)),
            Self::Shorten(request) => Response::Shortened(table.shorten(request, now)),
            Self::Release(request) => Response::Released(table.release(request, now)),
            Self::Exchange(request) => Response::Exchanged(table.exchange_token(request, now)),
            Self::Raise(request) => Response::Raised(table.raise_fence(request, now)),
            Self::Heal(request) => Response::Healed(table.heal(request, now)),
            Self::Inspect(request) => Response::Inspected(table.inspect(request, now)),
            Self::Force(request) => Response::Forced(table.force_release(request, now)),
            Self::Revoke(request) => Response::Revoked(table.revoke(request, now)),
            Self::Downgrade(request) => Response::Downgraded(table.downgrade(request, now)),
            Self::Limit(request) => Response::LimitSet(table.set_limit(request, now)),
            Self::List(_) | Self::Plant(_) => unreachable!("list and plant are handled separately"),
        }
    }

    /// Returns the expected error if the store lacks a required capability (`Store` contract, rule
    /// 10).
    pub(super) fn unsupported(&self, can: &Capabilities) -> Option<StoreErrorKind> {
        let (names, number, instant) = match self {
            Self::Acquire(request) if !can.modes.supports(&request.mode) => {
                return Some(StoreErrorKind::Unsupported);
            }
            Self::Acquire(request) => (
                request.names.len(),
                request.floor.or(request.proposed).is_some(),
                request.deadline.is_some(),
            ),
            Self::Exchange(request) => {
                (request.names.len(), request.floor.is_some(), request.deadline.is_some())
            }
            Self::Heal(request) => {
                (request.names.len(), request.fencing_token.is_some(), request.deadline.is_some())
            }
            Self::Raise(request) => (request.names.len(), true, false),
            Self::Renew(batch) => {
                (batch.iter().map(|one| one.names.len()).max().unwrap_or(1), false, false)
            }
            Self::Shorten(request) => (request.names.len(), false, false),
            Self::Release(request) => (request.names.len(), false, false),
            Self::Revoke(_) if !can.revoke => return Some(StoreErrorKind::Unsupported),
            Self::Downgrade(_) if !can.modes.downgrade => return Some(StoreErrorKind::Unsupported),
            Self::Limit(_) if !can.modes.set_limit => return Some(StoreErrorKind::Unsupported),
            Self::Inspect(_)
            | Self::List(_)
            | Self::Force(_)
            | Self::Revoke(_)
            | Self::Downgrade(_)
            | Self::Limit(_)
            | Self::Plant(_) => (1, false, false),
        };
        let needs_more =
            names > can.max_names || (number && !can.fencing) || (instant && !can.store_time);
        needs_more.then_some(StoreErrorKind::Unsupported)
    }
}
