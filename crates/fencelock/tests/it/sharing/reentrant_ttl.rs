//! Tests `ttl` and `is_owned` on re-entrant guards.

use std::{sync::Arc, time::Duration};

use fencelock::{
    Client, Released, blocking,
    testing::{ManualClock, MemoryStore},
};
use fencelock_testkit::RedisServer;

const TTL: Duration = Duration::from_secs(600);

#[tokio::test]
async fn ttl_and_ownership_come_from_the_store() {
    let (server, folder) = (RedisServer::start(), tempfile::tempdir().unwrap());
    for store in [
        Client::builder("memory:"),
        Client::builder(format!("sqlite:{}", folder.path().join("locks.db").display())),
        Client::builder(server.url()),
        Client::builder(server.url_with_db(1)).dialect("redisson"),
    ] {
        let locks = store.request_timeout(TTL / 10).build().unwrap();
        let order = locks.reentrant("order", "job-7").ttl(TTL);
        let (outer, inner) = (order.lock().await.unwrap(), order.lock().await.unwrap());
        // Asking twice shows that the first query did not shorten the lease.
        for guard in [&outer, &inner, &outer] {
            let left = guard.ttl().await.unwrap().expect("it is held");
            assert!(TTL / 2 < left && left <= TTL, "{locks:?}: {left:?}");
        }
        assert_eq!(inner.release().await, Released::Held);
        assert!(outer.is_owned().await.unwrap(), "{locks:?}");

        locks.danger().force_release("order").await.unwrap();
        assert!(!outer.is_owned().await.unwrap(), "{locks:?}");
        assert_eq!(outer.ttl().await.unwrap(), None);
        assert!(!outer.is_valid());
    }
}

#[test]
fn blocking_guard_asks_the_store() {
    let store = MemoryStore::manual(ManualClock::new());
    let locks = blocking::Client::new(Client::with_store(Arc::new(store))).unwrap();
    let guard = locks.reentrant("order", "job-7").ttl(TTL).lock().unwrap();
    assert_eq!(guard.ttl().unwrap(), Some(TTL));
    assert!(guard.is_owned().unwrap());
    locks.danger().force_release("order").unwrap();
    assert!(!guard.is_owned().unwrap());
}
