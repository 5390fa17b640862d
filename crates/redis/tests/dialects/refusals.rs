//! Tests every dialect on a server that is full, refuses writes or has a foreign hash.

use fencelock_core::{
    AcquireRequest, Acquired, DowngradeRequest, ForceReleaseRequest, Forced, Mode, NotHeld, Owner,
    Released, RenewRequest, Renewed,
};
use fencelock_redis::{Dialect, RedisStore};
use fencelock_store::Store as _;
use fencelock_testkit::RedisServer;

use crate::support::{
    acquire, error_chain, every_mode, granted, name, release, soon, store_at, token, ttl,
};

fn request(mode: &Mode) -> AcquireRequest {
    let mut request = AcquireRequest::new(name("k"), token(), ttl(300_000));
    request.mode = mode.clone();
    request
}

async fn renew(store: &RedisStore, held: &AcquireRequest) -> Renewed {
    let batch = [RenewRequest::new(name("k"), held.token, ttl(400_000))];
    store.renew(&batch, soon(store)).await.expect("a reply").answer.remove(0)
}

#[tokio::test]
async fn full_server_renews_downgrades_and_releases() {
    let server = RedisServer::start();
    let owned = Mode::Owned(Owner::new("me").expect("an owner"));
    let reentrant = (store_at(&server.url(), Dialect::Redisson), owned);
    for (store, mode) in every_mode(&server.url()).into_iter().chain([reentrant]) {
        println!("{store} {mode:?}");
        let count = if matches!(mode, Mode::Owned(_) | Mode::Shared) { 2 } else { 1 };
        let holds: Vec<_> = (0..count).map(|_| request(&mode)).collect();
        for held in &holds {
            let _ = granted(store.acquire(held, soon(&store)).await);
        }
        server.cli(&["CONFIG", "SET", "maxmemory", "1"]);
        for held in &holds {
            assert!(renew(&store, held).await.remaining().is_some());
            if mode.is_exclusive() && store.capabilities().modes.downgrade {
                let downgrade = DowngradeRequest::new(name("k"), held.token);
                let _ = store.downgrade(&downgrade, soon(&store)).await.expect("a reply");
            }
            assert_eq!(release(&store, "k", held.token).await.expect("a reply"), Released::Held);
        }
        server.cli(&["CONFIG", "SET", "maxmemory", "0"]);
        server.cli(&["FLUSHALL"]);
    }
}

#[tokio::test]
async fn server_that_refuses_writes_is_not_reported_as_busy() {
    let server = RedisServer::start();
    for (store, mode) in every_mode(&server.url()) {
        let mode = match mode {
            Mode::Exclusive => mode,
            Mode::Permits { .. } if store.dialect() != Dialect::Native => {
                Mode::Permits { permits: 1, limit: 1 }
            }
            _ => continue,
        };
        let _ = granted(store.acquire(&request(&mode), soon(&store)).await);
        server.cli(&["CONFIG", "SET", "min-replicas-to-write", "1"]);
        let result = store.acquire(&request(&mode), soon(&store)).await;
        assert!(
            result.is_err_and(|error| error_chain(&error).contains("too few replicas")),
            "{store}"
        );
        server.cli(&["CONFIG", "SET", "min-replicas-to-write", "0"]);
        server.cli(&["FLUSHALL"]);
    }
}

#[tokio::test]
async fn unrelated_hash_is_foreign_to_redisson() {
    use Dialect::{Redisson, RedissonFair, RedissonFenced, RedissonRw, RedissonSpin};
    let server = RedisServer::start();
    for field in ["name", "city"] {
        server.cli(&["HSET", "k", field, "text"]);
        for dialect in [Redisson, RedissonFair, RedissonFenced, RedissonRw, RedissonSpin] {
            let store = store_at(&server.url(), dialect);
            let acquired = acquire(&store, "k", token()).await.expect("a reply").answer;
            assert!(matches!(acquired, Acquired::Foreign(_)), "{dialect}: {acquired:?}");
            let renewed = renew(&store, &request(&Mode::Exclusive)).await;
            assert!(matches!(renewed, Renewed::NotHeld(NotHeld::Foreign(_))), "{dialect}");
            let force = ForceReleaseRequest::new(name("k"));
            let forced = store.force_release(&force, soon(&store)).await.expect("a reply").answer;
            assert!(matches!(forced, Forced::Foreign(_)), "{dialect}: {forced:?}");
        }
    }
}

/// A plain hash stands in for Redisson's `RedissonFasterMultiLock`.
#[tokio::test]
async fn group_of_a_redisson_multi_lock_is_busy() {
    let server = RedisServer::start();
    server.cli(&["HSET", "k", "item", "client:1", "item:client:1:expire_time", "1"]);
    server.cli(&["EXPIRE", "k", "600"]);
    for dialect in [Dialect::Redisson, Dialect::RedissonFair, Dialect::RedissonRw] {
        let store = store_at(&server.url(), dialect);
        let acquired = acquire(&store, "k", token()).await.expect("a reply").answer;
        assert!(matches!(acquired, Acquired::Busy(_)), "{dialect}: {acquired:?}");
    }
}
