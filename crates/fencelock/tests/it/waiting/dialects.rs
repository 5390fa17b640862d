//! Tests waiting for a lock that another library holds.

use std::time::Instant;

use fencelock::{Attempt, Client, Released};
use fencelock_testkit::RedisServer;

use crate::support::{TIMEOUT, millis, within};

#[tokio::test]
async fn a_plain_key_that_never_expires_is_waited_for_and_told() {
    let server = RedisServer::start();
    server.cli(&["SET", "job", "somebody"]);
    let client = Client::builder(server.url()).dialect("plain").build().unwrap();
    let Ok(Attempt::Busy(busy)) = client.mutex("job").try_lock().await else {
        panic!("it is held");
    };
    assert_eq!(busy.holder.remaining, None);
    let error = client.mutex("job").wait(millis(300)).lock().await.unwrap_err();
    assert!(error.is_wait_expired() && error.to_string().contains("never expires"), "{error}");
    let mutex = client.mutex("job");
    let waiter = tokio::spawn(async move { mutex.lock().await });
    server.cli(&["DEL", "job"]);
    let guard = within(waiter).await.unwrap().unwrap();
    assert_eq!(guard.release().await, Released::Held);
}

/// Goal: who waits for a lock of another library's is told, and does not ask again and again. Method: a
/// lease far longer than the test, and the requests of the waiter counted.
#[tokio::test]
async fn a_waiter_hears_of_a_lock_that_another_library_gives_back() {
    let server = RedisServer::start();
    server.cli(&["HSET", "k", "852f3e2f-104b-4219-9d90-e04a2b71bdeb:7", "1"]);
    server.cli(&["PEXPIRE", "k", "600000"]);
    let locks = Client::builder(server.url()).dialect("redisson").build().unwrap();
    let monitor = server.monitor();
    let waiting = tokio::spawn({
        let lock = locks.mutex("k").wait(TIMEOUT);
        async move { lock.lock().await }
    });
    let listens = || {
        let answer =
            format!("{:?}", server.cli(&["PUBSUB", "NUMSUB", "redisson_lock__channel:{k}"]));
        answer.contains("int(1)")
    };
    let end = Instant::now() + TIMEOUT;
    while !listens() {
        assert!(Instant::now() < end, "it listens");
        tokio::task::yield_now().await;
    }
    server.cli(&["DEL", "k"]);
    server.cli(&["PUBLISH", "redisson_lock__channel:{k}", "0"]);
    let guard = within(waiting).await.unwrap().unwrap();
    let asked = monitor.take();
    let asked =
        asked.iter().filter(|seen| !seen.is_from_script() && seen.name().starts_with("EVAL"));
    // Busy, busy though it listens, told; and one more where it began to listen in between.
    assert!((2..=4).contains(&asked.count()));
    assert_eq!(guard.release().await, Released::Held);
}
