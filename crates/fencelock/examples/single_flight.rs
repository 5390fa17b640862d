//! One caller recomputes an expired cache entry, while the others wait for the result.
//!
//! Lock only after a miss, and read the cache again under the lock, because the previous holder has
//! usually filled it. If the holder crashes, the others wait for its lease to expire. Set a `ttl`
//! below the wait limit if they should outlast that.
//!
//! This lock only saves work. If `get` fails, you can serve a stale value or query the database
//! without the lock.
//!
//! `cargo run --example single_flight [STORE]`

use std::{collections::HashMap, time::Duration};

use fencelock::{Client, Error};
use tokio::sync::RwLock;

/// Stands in for a cache that all processes share.
type Cache = RwLock<HashMap<String, String>>;

async fn get(
    locks: &Client,
    cache: &Cache,
    key: &str,
    load: impl Future<Output = String>,
) -> Result<String, Error> {
    if let Some(value) = cache.read().await.get(key) {
        return Ok(value.clone());
    }

    let fill = locks.mutex(format!("fill:{key}")).wait(Duration::from_secs(10));
    fill.run(|_held| async move {
        if let Some(value) = cache.read().await.get(key) {
            return value.clone();
        }
        let value = load.await;
        cache.write().await.insert(key.to_owned(), value.clone());
        value
    })
    .await
}

#[tokio::main]
async fn main() -> Result<(), Error> {
    let store = std::env::args().nth(1).unwrap_or_else(|| "memory:".to_owned());
    example(&store).await
}

pub(crate) async fn example(store: &str) -> Result<(), Error> {
    let locks = fencelock::connect(store).await?;
    let cache = Cache::default();
    let load = async |value: &str| {
        tokio::time::sleep(Duration::from_millis(20)).await;
        value.to_owned()
    };

    let (first, second) =
        tokio::join!(get(&locks, &cache, "a", load("1")), get(&locks, &cache, "a", load("2")));
    assert_eq!(first?, second?);
    println!("two callers missed the cache, and only one loaded the value");
    Ok(())
}
