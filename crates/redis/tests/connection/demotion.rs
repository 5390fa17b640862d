//! Tests a primary that becomes a replica while its connections stay open.

use std::time::Duration;

use fencelock_core::{AcquireRequest, InspectRequest, ListRequest, Mode, Moment};
use fencelock_redis::{Dialect, RedisStore};
use fencelock_store::{Outcome, Store, StoreErrorKind};
use fencelock_testkit::{RedisServer, Replicated, eventually};

use crate::support::{
    DIALECTS, every_mode, granted, name, queued_request, release, renew, soon, store_at, take,
    token, ttl,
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
    let mut believed = Vec::new();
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
            believed.push(format!("{} {:?} {read:?}: {result:?}", store.dialect(), held.mode));
        }
    }
    assert!(believed.is_empty(), "{believed:#?}");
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

#[tokio::test]
async fn a_writable_replica_cannot_renew() {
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
