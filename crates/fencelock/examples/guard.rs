//! Holds a lock with a guard, for work that does not fit in one future.
//!
//! `cargo run --example guard [STORE]`

use std::time::Duration;

use fencelock::Released;

#[tokio::main]
async fn main() -> Result<(), fencelock::Error> {
    let store = std::env::args().nth(1).unwrap_or_else(|| "memory:".to_owned());
    example(&store).await
}

pub(crate) async fn example(store: &str) -> Result<(), fencelock::Error> {
    let locks = fencelock::connect(store).await?;

    let lock = locks.mutex("nightly-report").ttl(Duration::from_secs(10));
    let guard = match lock.try_lock().await {
        Ok(guard) => guard,
        Err(error) if error.is_busy() => {
            println!("skipped: {}", error.summary());
            return Ok(());
        }
        Err(error) => return Err(error),
    };

    for page in 1..=3 {
        // A lease can be lost at any time, so check before each step.
        if !guard.is_valid() {
            println!("stopped at page {page}: {:?}", guard.state());
            break;
        }
        println!("page {page}, valid for {:?} without renewal", guard.validity_left());
    }

    match guard.release().await {
        Released::Held => println!("done"),
        other => println!("the lock was lost before the end: {other:?}"),
    }

    locks.close().await;
    Ok(())
}
