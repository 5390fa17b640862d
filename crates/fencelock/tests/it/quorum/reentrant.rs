//! Re-entrant mutexes on a quorum, and waiters that share an owner.

use std::sync::Arc;

use fencelock::{Client, Released, config::QuorumBuilder, sync::ReentrantGuard};
use fencelock_store::{ManualClock, MemoryStore};
use fencelock_testkit::RedisServer;
use tokio::{sync::Notify, task::JoinHandle, time::timeout};

use crate::support::{TIMEOUT, quorum_builder, quorum_servers, tolerant_builder, until_async};

const DIALECTS: [&str; 2] = ["native", "redisson"];

async fn until_holds(server: &RedisServer, dialect: &str, count: u32) {
    let client = tolerant_builder(server.url()).dialect(dialect).build().unwrap();
    let lock = client.reentrant("n", "a");
    until_async(&format!("{dialect}: {count} holds"), async || {
        lock.hold_count().await.ok() == Some(count)
    })
    .await;
}

/// Starts a waiter, and returns once it has found the lock busy.
async fn waiter(client: &Client, owner: &str) -> JoinHandle<ReentrantGuard> {
    let busy = Arc::new(Notify::new());
    let notify = Arc::clone(&busy);
    let lock = client.reentrant("n", owner).on_busy(move |_| notify.notify_one());
    let task = tokio::spawn(async move { lock.lock().await.unwrap() });
    timeout(TIMEOUT, busy.notified()).await.unwrap();
    task
}

#[tokio::test]
#[ignore = "slow"]
async fn holds_survive_data_loss_on_each_server_in_turn_needs_extended() {
    for dialect in DIALECTS {
        let servers = quorum_servers(QuorumBuilder::MAX_TTL).await;
        let client = quorum_builder(&servers).dialect(dialect).build().unwrap();
        let (lock, rival) = (client.reentrant("n", "a"), client.reentrant("n", "b"));
        let mut holds = vec![lock.lock().await.unwrap(), lock.lock().await.unwrap()];
        for server in &servers {
            until_holds(server, dialect, 2).await;
        }
        for server in &servers {
            server.cli(&["FLUSHALL"]);
            for hold in &holds {
                hold.renew(TIMEOUT).await.unwrap();
            }
            until_holds(server, dialect, 2).await;
        }
        servers[0].kill();
        holds.push(lock.lock().await.unwrap());
        assert_eq!(lock.hold_count().await.unwrap(), 3);
        let fence = holds[0].fencing_token();
        for hold in holds {
            assert_eq!(hold.fencing_token(), fence);
            assert!(rival.try_lock().await.unwrap_err().is_busy());
            assert_eq!(hold.release().await, Released::Held);
        }
        let next = rival.try_lock().await.unwrap();
        assert_eq!(next.fencing_token() > fence, dialect == "native");
    }
}

#[tokio::test]
async fn failed_re_entry_leaves_the_outer_hold_on_every_server() {
    for dialect in DIALECTS {
        let servers = quorum_servers(QuorumBuilder::MAX_TTL).await;
        let client = quorum_builder(&servers).dialect(dialect).build().unwrap();
        let lock = client.reentrant("n", "a");
        let outer = lock.lock().await.unwrap();
        // A full server refuses the new hold, but would carry out a release.
        for server in &servers[..2] {
            until_holds(server, dialect, 1).await;
            server.cli(&["CONFIG", "SET", "maxmemory", "1"]);
        }
        assert!(lock.try_lock().await.is_err());
        for server in &servers {
            server.cli(&["CONFIG", "SET", "maxmemory", "0"]);
            until_holds(server, dialect, 1).await;
        }
        assert_eq!(outer.release().await, Released::Held);
    }
}

#[tokio::test]
async fn waiters_with_one_owner_enter_together() {
    for dialect in DIALECTS {
        let servers = quorum_servers(QuorumBuilder::MAX_TTL).await;
        let client = quorum_builder(&servers).dialect(dialect).build().unwrap();
        let holder = client.mutex("n").lock().await.unwrap();
        let (first, second) = (waiter(&client, "a").await, waiter(&client, "a").await);
        assert_eq!(holder.release().await, Released::Held);
        let both = async { tokio::try_join!(first, second).unwrap() };
        let (first, second) = timeout(TIMEOUT, both).await.unwrap();
        assert_eq!(first.fencing_token(), second.fencing_token());
    }
}

/// The clock stands still, so no periodic retry can let the last waiter in.
#[tokio::test]
async fn waiter_enters_with_its_owner_although_another_owner_is_queued_before_it() {
    let client = Client::with_store(Arc::new(MemoryStore::manual(ManualClock::new())));
    let holder = client.mutex("n").lock().await.unwrap();
    let first = waiter(&client, "a").await;
    let other = waiter(&client, "b").await;
    let last = waiter(&client, "a").await;
    assert_eq!(holder.release().await, Released::Held);
    let both = async { tokio::try_join!(first, last).unwrap() };
    let _holds = timeout(TIMEOUT, both).await.unwrap();
    assert!(!other.is_finished());
}
