//! A restarted worker recovers its own lock with a chosen token, as in bsm/redislock.
//!
//! `cargo run --example redislock [REDIS_URL]`. With a URL, the lock is shared with Go clients.

use std::{error::Error, time::Duration};

use fencelock::{Client, Released, config::RetryStrategy};

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    example(std::env::args().nth(1)).await
}

pub(crate) async fn example(url: Option<String>) -> Result<(), Box<dyn Error>> {
    let locks = match url {
        Some(url) => Client::builder(url).dialect("redislock").build()?,
        None => fencelock::connect("memory:").await?,
    };

    let shard = locks
        .mutex("shard:7")
        .chosen_token("worker-a".parse()?)
        .ttl(Duration::from_secs(3_600))
        .retry(RetryStrategy::fixed(Duration::from_millis(100)).limited(3));

    // The worker stops without releasing, which leaves the lock held for an hour.
    let first_guard = shard.clone().raw_metadata("first run").lock().await?;
    first_guard.leak().await?;
    assert!(shard.is_locked().await?);

    // After a restart, the same token takes the lock over at once.
    let guard = shard.raw_metadata("second run").lock().await?;
    guard.refresh(Duration::from_secs(60)).await?;
    let ttl = guard.ttl().await?;
    println!("recovered {}, ttl {ttl:?}", guard.name());

    // `Held` means that the lock was still held when it was released.
    let released = guard.release().await;
    assert_eq!(released, Released::Held);
    Ok(())
}
