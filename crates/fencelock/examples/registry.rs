//! Configures a lock registry from a Spring Boot `application.yml`.
//!
//! `cargo run --example registry [STORE]`

use std::{error::Error, time::Duration};

use fencelock::registry::{Registry, RegistryProperties};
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
    let store = std::env::args().nth(1).unwrap_or_else(|| "memory:".to_owned());
    example(&store).await
}

pub(crate) async fn example(store: &str) -> Result<(), Box<dyn Error>> {
    let file: serde_norway::Value = serde_norway::from_str(APPLICATION_YML)?;
    let properties = RegistryProperties::deserialize(&file["lock"]["redis"]["reactive"])?;
    assert_eq!(properties.settings.expire_after, Duration::from_secs(10));

    // To share keys with the JVM registry, build the client with the `plain` dialect.
    let client = fencelock::connect(store).await?;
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
