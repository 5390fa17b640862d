//! Tests which grants survive a failover, with and without replica acknowledgement.

use std::time::Duration;

use fencelock::{Client, ErrorKind, LossReason, Released, admin::Inspection};
use fencelock_testkit::{RedisServer, Replicated};

use crate::support::{client_at, secs, take};

const TIMEOUT: Duration = Duration::from_secs(60);

/// Creates a client whose grants must be acknowledged by the replica.
fn acknowledged(server: &RedisServer, within: &str) -> Client {
    let url = format!("{}?replicas=1&acknowledge_within={within}", server.url());
    // A loaded machine can delay a request for seconds.
    Client::builder(url).request_timeout(secs(20)).build().expect("a valid URL")
}

async fn within<F: Future>(future: F) -> F::Output {
    tokio::time::timeout(TIMEOUT, future).await.expect("the task ends")
}

/// The replica is cut off from its primary during the grant, and then promoted. The first answered
/// renewal must report the loss without restoring the lease, and the next holder must get a larger
/// fencing token. <https://redis.io/docs/latest/develop/use/patterns/distributed-locks/>
#[tokio::test(flavor = "multi_thread")]
async fn unreplicated_lease_is_lost_and_not_restored() {
    let service = Replicated::start(1);
    let (old, replica) = (service.primary(), service.replicas()[0]);
    let (first, second) = (client_at(service.url()), client_at(service.url()));
    replica.cli(&["CONFIG", "SET", "masteruser", "nobody"]);
    replica.cli(&["CONFIG", "SET", "masterauth", "wrong"]);
    old.cli(&["CLIENT", "KILL", "TYPE", "replica"]);
    let guard = take(first.mutex("job").ttl(secs(12))).await;
    let fenced = guard.fencing_token().expect("the native dialect issues fencing tokens");
    old.kill();
    tokio::task::block_in_place(|| service.await_failover_from(old.port()));
    let reason = within(guard.lost()).await;
    assert_eq!(reason, LossReason::Disappeared);
    assert!(!guard.is_valid());
    let next = within(second.mutex("job").ttl(secs(30)).wait(secs(20)).lock()).await;
    let next = next.expect("the lock is free on the new primary");
    assert!(next.fencing_token().expect("the store issues fencing tokens") > fenced);
    // The first holder's release, and its keeper's, must not free it.
    assert_ne!(guard.release().await, Released::Held);
    assert!(matches!(first.inspect("job").await, Ok(Inspection::Held(_))));
    assert_eq!(next.release().await, Released::Held);
    first.close().await;
    second.close().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn lock_is_not_granted_without_its_replica() {
    let service = Replicated::without_sentinels(1);
    let [primary, replica] = service.servers() else { panic!("expected two servers") };
    replica.freeze();
    let locks = acknowledged(primary, "50ms");
    let error = locks.mutex("job").try_lock().await.expect_err("no replica acknowledges the grant");
    assert_eq!(error.kind(), ErrorKind::NotAcknowledged, "{error}");
    assert!(error.to_string().contains("replicas running"), "{error}");
    // An unlimited wait fails too, because waiting does not bring a replica back.
    let error =
        within(locks.mutex("job").lock()).await.expect_err("no replica acknowledges the grant");
    assert_eq!(error.kind(), ErrorKind::NotAcknowledged, "{error}");
    let free = client_at(primary.url()).inspect("job").await;
    assert!(matches!(free, Ok(Inspection::Free { .. })), "{free:?}");
    replica.resume();
    let guard = within(acknowledged(primary, "20s").mutex("job").lock()).await;
    assert_eq!(guard.expect("the replica is back").release().await, Released::Held);
    locks.close().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn only_acknowledged_renewals_extend_validity_needs_extended() {
    let service = Replicated::without_sentinels(1);
    let [primary, replica] = service.servers() else { panic!("expected two servers") };
    let locks = acknowledged(primary, "20s");
    let guard = take(locks.mutex("job").ttl(secs(4))).await;
    // Outlast the first lease, which takes at least one acknowledged renewal.
    tokio::time::sleep(secs(5)).await;
    assert!(guard.is_valid());
    replica.freeze();
    assert_eq!(within(guard.lost()).await, LossReason::Expired);
    replica.resume();
    drop(guard);
    let again = within(locks.mutex("job").ttl(secs(3)).wait(secs(20)).lock()).await;
    assert_eq!(again.expect("the lock is free").release().await, Released::Held);
    locks.close().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn acknowledged_hand_offs_have_increasing_tokens() {
    let service = Replicated::without_sentinels(1);
    let primary = service.primary();
    let tokens = std::sync::Arc::new(std::sync::Mutex::new(Vec::new()));
    let mut tasks = tokio::task::JoinSet::new();
    for _ in 0..4 {
        let (locks, tokens) = (acknowledged(primary, "20s"), tokens.clone());
        tasks.spawn(async move {
            for _ in 0..10 {
                let guard =
                    locks.mutex("job").strict_fifo().lock().await.expect("the lock is granted");
                let token = guard.fencing_token().expect("the store issues fencing tokens");
                tokens.lock().expect("the mutex is not poisoned").push(token);
                assert_eq!(guard.release().await, Released::Held);
            }
            locks.close().await;
        });
    }
    within(tasks.join_all()).await;
    let tokens = tokens.lock().expect("the mutex is not poisoned");
    assert_eq!(tokens.len(), 40);
    assert!(tokens.is_sorted_by(|one, next| one < next), "{tokens:?}");
}
