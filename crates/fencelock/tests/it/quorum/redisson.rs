//! Tests Redisson's RedLock format, one RLock per server. Raw commands stand in for Redisson.

use std::{sync::Arc, time::Duration};

use fencelock::{Client, Released};
use fencelock_core::{
    AcquireRequest, Acquired, EnqueueRequest, LockName, ReleaseRequest, Ttl, Wakeup,
};
use fencelock_quorum::QuorumStore;
use fencelock_redis::RedisStore;
use fencelock_store::{Store, WakeupSink, rt};
use fencelock_testkit::RedisServer;
use tokio::sync::mpsc;

use crate::support::{TIMEOUT, quorum_builder};

fn client(servers: &[RedisServer]) -> Client {
    quorum_builder(servers).dialect("redisson").build().unwrap()
}

/// Writes the record that Redisson's `RLock.lock` creates.
fn hold_as_redisson(server: &RedisServer) {
    server.cli(&["HSET", "n", "852f3e2f-104b-4219-9d90-e04a2b71bdeb:1", "1"]);
    server.cli(&["PEXPIRE", "n", "60000"]);
}

fn is_there(server: &RedisServer) -> bool {
    server.cli(&["EXISTS", "n"]) == redis::Value::Int(1)
}

struct Sink(mpsc::UnboundedSender<Wakeup>);

impl WakeupSink for Sink {
    fn wake(&self, wakeup: Wakeup) {
        let _ = self.0.send(wakeup);
    }

    fn broken(&self) {}
}

/// Uses the store directly, so that no timer can stand in for a notification.
#[tokio::test]
async fn release_notifies_the_first_waiter_and_the_next_if_that_one_withdraws() {
    let servers = [(); 3].map(|()| RedisServer::start());
    let nodes = servers.iter().map(|server| {
        let node =
            RedisStore::builder(server.url().parse().unwrap()).dialect("redisson".parse().unwrap());
        Arc::new(node.build().unwrap()) as Arc<dyn Store>
    });
    let store = QuorumStore::builder(nodes).node_timeout(TIMEOUT).build().unwrap();
    let by = store.clock().now().saturating_add(TIMEOUT);
    let (sender, mut wakeups) = mpsc::unbounded_channel();
    let subscription = store.listen(Arc::new(Sink(sender)), by).await.unwrap();
    servers[..2].iter().for_each(hold_as_redisson);

    let (name, ttl) = (LockName::new("n").unwrap(), Ttl::new(TIMEOUT).unwrap());
    let tokens = [rt::fresh_token(), rt::fresh_token()];
    servers[2].kill();
    for token in tokens {
        let mut request = AcquireRequest::new(name.clone(), token, ttl);
        request.place = Some(EnqueueRequest::new(ttl, TIMEOUT));
        (request.listener, request.barging) = (Some(subscription.listener), true);
        let reply = store.acquire(&request, by).await.unwrap().answer;
        assert!(matches!(reply, Acquired::Queued(_)), "{reply:?}");
    }
    servers[0].cli(&["PUBLISH", "redisson_lock__channel:{n}", "0"]);
    for token in tokens {
        let wakeup = tokio::time::timeout(TIMEOUT, wakeups.recv()).await.unwrap();
        assert_eq!(wakeup, Some(Wakeup::Turn(token)));
        let _ = store.release(&ReleaseRequest::new(name.clone(), token), by).await.unwrap();
    }
}

#[tokio::test]
async fn majority_holder_excludes_across_libraries() {
    let servers: Vec<_> = (0..3).map(|_| RedisServer::start()).collect();
    let (ours, other) = (client(&servers), client(&servers));
    let lock = |client: &Client| client.mutex("n").ttl(Duration::from_secs(50));
    let guard = lock(&ours).lock().await.unwrap();
    assert!(servers.iter().filter(|server| is_there(server)).count() >= 2);
    assert!(lock(&other).try_lock().await.unwrap_err().is_busy());
    guard.renew(Duration::from_secs(60)).await.unwrap();
    assert_eq!(guard.release().await, Released::Held);

    // Redisson holds two of the three servers, so the grant on the third is released.
    servers[..2].iter().for_each(hold_as_redisson);
    assert!(lock(&ours).try_lock().await.unwrap_err().is_busy());
    servers[0].cli(&["DEL", "n"]);
    let guard = lock(&ours).wait(Duration::from_secs(30)).lock().await.unwrap();
    assert!(is_there(&servers[1]), "Redisson's record is left alone");
    assert_eq!(guard.release().await, Released::Held);

    servers[2].kill();
    servers[1].cli(&["DEL", "n"]);
    let guard = lock(&ours).wait(Duration::from_secs(30)).lock().await.unwrap();
    assert!(guard.is_valid());
    assert_eq!(guard.release().await, Released::Held);
}
