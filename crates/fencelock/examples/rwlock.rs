//! Uses a read-write lock so that a catalogue is never read during a rebuild.
//!
//! `cargo run --example rwlock [STORE]`

use std::time::Duration;

use fencelock::{Client, Error, RwLock, fenced::check_read};

#[tokio::main]
async fn main() -> Result<(), Error> {
    let store = std::env::args().nth(1).unwrap_or_else(|| "memory:".to_owned());
    let locks = fencelock::connect(store).await?;
    example(&locks).await
}

/// Runs three concurrent readers, then a writer that downgrades to read its own changes.
pub(crate) async fn example(locks: &Client) -> Result<(), Error> {
    let catalogue = locks.rwlock("catalogue").ttl(Duration::from_secs(10));

    let mut readers = Vec::new();
    for reader in 0..3 {
        readers.push(tokio::spawn(read(catalogue.clone(), reader)));
    }
    for reader in readers {
        reader.await.expect("no reader panics")?;
    }

    let late = catalogue.read().await?;
    let late_number = late.shared_token().expect("the store has fencing tokens");
    drop(late);

    let writer = catalogue.wait(Duration::from_secs(30)).write().await?;
    let highest = writer.fencing_token();
    println!("rebuilt, as writer {highest:?}");

    // Downgrade to a read lock without letting another writer in.
    let reader = writer.downgrade().await?;
    let number = reader.shared_token().expect("the same number");
    println!("current reader {number}: {:?}", check_read(highest, number));
    println!("reader from before the rebuild: {:?}", check_read(highest, late_number));
    assert!(check_read(highest, late_number).is_stale());

    reader.release().await;
    Ok(())
}

async fn read(catalogue: RwLock, reader: u32) -> Result<(), Error> {
    // Losing this reader's lease cancels its work but does not affect other readers.
    let work = |held: fencelock::sync::ReadHeld| async move {
        println!("reader {reader} has token {:?}", held.shared_token());
    };
    catalogue.run_read(work).await
}
