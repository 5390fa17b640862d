//! Tests that a missing permission never leaves an operation partly applied.
//!
//! Each operation runs in each lock state with each documented permission removed. After an error,
//! the keys must be unchanged, except as `is_harmless` allows.

use std::{collections::BTreeMap, time::Duration};

use crate::support::{acquire, granted, inspect, name, names, release, soon, store_at, token, ttl};
use fencelock_core::{
    AcquireRequest, DowngradeRequest, EnqueueRequest, ExchangeRequest, FencingToken,
    ForceReleaseRequest, HealRequest, InspectRequest, Inspection, ListRequest, ListenerId, Mode,
    Names, RaiseFenceRequest, ReleaseRequest, RenewRequest, Retain, RevokeRequest, SetLimitRequest,
    ShortenRequest, Token,
};
use fencelock_redis::{Dialect, RedisStore};
use fencelock_store::{Outcome, Store, StoreError, StoreErrorKind, rt};
use fencelock_testkit::RedisServer;

/// The state of the two names before an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Free,
    Released,
    Held,
    /// Two waiters: one whose listener is gone, and one without a listener.
    Queued,
    /// Like `Queued`, but the lease has expired, so the next operation hands it off.
    Expired,
    /// A waiter for both names is queued on the first.
    SetQueued,
    /// The first name has two readers, and the second has a writer.
    Shared,
    /// Like `Shared`, with waiting writers.
    WriterQueued,
    /// Like `Expired`, but the waiters are readers.
    ExpiredWithReaders,
}

const NATIVE: &[State] = &[
    State::Free,
    State::Released,
    State::Held,
    State::Queued,
    State::Expired,
    State::SetQueued,
    State::Shared,
    State::WriterQueued,
    State::ExpiredWithReaders,
];
const PLAIN: &[State] = &[State::Free, State::Held];

#[derive(Clone, Copy, Debug)]
enum Operation {
    Acquire,
    Enqueue,
    AcquireAgain,
    AcquireSet,
    EnqueueSet,
    Renew,
    RenewSet,
    Shorten,
    Release,
    ReleaseWithoutRetain,
    ReleaseSet,
    Withdraw,
    Exchange,
    RaiseFence,
    HealHolder,
    HealOther,
    Inspect,
    List,
    ForceRelease,
    ForceReleaseWithoutRetain,
    Revoke,
    AcquireShared,
    EnqueueShared,
    EnterBarrier,
    Downgrade,
    SetLimit,
}

const OPERATIONS: &[Operation] = &[
    Operation::Acquire,
    Operation::Enqueue,
    Operation::AcquireAgain,
    Operation::AcquireSet,
    Operation::EnqueueSet,
    Operation::Renew,
    Operation::RenewSet,
    Operation::Shorten,
    Operation::Release,
    Operation::ReleaseWithoutRetain,
    Operation::ReleaseSet,
    Operation::Withdraw,
    Operation::Exchange,
    Operation::RaiseFence,
    Operation::HealHolder,
    Operation::HealOther,
    Operation::Inspect,
    Operation::List,
    Operation::ForceRelease,
    Operation::ForceReleaseWithoutRetain,
    Operation::Revoke,
    Operation::AcquireShared,
    Operation::EnqueueShared,
    Operation::EnterBarrier,
    Operation::Downgrade,
    Operation::SetLimit,
];

impl Operation {
    /// Returns `true` if the operation applies to both names.
    fn uses_both_names(self) -> bool {
        matches!(
            self,
            Self::AcquireSet
                | Self::EnqueueSet
                | Self::RenewSet
                | Self::Shorten
                | Self::ReleaseSet
                | Self::Withdraw
                | Self::Exchange
                | Self::RaiseFence
                | Self::HealHolder
                | Self::HealOther
        )
    }
}

/// Permissions that no script needs while it runs.
const UNUSED_BY_SCRIPTS: &[&str] =
    &["+eval", "+evalsha", "+subscribe", "+unsubscribe", "+scan", "+info"];

/// The holder and waiter that exist before the operation.
struct Clients {
    holder: Token,
    waiter: AcquireRequest,
}

fn queued_request(names: Names, listener: Option<ListenerId>) -> AcquireRequest {
    let mut request = AcquireRequest::new(names, token(), ttl(30_000));
    request.listener = listener;
    request.place = Some(EnqueueRequest::new(ttl(10_000), Duration::from_secs(60)));
    request
}

/// A reader of the first name.
fn reader(token: Token) -> AcquireRequest {
    let mut request = AcquireRequest::new(name("app:k"), token, ttl(30_000));
    request.mode = Mode::Shared;
    request
}

/// Puts `app:k` and `app:l` into a state, with full permissions.
async fn prepare(store: &RedisStore, state: State) -> Clients {
    let both = names(&["app:k", "app:l"]);
    let mut clients = Clients {
        holder: token(),
        waiter: match state {
            State::SetQueued => queued_request(both.clone(), None),
            _ => queued_request(names(&["app:k"]), Some(rt::fresh_listener())),
        },
    };
    if matches!(state, State::Shared | State::WriterQueued) {
        for token in [clients.holder, token()] {
            let _ = granted(store.acquire(&reader(token), soon(store)).await);
        }
        let _ = granted(acquire(store, "app:l", clients.holder).await);
    } else if state != State::Free {
        let request = AcquireRequest::new(both.clone(), clients.holder, ttl(30_000));
        let _ = granted(store.acquire(&request, soon(store)).await);
    }
    if matches!(state, State::ExpiredWithReaders) {
        clients.waiter.mode = Mode::Shared;
    }
    let waited = [State::Queued, State::Expired, State::SetQueued, State::WriterQueued];
    if waited.contains(&state) || state == State::ExpiredWithReaders {
        let mut other = queued_request(names(&["app:k"]), None);
        other.mode = clients.waiter.mode.clone();
        for waiter in [&clients.waiter, &other] {
            let _ = store.acquire(waiter, soon(store)).await.expect("a reply");
        }
    }
    match state {
        State::Released => {
            for at in ["app:k", "app:l"] {
                let _ = release(store, at, clients.holder).await.expect("a reply");
            }
        }
        State::Expired | State::ExpiredWithReaders => {
            // Shorten the lease only now, so that it cannot expire before the waiters enqueue.
            let shorten = ShortenRequest::new(both, clients.holder, ttl(10));
            let _ = store.shorten(&shorten, soon(store)).await.expect("a reply");
            while matches!(inspect(store, "app:k").await, Inspection::Held(_)) {
                rt::sleep(Duration::from_millis(2)).await;
            }
        }
        _ => {}
    }
    clients
}

async fn run(
    store: &RedisStore,
    operation: Operation,
    clients: &Clients,
) -> Result<(), StoreError> {
    let (by, at) = (soon(store), name("app:k"));
    let (one, both) = (names(&["app:k"]), names(&["app:k", "app:l"]));
    let forget = |mut request: ReleaseRequest| {
        request.retain = Retain::NOTHING;
        request
    };
    match operation {
        Operation::Acquire => acquire(store, "app:k", token()).await.map(drop),
        Operation::Enqueue => store.acquire(&queued_request(one, None), by).await.map(drop),
        Operation::AcquireAgain => store.acquire(&clients.waiter, by).await.map(drop),
        Operation::AcquireSet => {
            let request = AcquireRequest::new(both, token(), ttl(30_000));
            store.acquire(&request, by).await.map(drop)
        }
        Operation::EnqueueSet => store.acquire(&queued_request(both, None), by).await.map(drop),
        Operation::Renew | Operation::RenewSet => {
            let names = if matches!(operation, Operation::Renew) { one } else { both };
            let request = RenewRequest::new(names, clients.holder, ttl(60_000));
            store.renew(&[request], by).await.map(drop)
        }
        Operation::Shorten => {
            let request = ShortenRequest::new(both, clients.holder, ttl(5_000));
            store.shorten(&request, by).await.map(drop)
        }
        Operation::Release => {
            store.release(&ReleaseRequest::new(one, clients.holder), by).await.map(drop)
        }
        Operation::ReleaseWithoutRetain => {
            store.release(&forget(ReleaseRequest::new(one, clients.holder)), by).await.map(drop)
        }
        Operation::ReleaseSet => {
            store.release(&ReleaseRequest::new(both, clients.holder), by).await.map(drop)
        }
        Operation::Withdraw => {
            let names = clients.waiter.names.clone();
            store.release(&ReleaseRequest::new(names, clients.waiter.token), by).await.map(drop)
        }
        Operation::Exchange => {
            let request = ExchangeRequest::new(both, clients.holder, token(), ttl(60_000));
            store.exchange_token(&request, by).await.map(drop)
        }
        Operation::RaiseFence => {
            let request =
                RaiseFenceRequest::new(both, clients.holder, higher_fencing_token(store).await?);
            store.raise_fence(&request, by).await.map(drop)
        }
        Operation::HealHolder => {
            store.heal(&HealRequest::new(both, clients.holder, ttl(60_000)), by).await.map(drop)
        }
        Operation::HealOther => {
            store.heal(&HealRequest::new(both, token(), ttl(60_000)), by).await.map(drop)
        }
        Operation::Inspect => store.inspect(&InspectRequest::new(at), by).await.map(drop),
        Operation::List => store.list(&ListRequest::new("app:"), by).await.map(drop),
        Operation::ForceRelease => {
            store.force_release(&ForceReleaseRequest::new(at), by).await.map(drop)
        }
        Operation::ForceReleaseWithoutRetain => {
            let mut request = ForceReleaseRequest::new(at);
            request.retain = Retain::NOTHING;
            store.force_release(&request, by).await.map(drop)
        }
        Operation::Revoke => store.revoke(&RevokeRequest::new(at), by).await.map(drop),
        Operation::AcquireShared => store.acquire(&reader(token()), by).await.map(drop),
        Operation::EnqueueShared | Operation::EnterBarrier => {
            let mut request = queued_request(one, None);
            request.mode = match operation {
                Operation::EnterBarrier => Mode::Meeting { parties: 2 },
                _ => Mode::Shared,
            };
            store.acquire(&request, by).await.map(drop)
        }
        Operation::Downgrade => {
            store.downgrade(&DowngradeRequest::new(at, clients.holder), by).await.map(drop)
        }
        Operation::SetLimit => store.set_limit(&SetLimitRequest::new(at, 3), by).await.map(drop),
    }
}

/// Returns a fencing token above the name's, and within the range that the server accepts.
async fn higher_fencing_token(store: &RedisStore) -> Result<FencingToken, StoreError> {
    let reply = store.inspect(&InspectRequest::new(name("app:k")), soon(store)).await?;
    let at = reply.at.map_or(1, fencelock_core::StoreTime::as_micros);
    Ok(FencingToken::new(at + 1_000_000).expect("in range"))
}

/// The stored data of a name. It omits a native key's expiry: the lease is in the record, so a key
/// that outlives it is harmless.
#[derive(Debug, PartialEq, Eq)]
struct Snapshot {
    record: Option<Vec<u8>>,
    /// The fields of the shared holders.
    shares: BTreeMap<Vec<u8>, Vec<u8>>,
    queue: BTreeMap<Vec<u8>, Vec<u8>>,
    ends: i64,
}

impl Snapshot {
    /// Returns `true` if the key is a string.
    fn is_plain(&self) -> bool {
        self.queue.is_empty() && self.shares.is_empty()
    }

    /// Returns `true` if no client gained or lost a lease.
    fn has_same_leases(&self, other: &Self) -> bool {
        (&self.record, &self.shares, self.ends) == (&other.record, &other.shares, other.ends)
    }
}

/// A connection with full permissions.
struct Admin {
    connection: redis::Connection,
    dialect: Dialect,
    keys: [Vec<u8>; 2],
}

impl Admin {
    /// Returns the record, expiry and hash fields of each key.
    const SNAPSHOT: &str = "local all = {} \
        for i, key in ipairs(KEYS) do \
          local fields, record = {}, nil \
          if redis.call('TYPE', key).ok == 'hash' then \
            fields, record = redis.call('HGETALL', key), redis.call('HGET', key, 'r') \
          else \
            record = redis.call('GET', key) \
          end \
          all[i] = { record, redis.call('PEXPIRETIME', key), fields } \
        end \
        return all";

    fn new(server: &RedisServer, dialect: Dialect) -> Self {
        let keys = ["app:k", "app:l"].map(|at| crate::support::key_of(dialect, &name(at)));
        Self { connection: server.connect(), dialect, keys }
    }

    /// Reads both keys, then applies an ACL rule to the user `app`.
    fn snapshot_and_set_acl(&mut self, permission: &str) -> [Snapshot; 2] {
        type Found = (Option<Vec<u8>>, i64, BTreeMap<Vec<u8>, Vec<u8>>);
        let mut pipe = redis::pipe();
        pipe.cmd("EVAL").arg(Self::SNAPSHOT).arg(2).arg(&self.keys[..]);
        pipe.cmd("ACL").arg("SETUSER").arg("app").arg(permission).ignore();
        let (found,): ([Found; 2],) =
            pipe.query(&mut self.connection).expect("the administrator is allowed");
        found.map(|(record, ends, mut queue)| {
            queue.remove(&b"r"[..]);
            let is_share = |field: &Vec<u8>| field == b"m" || field.starts_with(b"s");
            let shares = queue.iter().filter(|(field, _)| is_share(field));
            let shares: BTreeMap<_, _> =
                shares.map(|(field, share)| (field.clone(), share.clone())).collect();
            queue.retain(|field, _| !shares.contains_key(field));
            let ends = if self.dialect == Dialect::Plain { ends } else { 0 };
            Snapshot { record, shares, queue, ends }
        })
    }

    fn clear(&mut self) {
        let () = redis::cmd("DEL")
            .arg(&self.keys[..])
            .query(&mut self.connection)
            .expect("the administrator is allowed");
    }
}

/// Returns `true` for the partial effects that the crate's rustdoc allows: an expired lease is
/// handed off, a queue entry is added or lost, or one of two names is written.
fn is_harmless(
    state: State,
    operation: Operation,
    before: &[Snapshot; 2],
    after: &[Snapshot; 2],
) -> bool {
    let written = before.iter().zip(after).filter(|(before, after)| !before.has_same_leases(after));
    let written = written.count();
    let is_expired = matches!(state, State::Expired | State::ExpiredWithReaders);
    // If only one of the names has a queue or shares, the two are written by different commands.
    let differ = before[0].is_plain() != before[1].is_plain();
    written == 0 || is_expired || written == 1 && differ && operation.uses_both_names()
}

#[tokio::test]
#[ignore = "slow"]
async fn denied_operation_changes_nothing_needs_extended() {
    let mut half_done = Vec::new();
    let mut denied = 0;
    for (dialect, states) in [(Dialect::Native, NATIVE), (Dialect::Plain, PLAIN)] {
        let permissions = crate::support::documented_permissions(dialect);
        let server = crate::support::server_with_permissions(dialect, &permissions);
        let (all, limited) =
            (store_at(&server.url(), dialect), store_at(&server.url_as("app", "p"), dialect));
        let mut admin = Admin::new(&server, dialect);
        // Skip the permissions that no running script needs.
        let inside = |permission: &&String| !UNUSED_BY_SCRIPTS.contains(&permission.as_str());
        for permission in permissions.iter().filter(inside) {
            let without = permission.replacen('+', "-", 1);
            for &state in states {
                for &operation in OPERATIONS {
                    admin.clear();
                    let clients = prepare(&all, state).await;
                    let before = admin.snapshot_and_set_acl(&without);
                    let result = run(&limited, operation, &clients).await;
                    let after = admin.snapshot_and_set_acl(permission);
                    let Err(error) = result else { continue };
                    if error.kind() == StoreErrorKind::Unsupported {
                        continue;
                    }
                    denied += 1;
                    let what = format!("{dialect} {state:?} {operation:?} {without}");
                    if before != after && !is_harmless(state, operation, &before, &after) {
                        half_done.push(format!("{what}: changed: {error}"));
                    }
                    if (error.kind(), error.outcome()) != (StoreErrorKind::Denied, Outcome::NotDone)
                    {
                        half_done.push(format!("{what}: {:?} {error}", error.kind()));
                    }
                }
            }
        }
    }
    assert!(half_done.is_empty(), "{} of {denied}:\n{}", half_done.len(), half_done.join("\n"));
    assert!(denied > 300, "only {denied} steps were denied");
}
