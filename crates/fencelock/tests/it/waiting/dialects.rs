//! Tests waiting for a lock that another library holds.

use std::time::Instant;

use fencelock::{Client, Released};
use fencelock_testkit::RedisServer;

use crate::support::{TIMEOUT, millis, within};

#[tokio::test]
async fn plain_key_without_expiry_is_reported_and_waited_for() {
    let server = RedisServer::start();
    server.cli(&["SET", "job", "somebody"]);
    let client = Client::builder(server.url()).dialect("plain").build().unwrap();
    let error = client.mutex("job").try_lock().await.unwrap_err();
    let busy = error.busy().expect("the lock is held");
    assert_eq!(busy.holder.remaining, None);
    let error = client.mutex("job").wait(millis(300)).lock().await.unwrap_err();
    assert!(error.is_wait_expired() && error.to_string().contains("never expires"), "{error}");
    let mutex = client.mutex("job");
    let waiter = tokio::spawn(async move { mutex.lock().await });
    server.cli(&["DEL", "job"]);
    let guard = within(waiter).await.unwrap().unwrap();
    assert_eq!(guard.release().await, Released::Held);
}

/// The lease is far longer than the test, and the waiter's requests are counted to rule out
/// polling.
#[tokio::test]
async fn waiter_is_notified_of_a_redisson_release() {
    let server = RedisServer::start();
    server.cli(&["HSET", "k", "852f3e2f-104b-4219-9d90-e04a2b71bdeb:7", "1"]);
    server.cli(&["PEXPIRE", "k", "600000"]);
    let locks = Client::builder(server.url()).dialect("redisson").build().unwrap();
    let monitor = server.monitor();
    let waiting = tokio::spawn({
        let lock = locks.mutex("k").wait(TIMEOUT);
        async move { lock.lock().await }
    });
    let is_subscribed = || {
        let answer =
            format!("{:?}", server.cli(&["PUBSUB", "NUMSUB", "redisson_lock__channel:{k}"]));
        answer.contains("int(1)")
    };
    let end = Instant::now() + TIMEOUT;
    while !is_subscribed() {
        assert!(Instant::now() < end, "the waiter subscribes");
        tokio::task::yield_now().await;
    }
    server.cli(&["DEL", "k"]);
    server.cli(&["PUBLISH", "redisson_lock__channel:{k}", "0"]);
    let guard = within(waiting).await.unwrap().unwrap();
    let commands = monitor.take();
    let commands =
        commands.iter().filter(|seen| !seen.is_from_script() && seen.name().starts_with("EVAL"));
    // One attempt before subscribing, one after it and one after the notification, give or take a
    // race with the subscription.
    assert!((2..=4).contains(&commands.count()));
    assert_eq!(guard.release().await, Released::Held);
}
