//! Holds a lock on five independent servers, tolerating the failure of any two.
//!
//! Run `cargo run --example quorum --features quorum
//! [STORE...]`. Initialise new Redis servers with `fencelock init` first.
//!
//! It waits up to 500 ms for a 10 s lease, like Redisson's
//! `redLock.tryLock(500, 10_000, MILLISECONDS)`.

use std::time::Duration;

#[tokio::main]
async fn main() -> Result<(), fencelock::Error> {
    let mut stores: Vec<String> = std::env::args().skip(1).collect();
    if stores.is_empty() {
        stores = vec!["memory:".to_owned(); 5];
    }
    example(&stores).await
}

pub(crate) async fn example(stores: &[String]) -> Result<(), fencelock::Error> {
    let locks = fencelock::connect_quorum(stores).await?;

    let mutex =
        locks.mutex("invoice:42").ttl(Duration::from_secs(10)).wait(Duration::from_millis(500));
    match mutex.lock().await {
        Ok(guard) => {
            println!(
                "held on a majority of {} stores, for {:?}",
                stores.len(),
                guard.validity_left()
            );
            println!("fencing token {:?}", guard.fencing_token());

            let released = guard.release().await;
            println!("released: {released:?}");
        }
        Err(error) if error.is_busy() => println!("the lock is busy: {error}"),
        Err(error) if error.is_no_quorum() => println!("too few stores replied: {error}"),
        Err(error) => return Err(error),
    }

    locks.close().await;
    Ok(())
}
