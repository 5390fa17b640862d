//! Shares a re-entrant lock with Java's `RedissonRedLock`.
//!
//! `cargo run --example redlock --features quorum [URL URL URL]`
//!
//! Without URLs, the example uses three in-memory stores.

use std::time::Duration;

use fencelock::{Client, Released, config::Renew};

#[tokio::main]
async fn main() -> Result<(), fencelock::Error> {
    let urls: Vec<String> = std::env::args().skip(1).collect();
    example(&urls).await
}

pub(crate) async fn example(urls: &[String]) -> Result<(), fencelock::Error> {
    let locks = if urls.is_empty() {
        fencelock::connect_quorum(["memory:"; 3]).await?
    } else {
        Client::quorum_builder(urls).dialect("redisson").build()?
    };

    // The owner replaces Java's thread. Callers with the same owner do not exclude each other.
    let lock = locks.reentrant("order:42", "job-7");

    // Java: lock(). The lease is renewed in the background.
    let outer = lock.lock().await?;

    // Java: tryLock(5, 10, SECONDS). The lease is not renewed.
    let timed = lock.clone().wait(Duration::from_secs(5)).ttl(Duration::from_secs(10));
    let inner = timed.renewal(Renew::Manual).lock().await?;
    let holds = lock.hold_count().await?;
    println!("held {holds} times");

    // Java: unlock(), once per hold.
    assert_eq!(inner.release().await, Released::Held);
    assert_eq!(outer.release().await, Released::Held);

    locks.close().await;
    Ok(())
}
