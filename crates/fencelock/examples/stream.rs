//! Imports from two consecutive streams under one lock.
//!
//! `cargo run --example stream [STORE]`

use std::time::Duration;

use fencelock::Error;
use futures_util::{Stream, StreamExt as _, stream};

#[tokio::main]
async fn main() -> Result<(), Error> {
    let store = std::env::args().nth(1).unwrap_or_else(|| "memory:".to_owned());
    example(&store).await
}

pub(crate) async fn example(store: &str) -> Result<(), Error> {
    let locks = fencelock::connect(store).await?;
    let lock = locks.mutex("import").ttl(Duration::from_secs(10));

    // Nothing is locked before the first poll.
    let mut rows = lock.run_stream(|held| {
        let both = source("old").chain(source("new"));
        both.map(move |row| (row, held.fencing_token()))
    });

    let mut imported = 0;
    while let Some(row) = rows.next().await {
        // If the lock is lost, the source is dropped and the last item is an error.
        let (row, fencing_token) = row?;

        // The lock stays held between items and across both sources.
        assert!(lock.try_lock().await.is_err_and(|error| error.is_busy()));

        println!("{row}, with fencing token {fencing_token:?}");
        imported += 1;
    }
    assert_eq!(imported, 6);

    // The stream has ended, so the lock is free. To release it earlier, drop the stream.
    let guard = lock.try_lock().await?;
    guard.release().await;

    locks.close().await;
    Ok(())
}

/// Simulates a slow source of rows.
fn source(name: &'static str) -> impl Stream<Item = String> {
    stream::iter(1..=3).then(move |row| async move {
        tokio::time::sleep(Duration::from_millis(10)).await;
        format!("row {row} of the {name} system")
    })
}
