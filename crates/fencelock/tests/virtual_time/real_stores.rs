//! Redis, SQLite and quorums keep real time under a paused clock.

use std::time::Instant;

use fencelock::{Client, Released};
use fencelock_testkit::RedisServer;
use tokio::time::{advance, sleep};

use crate::primitives::{NAME, millis, secs, timed};

async fn keeps_real_time(first: Client, second: Client) {
    let guard = first.mutex(NAME).wait(secs(30)).lock().await.unwrap();
    advance(secs(3_600)).await;
    sleep(secs(3_600)).await;
    assert!(guard.is_valid());

    let start = Instant::now();
    let (result, took) = timed(second.mutex(NAME).wait(millis(1_500)).lock()).await;
    assert!(result.is_err());
    assert!(start.elapsed() >= millis(1_500));
    assert_eq!(took, secs(0), "the store's timers must not advance the test's clock");

    let rival = second.mutex(NAME).wait(secs(30));
    let (granted, released) = tokio::join!(rival.lock(), guard.release());
    assert_eq!(released, Released::Held);
    drop(granted.unwrap());
    assert!(second.try_close().await.is_ok());
}

async fn connect(url: &str) -> Client {
    fencelock::connect(url).await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn redis_keeps_real_time() {
    let server = RedisServer::start();
    keeps_real_time(connect(&server.url()).await, connect(&server.url()).await).await;
}

#[tokio::test(start_paused = true)]
async fn sqlite_keeps_real_time() {
    let folder = tempfile::tempdir().unwrap();
    let url = format!("sqlite:{}", folder.path().join("locks.db").display());
    keeps_real_time(connect(&url).await, connect(&url).await).await;
}

#[tokio::test(start_paused = true)]
async fn quorum_of_memory_stores_keeps_real_time() {
    let locks = fencelock::connect_quorum(["memory:"; 3]).await.unwrap();
    keeps_real_time(locks.clone(), locks).await;
}
