//! Tests a primary that becomes a replica while its connections stay open.

use std::{sync::Arc, time::Duration};

use fencelock_core::{
    AcquireRequest, DowngradeRequest, ExchangeRequest, ForceReleaseRequest, HealRequest,
    InspectRequest, ListRequest, Mode, Moment, RaiseFenceRequest, Renewed, RevokeRequest,
    SetLimitRequest, ShortenRequest,
};
use fencelock_redis::{Dialect, RedisStore};
use fencelock_store::{Action, ConditionalRequest, Outcome, Store, StoreError, StoreErrorKind};
use fencelock_testkit::{RedisServer, Replicated, eventually, port::ReservedPort};

use crate::support::{
    DIALECTS, Subscriber, error_chain, every_mode, granted, name, queued_request, release, renew,
    soon, store_at, take, token, ttl,
};

/// Operations that can finish without a write.
#[derive(Clone, Copy, Debug)]
enum Read {
    Inspect,
    List,
    Connect,
    Busy,
    Repeat,
    RenewUnknown,
}

async fn reads_are_rejected_after(demote: impl Fn(&RedisServer, &RedisServer)) {
    use Read::{Busy, Connect, Inspect, List, RenewUnknown, Repeat};
    let service = Replicated::without_sentinels(1);
    let [old, new] = service.servers() else { panic!("two servers") };
    let mut cases = Vec::new();
    let exclusive = Dialect::ALL.iter().map(|dialect| (*dialect, Mode::Exclusive));
    for (dialect, mode) in exclusive.chain([(Dialect::Native, Mode::Shared)]) {
        for read in [Inspect, List, Connect, Busy, Repeat, RenewUnknown] {
            // Each case has its own connection, so none learns of the demotion from another.
            let store = RedisStore::builder(old.url().parse().expect("a URL")).dialect(dialect);
            let store = store.prefix("app").build().expect("valid settings");
            let mut held =
                AcquireRequest::new(name(cases.len().to_string()), token(), ttl(300_000));
            held.mode = mode.clone();
            store.connect(soon(&store)).await.map(drop).expect("a primary");
            match store.acquire(&held, soon(&store)).await {
                // Semaphores and latches have no exclusive mode.
                Err(error) if matches!(read, Busy | Repeat | RenewUnknown) => {
                    assert_eq!(error.kind(), StoreErrorKind::Unsupported, "{error}");
                }
                _ => cases.push((store, read, held)),
            }
        }
    }
    demote(old, new);
    eventually(Duration::from_secs(60), "the old primary follows the new one", || {
        format!("{:?}", old.cli(&["INFO", "replication"])).contains("master_link_status:up")
    });
    let mut accepted = Vec::new();
    for (store, read, held) in cases {
        let (lock, by) = (held.names.first().clone(), soon(&store));
        let result = match read {
            Inspect => store.inspect(&InspectRequest::new(lock), by).await.map(drop),
            List => store.list(&ListRequest::new("nothing"), by).await.map(drop),
            Connect => store.connect(by).await.map(drop),
            Busy => {
                store.acquire(&AcquireRequest::new(lock, token(), held.ttl), by).await.map(drop)
            }
            Repeat => store.acquire(&held, by).await.map(drop),
            RenewUnknown => renew(&store, "unknown", token()).await.map(drop),
        };
        let result = result.map_err(|error| (error.kind(), error.outcome()));
        let is_recorded = store.failovers().is_some_and(|all| all.latest() > Moment::START);
        if result != Err((StoreErrorKind::Unavailable, Outcome::NotDone)) || !is_recorded {
            accepted.push(format!("{} {:?} {read:?}: {result:?}", store.dialect(), held.mode));
        }
    }
    assert!(accepted.is_empty(), "{accepted:#?}");
}

#[tokio::test]
async fn reads_are_rejected_after_replicaof() {
    reads_are_rejected_after(|old, new| {
        new.cli(&["REPLICAOF", "NO", "ONE"]);
        old.cli(&["REPLICAOF", "127.0.0.1", &new.port().to_string()]);
    })
    .await;
}

#[tokio::test]
async fn reads_are_rejected_after_the_failover_command() {
    reads_are_rejected_after(|old, _| drop(old.cli(&["FAILOVER"]))).await;
}

/// Operations that write nothing if the server has no lease for their token.
#[derive(Clone, Copy, Debug)]
enum Change {
    Release,
    BundledRelease,
    ForceRelease,
    Revoke,
    IfHeld,
    Shorten,
    Exchange,
    Downgrade,
    RaiseFence,
    Heal,
    SetLimit,
}

impl Change {
    const ALL: [Self; 11] = [
        Self::Release,
        Self::BundledRelease,
        Self::ForceRelease,
        Self::Revoke,
        Self::IfHeld,
        Self::Shorten,
        Self::Exchange,
        Self::Downgrade,
        Self::RaiseFence,
        Self::Heal,
        Self::SetLimit,
    ];

    async fn run(self, store: &RedisStore, at: &str) -> Result<(), StoreError> {
        let (lock, holder, lease, by) = (name(at), token(), ttl(30_000), soon(store));
        match self {
            Self::Release => release(store, at, holder).await.map(drop),
            Self::BundledRelease => {
                let all =
                    futures_util::future::join_all((0..4).map(|_| release(store, at, token())));
                all.await.into_iter().reduce(Result::or).expect("four results").map(drop)
            }
            Self::ForceRelease => {
                store.force_release(&ForceReleaseRequest::new(lock), by).await.map(drop)
            }
            Self::Revoke => store.revoke(&RevokeRequest::new(lock), by).await.map(drop),
            Self::IfHeld => {
                let request = ConditionalRequest::new(lock, holder.into(), Action::Revoke);
                store.if_held(&request, by).await.map(drop)
            }
            Self::Shorten => {
                store.shorten(&ShortenRequest::new(lock, holder, lease), by).await.map(drop)
            }
            Self::Exchange => {
                let request = ExchangeRequest::new(lock, holder, token(), lease);
                store.exchange_token(&request, by).await.map(drop)
            }
            Self::Downgrade => {
                store.downgrade(&DowngradeRequest::new(lock, holder), by).await.map(drop)
            }
            Self::RaiseFence => {
                let fence = fencelock_core::FencingToken::new(7).expect("a fencing token");
                store.raise_fence(&RaiseFenceRequest::new(lock, holder, fence), by).await.map(drop)
            }
            Self::Heal => store.heal(&HealRequest::new(lock, holder, lease), by).await.map(drop),
            Self::SetLimit => store.set_limit(&SetLimitRequest::new(lock, 2), by).await.map(drop),
        }
    }
}

#[tokio::test]
async fn changes_are_rejected_by_a_stale_replica_in_every_dialect() {
    let (server, primary) = (RedisServer::start(), ReservedPort::random());
    for (store, mode) in every_mode(&server.url()) {
        let mut held = AcquireRequest::new(name("held"), token(), ttl(300_000));
        held.mode = mode;
        let _ = granted(store.acquire(&held, soon(&store)).await);
    }
    let mut accepted = Vec::new();
    for (change, at) in Change::ALL.into_iter().flat_map(|it| [(it, "held"), (it, "free")]) {
        // Each case has its own connection, so none learns of the demotion from another.
        let stores = every_mode(&server.url());
        for (store, _) in &stores {
            store.connect(soon(store)).await.map(drop).expect("a primary");
        }
        server.cli(&["REPLICAOF", "127.0.0.1", &primary.port().to_string()]);
        for (store, mode) in &stores {
            let result = change.run(store, at).await.map_err(|error| error.kind());
            if !matches!(result, Err(StoreErrorKind::Unavailable | StoreErrorKind::Unsupported)) {
                accepted.push(format!("{} {mode:?} {change:?} {at}: {result:?}", store.dialect()));
            }
        }
        server.cli(&["REPLICAOF", "NO", "ONE"]);
    }
    assert!(accepted.is_empty(), "{accepted:#?}");
}

#[tokio::test]
async fn writable_replica_cannot_renew() {
    let service = Replicated::without_sentinels(1);
    let old = &service.servers()[0];
    let (stores, holder) = (DIALECTS.map(|dialect| store_at(&old.url(), dialect)), token());
    for store in &stores {
        let _ = take(store, "k", holder).await;
    }
    old.cli(&["CONFIG", "SET", "replica-read-only", "no"]);
    old.cli(&["FAILOVER"]);
    eventually(Duration::from_secs(60), "the old primary follows the new one", || {
        format!("{:?}", old.cli(&["INFO", "replication"])).contains("master_link_status:up")
    });
    for store in &stores {
        let error = renew(store, "k", holder).await.expect_err("a replica");
        assert_eq!(error.kind(), StoreErrorKind::Unavailable, "{error}");
    }
}

#[tokio::test]
async fn acquiring_queueing_and_releasing_skip_the_role_check() {
    let server = RedisServer::start();
    let monitor = server.monitor();
    for (store, mode) in every_mode(&server.url()) {
        let mut request = AcquireRequest::new(name("k"), token(), ttl(300_000));
        request.mode = mode.clone();
        let _ = granted(store.acquire(&request, soon(&store)).await);
        let mut tokens = vec![request.token];
        if store.dialect() == Dialect::Native && mode == Mode::Exclusive {
            for waiter in
                [queued_request("k", None), queued_request("k", None), queued_request("k", None)]
            {
                let _ = store.acquire(&waiter, soon(&store)).await.expect("queued");
                tokens.push(waiter.token);
            }
        }
        for token in tokens {
            let _ = release(&store, "k", token).await.expect("released");
        }
        let seen = monitor.take();
        let checked = seen.iter().any(|seen| seen.is_from_script() && seen.name() == "INFO");
        assert!(!checked, "{store} {mode:?}");
    }
}

/// `REPLICAOF` swaps the roles without closing any connection. The client must notice the demotion
/// within one call, and use the server again after its promotion.
#[tokio::test]
async fn demotion_is_detected_on_an_open_connection() {
    let service = Replicated::without_sentinels(1);
    let [first, second] = service.servers() else { panic!("two servers") };
    let (listening, holder) = (store_at(&first.url(), Dialect::Native), token());
    let subscriber = Arc::new(Subscriber::default());
    let _ = take(&listening, "k", holder).await;
    let sink = Arc::clone(&subscriber);
    let _subscription = listening.listen(sink, soon(&listening)).await.expect("a subscription");
    first.await_replication(1);
    second.cli(&["REPLICAOF", "NO", "ONE"]);
    first.cli(&["REPLICAOF", "127.0.0.1", &second.port().to_string()]);
    // Syncing changes the replication ID, which would leave the request's outcome unknown.
    eventually(Duration::from_secs(30), "the demoted server has synced", || {
        format!("{:?}", first.try_cli(&["INFO", "replication"])).contains("link_status:up")
    });
    let error = renew(&listening, "k", holder).await.expect_err("a replica now");
    let kind = (error.kind(), error.outcome());
    assert_eq!(kind, (StoreErrorKind::Unavailable, Outcome::NotDone), "{}", error_chain(&error));
    assert_eq!(subscriber.breaks(), 1, "the subscription is reported as broken");
    first.cli(&["REPLICAOF", "NO", "ONE"]);
    let renewed = renew(&listening, "k", holder).await.expect("a primary again");
    assert!(matches!(renewed, Renewed::Extended { .. }), "{renewed:?}");
}
