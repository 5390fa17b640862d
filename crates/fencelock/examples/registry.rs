//! Configures a lock registry from a Spring Boot `application.yml`.
//!
//! `cargo run --example registry [REDIS_URL]`. With a URL, the lock is shared with JVM clients.
//!
//! A copy needs the feature `serde`, and the crates `serde`, `serde_norway` and `futures-util`.

use std::{error::Error, time::Duration};

use fencelock::{
    Client,
    registry::{Registry, RegistryProperties},
};
use futures_util::{TryStreamExt as _, stream};
use serde::Deserialize as _;

/// As in Spring Boot, keys may use kebab case or camel case, and durations may use ISO 8601.
const APPLICATION_YML: &str = "
lock:
  redis:
    reactive:
      registry-key-prefix: orders
      expire-after: 10s
      expireEvictIdle: PT5M
";

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    example(std::env::args().nth(1)).await
}

pub(crate) async fn example(url: Option<String>) -> Result<(), Box<dyn Error>> {
    let file: serde_norway::Value = serde_norway::from_str(APPLICATION_YML)?;
    let properties = RegistryProperties::deserialize(&file["lock"]["redis"]["reactive"])?;
    assert_eq!(properties.settings.expire_after, Duration::from_secs(10));

    let client = match url {
        Some(url) => Client::builder(url).dialect("plain").build()?,
        None => fencelock::connect("memory:").await?,
    };
    let orders = Registry::new(client.clone(), properties.registry_key_prefix, properties.settings);
    let order = orders.obtain("42");

    // The future runs under the lock, which is released afterwards.
    let state = order.run(|_held| async { "paid" }).await?;

    // This waits for the lock for up to three seconds, and holds it until the stream ends.
    let items =
        order.run_stream_within(Duration::from_secs(3), |_held| stream::iter(["book", "pen"]));
    let items: Vec<_> = items.try_collect().await?;
    println!("{}: {state}, {items:?}", order.name()?);

    client.close().await;
    Ok(())
}
